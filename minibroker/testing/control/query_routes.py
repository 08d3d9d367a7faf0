"""Routes for the test kit's history, assertions, `settle`, `explain`, `journey` and `lint`."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from ...common.text_values import split_commas
from ..assertions import PROPERTIES
from ..kit_broker import TestVHost
from ..matching import ANYTHING
from ..negative import FindProblems, main_problem
from ..settling.settler import SettleRequest
from . import views
from .endpoint import HttpError
from .routing import BODY_FIELDS, Request, Route
from .target import Target

PROPERTY_NAMES = tuple(sorted(PROPERTIES - {"timestamp"}))
INTEGER_PROPERTIES = ("priority", "delivery_mode")
STRING_PROPERTIES = tuple(
    name for name in PROPERTY_NAMES if name not in {*INTEGER_PROPERTIES, "mandatory"}
)
PUBLISHED_FIELDS = ("vhost", "exchange", "routing_key", *BODY_FIELDS, "headers", *PROPERTY_NAMES)
DEAD_LETTER_FIELDS = ("vhost", "queue", "reason", *BODY_FIELDS, "to")
QUEUE_FIELDS = ("vhost", "name", "ready", "unacked", "consumers", "bodies", "within")


# -- History


def _published(target: Target, request: Request) -> object:
    vhost, reply = _collecting_warning(target, request)
    found = vhost.published(**_message_criteria(request))
    return {"published": [views.published_view(each) for each in found], **reply}


def _message_criteria(request: Request) -> dict[str, Any]:
    """Return the keyword arguments for `Assertions.published` that the request specifies."""
    criteria = request.strings("exchange", "routing_key", *STRING_PROPERTIES) | request.integers(
        *INTEGER_PROPERTIES
    )
    if request.has("mandatory"):
        criteria["mandatory"] = request.boolean("mandatory")
    if request.has("headers"):
        criteria["headers"] = request.table("headers")
    return {**criteria, **_body_criteria(request)}


def _body_criteria(request: Request) -> dict[str, Any]:
    if "body_json" in request.fields:
        request.message_body()  # raises if more than one body field is given
        return {"body": request.fields["body_json"]}
    body = request.message_body()
    return {} if body is None else {"body": body}


def _dead_letters(target: Target, request: Request) -> object:
    vhost, reply = _collecting_warning(target, request)
    found = vhost.dead_letters(**_dead_letter_criteria(request))
    return {"dead_letters": [views.dead_letter_view(each) for each in found], **reply}


def _dead_letter_criteria(request: Request) -> dict[str, Any]:
    return {**request.strings("queue", "reason", "to"), **_body_criteria(request)}


# -- Assertions: a failure is a 409 that describes the actual state


def _times_and_within(request: Request) -> dict[str, Any]:
    return {"within": request.number("within", 0.0), **request.integers("times")}


def _collecting_warning(target: Target, request: Request) -> tuple[TestVHost, dict[str, str]]:
    """Return the request's virtual host, and the reply field that receives its first warning."""
    vhost: Any = target.at(request.vhost)  # a new object for each request
    reply: dict[str, str] = {}
    vhost._warn = partial(reply.setdefault, "warning")

    def check_names(criteria: Mapping[str, object], find: FindProblems) -> None:
        """Only warn, because the test may be polling for a name that is declared later."""
        problems = find(criteria, vhost._names(), vhost._all_published())
        if problem := main_problem("query", criteria, problems):
            vhost._warn(problem.text)

    vhost._check_names_later = check_names
    return vhost, reply


def _assert_published(target: Target, request: Request) -> object:
    vhost, reply = _collecting_warning(target, request)
    found = vhost.assert_published(**_message_criteria(request), **_times_and_within(request))
    return {"published": None if found is None else views.published_view(found), **reply}


def _assert_not_published(target: Target, request: Request) -> object:
    vhost, reply = _collecting_warning(target, request)
    vhost.assert_not_published(**_message_criteria(request), within=request.number("within", 0.0))
    return {"published": None, **reply}


def _assert_dead_lettered(target: Target, request: Request) -> object:
    vhost, reply = _collecting_warning(target, request)
    found = vhost.assert_dead_lettered(
        **_dead_letter_criteria(request), **_times_and_within(request)
    )
    return {"dead_lettered": None if found is None else views.dead_letter_view(found), **reply}


def _assert_queue(target: Target, request: Request) -> object:
    test_vhost, name = target.at(request.vhost), request.string("name")
    numbers = request.integers("ready", "unacked", "consumers")
    bodies = request.fields.get("bodies", ANYTHING)
    if bodies is not ANYTHING and not isinstance(bodies, list):
        raise HttpError(400, f"field 'bodies' must be a list, got {bodies!r}")
    test_vhost.assert_queue(name, bodies=bodies, within=request.number("within", 0.0), **numbers)
    return {"queue": name}


