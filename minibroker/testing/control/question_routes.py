"""Routes for the test kit's history, assertions, `settle`, `explain`, `journey` and `lint`."""

from __future__ import annotations

from typing import Any

from ..assertions import PROPERTIES
from ..matching import ANYTHING, between_commas
from . import views
from .endpoint import HttpError
from .routing import BODIES, Request, Route
from .target import Target

NAMES = tuple(sorted(PROPERTIES - {"timestamp"}))
NUMBERS = ("priority", "delivery_mode")
TEXTS = tuple(name for name in NAMES if name not in {*NUMBERS, "mandatory"})
PUBLISHED = ("vhost", "exchange", "routing_key", *BODIES, "headers", *NAMES)
DEAD = ("vhost", "queue", "reason", *BODIES, "to")
QUEUE = ("vhost", "name", "ready", "unacked", "consumers", "bodies", "within")


# -- History


def _published(target: Target, request: Request) -> object:
    found = target.at(request.vhost).published(**_wanted(request))
    return {"published": [views.of_published(each) for each in found]}


def _wanted(request: Request) -> dict[str, Any]:
    """Return the keyword arguments for `Assertions.published` that the request specifies."""
    wanted = request.texts("exchange", "routing_key", *TEXTS) | request.counts(*NUMBERS)
    if request.has("mandatory"):
        wanted["mandatory"] = request.flag("mandatory")
    if request.has("headers"):
        wanted["headers"] = request.table("headers")
    return {**wanted, **_wanted_body(request)}


def _wanted_body(request: Request) -> dict[str, Any]:
    if "body_json" in request.fields:
        request.content()  # raises if more than one body field is given
        return {"body": request.fields["body_json"]}
    body = request.content()
    return {} if body is None else {"body": body}


def _dead_letters(target: Target, request: Request) -> object:
    where, wanted = target.at(request.vhost), _wanted_dead(request)
    return {"dead_letters": [views.of_dead_letter(each) for each in where.dead_letters(**wanted)]}


def _wanted_dead(request: Request) -> dict[str, Any]:
    return {**request.texts("queue", "reason", "to"), **_wanted_body(request)}


# -- Assertions: a failure is a 409 that describes the actual state


def _how_often(request: Request) -> dict[str, Any]:
    return {"within": request.number("within", 0.0), **request.counts("times")}


def _assert_published(target: Target, request: Request) -> object:
    found = target.at(request.vhost).assert_published(**_wanted(request), **_how_often(request))
    return {"published": None if found is None else views.of_published(found)}


def _assert_not_published(target: Target, request: Request) -> object:
    target.at(request.vhost).assert_not_published(**_wanted(request))
    return {"published": None}


def _assert_dead_lettered(target: Target, request: Request) -> object:
    found = target.at(request.vhost).assert_dead_lettered(
        **_wanted_dead(request), **_how_often(request)
    )
    return {"dead_lettered": None if found is None else views.of_dead_letter(found)}


def _assert_queue(target: Target, request: Request) -> object:
    where, name = target.at(request.vhost), request.text("name")
    numbers = request.counts("ready", "unacked", "consumers")
    bodies = request.fields.get("bodies", ANYTHING)
    if bodies is not ANYTHING and not isinstance(bodies, list):
        raise HttpError(400, f"field 'bodies' must be a list, got {bodies!r}")
    where.assert_queue(name, bodies=bodies, within=request.number("within", 0.0), **numbers)
    return {"queue": name}


# -- Waiting


def _settle(target: Target, request: Request) -> object:
    where = target.at(request.vhost)
    consumed = between_commas(request.text("consumed", ""))
    timeout = request.number("timeout", 5.0)
    if request.has("vhost"):
        where.settle(timeout, consumed=consumed)
    else:
        broker = target.broker
        broker.settler.settle(lambda: list(broker.vhosts.values()), timeout, None, consumed)
    return {"settled": True, "next_deadline": target.deadline}


