"""Routes that inject faults; see `minibroker.testing.faults`."""

from __future__ import annotations

from collections.abc import Callable
from secrets import token_hex
from typing import Any, cast
from weakref import WeakKeyDictionary

from ..faults import Fault, FaultRecord
from ..faults.trigger import checked_kind
from . import views
from .endpoint import HttpError
from .routing import Request, Route
from .target import Target

TRIGGER_FIELDS = ("at", "number", "every", "times", "chance")
FILTER_FIELDS = ("exchange", "queue", "routing_key", "connection", "vhost")
ACTION_FIELDS = ("do", "code", "text", "duration", "keep", "seed")

_ids: WeakKeyDictionary[Fault, str] = WeakKeyDictionary()
"""The IDs are random, so that one from a previous process does not name another fault."""


# -- Actions


def _duration(request: Request) -> str | float | None:
    duration = request.fields.get("duration")
    if duration is None or (isinstance(duration, str | int | float) and duration is not True):
        return duration
    raise HttpError(
        400,
        "field 'duration' must be a duration such as '5s' or '250ms', or a number of seconds, "
        f"got {duration!r}",
    )


def _required_duration(request: Request) -> str | float:
    duration = _duration(request)
    if duration is None:
        raise HttpError(400, "field 'duration' is required for this action")
    return duration


ACTIONS: dict[str, Callable[[Fault, Request], Fault]] = {
    "close_connection": lambda fault, request: fault.close_connection(
        request.integer("code", 320), request.string("text", "")
    ),
    "close_channel": lambda fault, request: fault.close_channel(
        request.integer("code"), request.string("text", "")
    ),
    "abort": lambda fault, _: fault.abort(),
    "half_open": lambda fault, _: fault.half_open(),
    "kill": lambda fault, request: fault.kill(request.boolean("keep", True)),
    "block": lambda fault, request: fault.block(_required_duration(request)),
    "restart": lambda fault, _: fault.restart(),
    "lose_publish": lambda fault, _: fault.lose_publish(),
    "lose_delivery": lambda fault, _: fault.lose_delivery(),
    "nack": lambda fault, _: fault.nack(),
    "drop_message": lambda fault, _: fault.drop_message(),
    "lose_confirm": lambda fault, _: fault.lose_confirm(),
    "delay_confirm": lambda fault, request: fault.delay_confirm(_duration(request)),
    "deliver_twice": lambda fault, _: fault.deliver_twice(),
    "lose_ack": lambda fault, _: fault.lose_ack(),
    "out_of_order": lambda fault, request: fault.out_of_order(request.integer("seed", 0)),
}
IMMEDIATE_ACTIONS = ("close_connection", "abort", "half_open")


def _requested_actions(request: Request, known: tuple[str, ...]) -> list[str]:
    requested = request.fields.get("do")
    names = requested if isinstance(requested, list) else [requested]
    for name in names or [None]:
        if name not in known:
            raise HttpError(
                400, f"field 'do' must be one or more of {', '.join(known)}, got {requested!r}"
            )
    return cast("list[str]", names)


# -- Adding faults


def _add(target: Target, request: Request) -> object:
    names = _requested_actions(request, tuple(ACTIONS))
    faults = target.broker.faults
    with faults.lock:
        fault = _new_fault(target, request)
        fault.line = "POST /faults", 0
        try:
            if request.has("times"):
                fault.times(request.integer("times"))
            for name in names:
                ACTIONS[name](fault, request)
            if request.boolean("optional"):
                fault.optional()
        except BaseException:
            _remove(target, fault)
            raise
        return _fault_view(fault)


def _new_fault(target: Target, request: Request) -> Fault:
    faults, filters = target.broker.faults, _filters(target, request)
    kind = checked_kind(request.string("at"))
    if request.has("chance"):
        return faults.randomly(
            kind, chance=request.number("chance"), seed=request.integer("seed", 0), **filters
        )
    number: dict[str, Any] = {kind: request.integer("number", 1)}
    return faults.after(**number, every=request.boolean("every"), **filters)


def _filters(target: Target, request: Request) -> dict[str, Any]:
    filters = request.strings(*FILTER_FIELDS)
    if filters.get("connection", "").isdigit():
        filters["connection"] = f"connection {filters['connection']}"
    for each in target.broker.connections():
        if each._address == filters.get("connection"):  # its name in the management API
            filters["connection"] = each
    return filters


def _run_now(target: Target, request: Request) -> object:
    (name, *more) = _requested_actions(request, IMMEDIATE_ACTIONS)
    if more:
        raise HttpError(400, f"field 'do' must be a single action, got {request.fields['do']!r}")
    faults = target.broker.faults
    with faults.lock:
        before, now = faults.count, faults.now(**_filters(target, request))
        if name == "close_connection":
            now.close_connection(request.integer("code", 320), request.string("text", ""))
        else:
            getattr(now, name)()
        happened = faults.happened
        del happened[: len(happened) + before - faults.count]
    return {"happened": [_record_view(each) for each in happened]}