# -- Waiting


def _settle(target: Target, request: Request) -> object:
    broker, name = target.broker, target.at(request.vhost).name
    chosen = name if request.has("vhost") else None
    conditions = SettleRequest(
        lambda: [each for each in list(broker.vhosts.values()) if chosen in {None, each.name}],
        split_commas(request.string("consumed", "")),
        request.boolean("wait_for_reconnect", default=True),
    )
    broker.settler.settle(conditions, request.number("timeout", 5.0), None)
    return {"settled": True, "next_deadline": target.deadline}


def _ignore_unacked(target: Target, request: Request) -> object:
    queues = split_commas(request.string("queues"))
    if not queues:
        raise ValueError("field 'queues' must contain at least one queue name or pattern")
    target.at(request.vhost).ignore_unacked(*queues)
    return {"vhost": request.vhost, "queues": queues}


def _empty(target: Target, request: Request) -> object:
    target.at(request.vhost).empty(request.number("timeout", 5.0))
    return {"vhost": request.vhost}


def _errors(target: Target, request: Request) -> object:
    found = target.at(request.vhost).errors(**request.integers("code"))
    return {"errors": [{"code": each.code, "text": each.text, "to": each.to} for each in found]}


# -- Diagnostics


def _explain(target: Target, request: Request) -> object:
    exchange, key = request.string("exchange", ""), request.string("routing_key", "")
    explanation = target.at(request.vhost).explain(exchange, key, request.table("headers"))
    return {"text": str(explanation), "explanation": views.value_view(explanation.as_dict())}


def _journey(target: Target, request: Request) -> object:
    test_vhost = target.at(request.vhost)
    criteria = request.strings("correlation_id", "app_id", "type")
    identity = (
        request.string("message_id") if request.has("message_id") or not criteria else ANYTHING
    )
    journey = test_vhost.journey(identity, **criteria)
    steps = [
        {
            **views.time_view(each.time),
            "what": each.what,
            "text": each.text,
            "queue": each.queue or None,
        }
        for each in journey.steps
    ]
    return {"text": str(journey), "steps": steps}


def _lint(target: Target, request: Request) -> object:
    ignore, also = (split_commas(request.string(name, "")) for name in ("ignore", "also"))
    found = target.at(request.vhost).lint(ignore, also)
    findings = [{"code": each.code, "subject": each.subject, "text": each.text} for each in found]
    return {"findings": findings}


QUERY_ROUTES = (
    Route(
        "GET",
        "/published",
        _published,
        "list the published messages, oldest first",
        PUBLISHED_FIELDS,
    ),
    Route(
        "GET",
        "/dead_letters",
        _dead_letters,
        "list the messages that queues dead-lettered or dropped, oldest first",
        DEAD_LETTER_FIELDS,
    ),
    Route(
        "POST",
        "/assert/published",
        _assert_published,
        "assert that a matching message was published",
        (*PUBLISHED_FIELDS, "times", "within"),
    ),
    Route(
        "POST",
        "/assert/not_published",
        _assert_not_published,
        "assert that no matching message was published, and that the criteria can match",
        (*PUBLISHED_FIELDS, "within"),
    ),
    Route(
        "POST",
        "/assert/dead_lettered",
        _assert_dead_lettered,
        "assert that a matching message was dead-lettered",
        (*DEAD_LETTER_FIELDS, "times", "within"),
    ),
    Route(
        "POST",
        "/assert/queue",
        _assert_queue,
        "assert a queue's counts and bodies",
        QUEUE_FIELDS,
    ),
    Route(
        "POST",
        "/settle",
        _settle,
        "wait until nothing is in flight, in `vhost` or else in all virtual hosts. After "
        "`timeout` seconds (default 5), 409 with the reasons in `holds`. `consumed` is a "
        "comma-separated list of queues that must have a consumer. `wait_for_reconnect: false` "
        "does not wait for a consumer that a fault has disconnected",
        ("vhost", "timeout", "consumed", "wait_for_reconnect"),
    ),
    Route(
        "POST",
        "/ignore_unacked",
        _ignore_unacked,
        "stop waiting for the unacked messages of `queues`, a comma-separated list of names or "
        "glob patterns, because consumers hold them on purpose",
        ("vhost", "queues"),
    ),
    Route(
        "POST",
        "/empty",
        _empty,
        "remove all messages and faults and clear the history, while clients stay connected; "
        "409 if they do not settle, or if a fault has never fired",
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