def _empty(target: Target, request: Request) -> object:
    where = target.at(request.vhost)
    unused = target.take_unused_faults(request.vhost)
    where.empty(request.number("timeout", 5.0))
    return {"vhost": request.vhost, "never_happened": unused}


def _errors(target: Target, request: Request) -> object:
    found = target.at(request.vhost).errors(**request.counts("code"))
    return {"errors": [{"code": each.code, "text": each.text, "to": each.to} for each in found]}


# -- Diagnostics


def _explain(target: Target, request: Request) -> object:
    exchange, key = request.text("exchange", ""), request.text("routing_key", "")
    made = target.at(request.vhost).explain(exchange, key, request.table("headers"))
    return {"text": str(made), "explanation": views.of_value(made.as_dict())}


def _journey(target: Target, request: Request) -> object:
    where = target.at(request.vhost)
    wanted = request.texts("correlation_id", "app_id", "type")
    identity = request.text("message_id") if request.has("message_id") or not wanted else ANYTHING
    journey = where.journey(identity, **wanted)
    steps = [
        {
            **views.of_time(each.time),
            "what": each.what,
            "text": each.text,
            "queue": each.queue or None,
        }
        for each in journey.steps
    ]
    return {"text": str(journey), "steps": steps}


def _lint(target: Target, request: Request) -> object:
    ignore, also = (between_commas(request.text(name, "")) for name in ("ignore", "also"))
    found = target.at(request.vhost).lint(ignore, also)
    findings = [{"code": each.code, "subject": each.subject, "text": each.text} for each in found]
    return {"findings": findings}


QUESTIONS = (
    Route("GET", "/published", _published, "list the published messages, oldest first", PUBLISHED),
    Route(
        "GET",
        "/dead_letters",
        _dead_letters,
        "list the messages that queues dead-lettered or dropped, oldest first",
        DEAD,
    ),
    Route(
        "POST",
        "/assert/published",
        _assert_published,
        "assert that a matching message was published; otherwise 409 with the published messages",
        (*PUBLISHED, "times", "within"),
    ),
    Route(
        "POST",
        "/assert/not_published",
        _assert_not_published,
        "assert that no matching message was published; otherwise 409 with the matches",
        PUBLISHED,
    ),
    Route(
        "POST",
        "/assert/dead_lettered",
        _assert_dead_lettered,
        "assert that a matching message was dead-lettered; otherwise 409 with the actual dead "
        "letters",
        (*DEAD, "times", "within"),
    ),
    Route(
        "POST",
        "/assert/queue",
        _assert_queue,
        "assert a queue's counts and bodies; otherwise 409 with its actual state",
        QUEUE,
    ),
    Route(
        "POST",
        "/settle",
        _settle,
        "wait until nothing is in flight, in `vhost` or else in all virtual hosts. After "
        "`timeout` seconds (default 5), 409 with the reasons in `holds`. `consumed` is a "
        "comma-separated list of queues that must have a consumer",
        ("vhost", "timeout", "consumed"),
    ),
    Route(
        "POST",
        "/empty",
        _empty,
        "remove all messages and faults and clear the history, while clients stay connected. "
        "After `timeout` seconds (default 5), 409 with the reasons in `holds`",
        ("vhost", "timeout"),
    ),
    Route(
        "GET",
        "/errors",
        _errors,
        "list the errors that were sent to clients: `code`, `text`, `to`",
        ("vhost", "code"),
    ),
    Route(
        "POST",
        "/explain",
        _explain,
        "explain where a message would be routed, and why",
        ("vhost", "exchange", "routing_key", "headers"),
    ),
    Route(
        "GET",
        "/journey",
        _journey,
        "show the history of a message, step by step",
        ("vhost", "message_id", "correlation_id", "app_id", "type"),
    ),
    Route(
        "GET",
        "/lint",
        _lint,
        "list the lint findings for the topology and its use; `ignore` and `also` are "
        "comma-separated lists of rule codes",
        ("vhost", "ignore", "also"),
    ),
)