# -- Faults without a trigger


def _block(target: Target, request: Request) -> object:
    is_optional = request.boolean("optional")
    fault = target.broker.faults.block(_duration(request))
    if is_optional:
        fault.optional()
    return _faults(target, request)


def _release(target: Target, request: Request) -> object:
    target.broker.faults.release()
    return _faults(target, request)


def _refuse_logins(target: Target, request: Request) -> object:
    is_optional, faults = request.boolean("optional"), target.broker.faults
    fault = faults.refuse_logins(**request.integers("times"), **request.strings("user"))
    if is_optional:
        fault.optional()
    return _faults(target, request)


def _split_writes(target: Target, request: Request) -> object:
    target.broker.faults.split_writes(**request.integers("size", "seed"))
    return _faults(target, request)


# -- Listing and clearing faults


def _clear(target: Target, request: Request) -> object:
    target.broker.faults.clear()
    target.broker.faults._forget()
    return _faults(target, request)


def _cancel(target: Target, request: Request) -> object:
    faults = target.broker.faults
    with faults.lock:
        waiting = (each for of_kind in faults.at.values() for each in of_kind)
        fault = next((each for each in waiting if _ids.get(each) == request.name), None)
        if fault is None:
            raise HttpError(404, "the fault is not pending: it has fired or has been removed")
        _remove(target, fault)
    return _faults(target, request)


def _remove(target: Target, fault: Fault) -> None:
    target.broker.faults.at[fault.trigger.kind].remove(fault)
    fault.optional()


def _faults(target: Target, _: Request) -> object:
    faults = target.broker.faults
    with faults.lock:
        waiting = (each for of_kind in faults.at.values() for each in of_kind)
        return {
            "killed": target.broker.killed,
            "waiting": [_fault_view(each) for each in waiting if not each.trigger.is_explored],
            "happened": [_record_view(each) for each in faults.happened],
            "not_happened": faults.not_happened,
        }


def _fault_view(fault: Fault) -> dict[str, object]:
    trigger = fault.trigger
    return {
        "id": _ids.setdefault(fault, token_hex(4)),
        "at": trigger.kind,
        "number": trigger.first,
        "seen": trigger.seen,
        "left": trigger.remaining,
        "do": [action.text for action in fault.actions],
    }


def _record_view(record: FaultRecord) -> dict[str, object]:
    return {**views.time_view(record.time), "what": record.what, "text": record.text}


# -- Kill and restart


def _kill(target: Target, request: Request) -> object:
    try:
        target.broker.kill(request.boolean("keep", True))
    except ValueError as error:
        raise HttpError(409, str(error)) from None
    return _faults(target, request)


def _restart(target: Target, request: Request) -> object:
    try:
        target.broker.restart()
    except OSError as error:
        raise HttpError(409, f"the broker cannot listen on its previous ports: {error}") from None
    return _faults(target, request)


FAULT_ROUTES = (
    Route(
        "POST",
        "/faults",
        _add,
        "inject a fault `at` a publish, delivery, ack, get, declare, requeue or connect: the "
        "next one, the one with this `number`, or with `every`, each multiple. It can also fire "
        "several `times`, or with a `chance` from 0 to 1. `do` is an action or a list of them",
        (*TRIGGER_FIELDS, *FILTER_FIELDS, *ACTION_FIELDS, "optional"),
    ),
    Route(
        "POST",
        "/faults/now",
        _run_now,
        "immediately close, drop or freeze one connection or all connections: `do` is "
        "close_connection, abort or half_open",
        ("connection", "do", "code", "text"),
    ),
    Route(
        "POST",
        "/faults/block",
        _block,
        "block publishers for a `duration` on the broker's clock, or until they are released",
        ("duration", "optional"),
    ),
    Route("POST", "/faults/release", _release, "send delayed confirms and unblock publishers"),
    Route(
        "POST",
        "/faults/refuse_logins",
        _refuse_logins,
        "reject the next `times` logins, or all logins",
        ("times", "user", "optional"),
    ),
    Route(
        "POST",
        "/faults/split_writes",
        _split_writes,
        "split socket writes into chunks of `size` bytes, or at random positions derived from "
        "`seed`",
        ("size", "seed"),
    ),
    Route("GET", "/faults", _faults, "list the pending faults and the faults that have fired"),
    Route("DELETE", "/faults", _clear, "remove all faults and clear their history"),
    Route("DELETE", "/faults/{name}", _cancel, "remove the pending fault with this `id`"),
    Route(
        "POST",
        "/kill",
        _kill,
        "simulate killing the broker; if `keep` is false, only virtual hosts and users survive",
        ("keep",),
    ),
    Route("POST", "/restart", _restart, "restart the broker on the same ports after a kill"),
)
