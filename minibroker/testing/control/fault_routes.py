"""Routes that inject faults; see `minibroker.testing.faults`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from ..faults import Fault, FaultRecord
from ..faults.trigger import checked_kind
from . import views
from .endpoint import HttpError
from .routing import Request, Route
from .target import Target

WHEN = ("at", "number", "every", "times", "chance")
FILTERS = ("exchange", "queue", "routing_key", "connection", "vhost")
HOW = ("do", "code", "text", "duration", "keep", "seed")


# -- Actions


def _duration(request: Request) -> str | float | None:
    duration = request.fields.get("duration")
    if duration is None or (isinstance(duration, str | int | float) and duration is not True):
        return duration
    raise HttpError(400, f"'duration' is {duration!r}: '5s', '250ms' or a number of seconds")


def _required_duration(request: Request) -> str | float:
    duration = _duration(request)
    if duration is None:
        raise HttpError(400, "'duration' is wanted: for how long")
    return duration


ACTIONS: dict[str, Callable[[Fault, Request], Fault]] = {
    "close_connection": lambda fault, request: fault.close_connection(
        request.count("code", 320), request.text("text", "")
    ),
    "close_channel": lambda fault, request: fault.close_channel(
        request.count("code"), request.text("text", "")
    ),
    "abort": lambda fault, _: fault.abort(),
    "half_open": lambda fault, _: fault.half_open(),
    "kill": lambda fault, request: fault.kill(request.flag("keep", True)),
    "block": lambda fault, request: fault.block(_required_duration(request)),
    "nack": lambda fault, _: fault.nack(),
    "drop_message": lambda fault, _: fault.drop_message(),
    "lose_confirm": lambda fault, _: fault.lose_confirm(),
    "delay_confirm": lambda fault, request: fault.delay_confirm(_duration(request)),
    "deliver_twice": lambda fault, _: fault.deliver_twice(),
    "lose_ack": lambda fault, _: fault.lose_ack(),
    "out_of_order": lambda fault, request: fault.out_of_order(request.count("seed", 0)),
}
AT_ONCE = ("close_connection", "abort", "half_open")


def _wanted_actions(request: Request, known: tuple[str, ...]) -> list[str]:
    said = request.fields.get("do")
    names = said if isinstance(said, list) else [said]
    for name in names or [None]:
        if name not in known:
            raise HttpError(400, f"'do' is {said!r}: one or several of {', '.join(known)}")
    return cast("list[str]", names)


# -- Adding faults


def _add(target: Target, request: Request) -> object:
    names = _wanted_actions(request, tuple(ACTIONS))
    faults = target.broker.faults
    with faults.guard:
        fault = _new_fault(target, request)
        fault.line = "POST /faults", 0
        try:
            if request.has("times"):
                fault.times(request.count("times"))
            for name in names:
                ACTIONS[name](fault, request)
        except BaseException:
            faults.at[fault.trigger.kind].remove(fault)
            fault.optional()
            raise
        return _fault_view(fault)


def _new_fault(target: Target, request: Request) -> Fault:
    faults, filters = target.broker.faults, _filters(request)
    kind = checked_kind(request.text("at"))
    if request.has("chance"):
        return faults.randomly(
            kind, chance=request.number("chance"), seed=request.count("seed", 0), **filters
        )
    number: dict[str, Any] = {kind: request.count("number", 1)}
    return faults.after(**number, every=request.flag("every"), **filters)


def _filters(request: Request) -> dict[str, Any]:
    filters = request.texts(*FILTERS)
    if filters.get("connection", "").isdigit():
        filters["connection"] = f"connection {filters['connection']}"
    return filters


def _now(target: Target, request: Request) -> object:
    (name, *more) = _wanted_actions(request, AT_ONCE)
    if more:
        raise HttpError(400, f"'do' is {request.fields['do']!r}: one thing at a time")
    faults = target.broker.faults
    with faults.guard:
        before, now = faults.count, faults.now(**_filters(request))
        if name == "close_connection":
            now.close_connection(request.count("code", 320), request.text("text", ""))
        else:
            getattr(now, name)()
        happened = faults.happened
        del happened[: len(happened) + before - faults.count]
    return {"happened": [_record_view(each) for each in happened]}


# -- Faults without a trigger


def _block(target: Target, request: Request) -> object:
    target.broker.faults.block(_duration(request))
    return _faults(target, request)


def _release(target: Target, request: Request) -> object:
    target.broker.faults.release()
    return _faults(target, request)


def _refuse_logins(target: Target, request: Request) -> object:
    target.broker.faults.refuse_logins(**request.counts("times"), **request.texts("user"))
    return _faults(target, request)


def _split_writes(target: Target, request: Request) -> object:
    target.broker.faults.split_writes(**request.counts("size", "seed"))
    return _faults(target, request)


# -- Listing and clearing faults


def _clear(target: Target, request: Request) -> object:
    target.broker.faults.clear()
    target.broker.faults.forget()
    return _faults(target, request)


def _faults(target: Target, _: Request) -> object:
    faults = target.broker.faults
    with faults.guard:
        return {
            "killed": target.broker.killed,
            "waiting": [_fault_view(each) for some in faults.at.values() for each in some],
            "happened": [_record_view(each) for each in faults.happened],
        }


def _fault_view(fault: Fault) -> dict[str, object]:
    trigger = fault.trigger
    return {
        "at": trigger.kind,
        "number": trigger.first,
        "seen": trigger.seen,
        "left": trigger.left,
        "do": [action.text for action in fault.actions],
    }


def _record_view(record: FaultRecord) -> dict[str, object]:
    return {**views.of_time(record.time), "what": record.what, "text": record.text}


# -- Kill and restart


def _kill(target: Target, request: Request) -> object:
    try:
        target.broker.kill(request.flag("keep", True))
    except ValueError as error:
        raise HttpError(409, str(error)) from None
    return _faults(target, request)


def _restart(target: Target, request: Request) -> object:
    try:
        target.broker.restart()
    except OSError as error:
        raise HttpError(409, f"the broker cannot listen where it did: {error}") from None
    return _faults(target, request)


FAULTS = (
    Route("POST", "/faults", _add, "let something go wrong `at` a publish, delivery, ack, get, "
          "declare, requeue or connect: the first, or that with this `number` from now on; with "
          "`every` true its multiples, too; so many `times` in a row, or each with a `chance` from "
          "0 to 1. `do` is one action or a list", (*WHEN, *FILTERS, *HOW)),
    Route("POST", "/faults/now", _now, "close, cut or freeze a connection, or all, at once: `do` "
          "is close_connection, abort or half_open",
          ("connection", "do", "code", "text")),
    Route("POST", "/faults/block", _block, "let publishers wait, for a `duration` of the clock or "
          "until they are released", ("duration",)),
    Route("POST", "/faults/release", _release, "send late confirms, and let publishers go on"),
    Route("POST", "/faults/refuse_logins", _refuse_logins, "refuse logins, so many `times` or all",
          ("times", "user")),
    Route("POST", "/faults/split_writes", _split_writes, "write to sockets in pieces, of `size` "
          "bytes or at places that `seed` says", ("size", "seed")),
    Route("GET", "/faults", _faults, "what may still go wrong, and what has"),
    Route("DELETE", "/faults", _clear, "take all faults back, and forget what happened"),
    Route("POST", "/kill", _kill, "end as a killed process does, and refuse connections; with "
          "`keep` false only virtual hosts and users are left",
          ("keep",)),
    Route("POST", "/restart", _restart, "listen again on the same ports, after a kill"),
)  # fmt: skip
