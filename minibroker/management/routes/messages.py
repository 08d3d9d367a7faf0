"""Endpoints to publish, get, search, resend, move and delete messages, and explain routing.

RabbitMQ's API has only `publish` and `get`. The peek endpoints represent a message as `get` does,
with additional fields.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ...common.unix_time import utc_datetime
from ...core.refs import Gone
from ...model.channel import Channel
from ...model.contents import Moved, Peek, PeekedMessage
from ...model.explaining import explain
from ...model.explaining.budget import MAX_WORK
from ...model.message import ExtendedMessage, Message
from ...model.queues import Entry
from ...model.vhost import VHost
from ...wire.properties import FIELDS, Properties
from ...wire.typed_values import Long
from ..errors import ApiError, bad_request
from ..from_json import JsonObject, wrong_type
from ..message_filter import SEARCH_FIELDS, MessageFilter
from ..message_rows import RowFormat
from ..permissions import MANAGEMENT, Need, Permission, through_channel
from ..publish_times import QueuedTimes
from ..publishing import payload_of, publish
from ..request import DEFAULT_EXCHANGE, MAX_BODY, ApiRequest, Resource
from ..resending import EDIT_FIELDS, resend
from ..selection import SELECTION_FIELDS, Selection, number_and_ref
from ..to_json import Row, as_json

if TYPE_CHECKING:
    from ...core.contents import Contents

MAX_PEEK = 10_000
"""The maximum number of messages on one page."""
MAX_GET, MAX_GET_BYTES = 100_000, 256 << 20
"""The number of messages, and the size of their bodies, at which `get` stops fetching more."""
SETTLE_BATCH = 1000
"""The number of messages that `get` settles at a time, under the broker's lock."""
INTEGER_PROPERTIES = ("delivery_mode", "priority", "timestamp")
TARGET_FIELDS = ("to", "exchange", "routing_key")
SEND_FIELDS = (*TARGET_FIELDS, *SELECTION_FIELDS)
REQUEUE_FIELDS = ("origin", *SELECTION_FIELDS)
PAGE_FIELDS = ("count", "after", "truncate", "encoding", "decode")
PEEK_FIELDS = (*PAGE_FIELDS, *SEARCH_FIELDS, "unacked", "number")
DURATION_FIELDS = ("expires_in", "due_in", "age")
"""Durations in milliseconds, which only some messages have."""
ACK_MODES: dict[str, Callable[[Channel, int], None]] = {
    "ack_requeue_true": lambda channel, tag: channel.nack(tag, multiple=True, requeue=True),
    "ack_requeue_false": lambda channel, tag: channel.ack(tag, multiple=True),
    "reject_requeue_true": lambda channel, tag: channel.nack(tag, multiple=True, requeue=True),
    "reject_requeue_false": lambda channel, tag: channel.nack(tag, multiple=True, requeue=False),
}
"""How `get` settles the fetched messages up to a delivery tag, for each `ackmode`."""

# -- Publishing


def _publish(request: ApiRequest) -> object:
    body = request.body
    body.ensure_keys("routing_key", "properties", "payload", "payload_encoding")
    try:
        payload, key, properties = payload_of(body), body.text("routing_key"), properties_of(body)
        with request.channel() as channel:
            return {"routed": publish(channel, request.exchange_name(), key, payload, properties)}
    except ApiError, TypeError, ValueError:
        request.exchange()  # the 404 takes precedence, but the history must record the message
        raise


def _publish_limits(request: ApiRequest) -> object:
    size = request.broker.profile.max_message_size
    return {"max_message_size": size, "max_request_size": MAX_BODY}


def _resend(request: ApiRequest) -> object:
    queue, (number, ref) = request.queue().name, number_and_ref(request.body)
    found = request.broker.contents._up_to(ref).find(queue, number, vhost=request.names["vhost"])
    if found is None:
        text = f"message {number} is no longer in queue '{queue}'"
        raise ApiError(404, "not_found", text) if ref is None else Gone(text)
    return resend(request, _as_message(found))


def _explain(request: ApiRequest) -> object:
    vhost, key = request.vhost(), request.body.text("routing_key", "")
    properties = properties_of(request.body)
    with vhost.lock:
        found = explain(
            vhost, request.exchange_name(), key, properties=properties, max_work=MAX_WORK
        )
    return as_json(found.as_dict())


def properties_of(body: JsonObject) -> Properties:
    """Parse the message properties in a request. As in RabbitMQ, unknown ones are ignored."""
    found = {name: value for name, value in body.table("properties").items() if name in FIELDS}
    if "headers" in found:
        found["headers"] = _header(body.inner("properties").amqp_table("headers"))
    for name, value in found.items():
        expected = dict if name == "headers" else int if name in INTEGER_PROPERTIES else str
        if type(value) is not expected:
            type_names = {int: "an integer", str: "a string", dict: "an object"}
            raise wrong_type(name, type_names[expected], value)
    if (seconds := found.get("timestamp")) is not None:
        try:
            found["timestamp"] = utc_datetime(seconds)
        except OverflowError, ValueError:
            raise bad_request(
                f"timestamp: {seconds} is out of range for a Unix time in seconds"
            ) from None
    return Properties(**found)


def _header(value: object) -> Any:
    """Convert a JSON value to a header value. As in RabbitMQ, all integers become 64-bit."""
    if isinstance(value, dict):
        return {name: _header(each) for name, each in value.items()}
    if isinstance(value, list):
        return [_header(each) for each in value]
    return Long(value) if type(value) is int else value


# -- Get and peek


def _get(request: ApiRequest) -> object:
    body = request.body
    body.ensure_keys("ackmode", "count", "encoding")
    vhost, queue, shown = request.vhost(), request.queue(), RowFormat.from_fields(body)
    count = shown.limit(min(body.number("count"), MAX_GET))
    settle = ACK_MODES.get(body.text("ackmode"))
    if settle is None:
        raise bad_request(f"ackmode must be one of {', '.join(ACK_MODES)}")
    found: list[Row] = []
    size = 0
    with request.channel() as channel:
        while len(found) < count and size < MAX_GET_BYTES and (got := channel.get(queue.name)):
            found.append(_taken_row(got.entry, got.message_count, shown, vhost))
            size += len(got.entry.message.body)
        # The channel is new, so its delivery tags count from 1.
        for settled in range(0, len(found), SETTLE_BATCH):
            settle(channel, min(settled + SETTLE_BATCH, len(found)))
    return found


def _taken_row(entry: Entry, left: int, shown: RowFormat, vhost: VHost) -> Row:
    message = entry.message
    return {
        "payload_bytes": len(message.body),
        "redelivered": entry.redelivered,
        "exchange": message.exchange,
        "routing_key": message.routing_key,
        "message_count": left,
        **shown.fields(message, vhost),
    }


class _Search:
    """The search criteria of a peek request."""

    def __init__(self, request: ApiRequest) -> None:
        self.criteria = MessageFilter.from_fields(request.body.fields)
        history = None if self.criteria.period is None else request.broker._message_history
        self._times = QueuedTimes(request.vhost(), request.names.get("queue"), history)
        self._undated = 0

    def matches(self, message: PeekedMessage) -> bool:
        period = self.criteria.period
        if period is not None:
            time = self._times.of(message)
            if time is None:
                self._undated += self.criteria.matches(message)
            if time is None or time not in period:
                return False
        return self.criteria.matches(message)

    def response_fields(self) -> Row:
        """Count the matches whose publish time is unknown."""
        return {"undated": self._undated} if self.criteria.query or self.criteria.period else {}


def _validate_peek(request: ApiRequest) -> None:
    is_queue = "queue" in request.names
    (request.queue if is_queue else request.exchange)()
    shown = RowFormat.from_fields(request.body)
    MessageFilter.from_fields(request.body.fields)
    page_range(request, shown)
    if is_queue and request.body.fields.get("number") is not None:
        number_and_ref(request.body)


def _peek(request: ApiRequest) -> object:
    """List a queue's messages, or the messages that a delayed exchange holds."""
    contents, body = request.broker.contents, request.body
    shown, search = RowFormat.from_fields(body), _Search(request)
    page: dict[str, Any] = page_range(request, shown) | {
        "truncate": None if shown.decode else shown.truncate,
        "where": search.matches if search.criteria else None,
    }
    if "exchange" in request.names:
        found = contents.peek_held(request.exchange_name(), **page)
    elif body.fields.get("number") is None:
        found = contents.peek(request.names["queue"], unacked=body.flag("unacked"), **page)
    else:
        number, ref = number_and_ref(body)
        message = contents._up_to(ref).find(request.names["queue"], number, vhost=page["vhost"])
        found = Peek() if message is None else Peek([message], scanned=1)
    return page_row(found, shown, request.vhost()) | search.response_fields()


def page_range(request: ApiRequest, shown: RowFormat) -> dict[str, Any]:
    """Return the `vhost`, `count` and `after` of the requested page."""
    count, after = request.body.number("count", 50), request.body.fields.get("after")
    if count > MAX_PEEK:
        raise bad_request(f"count must be at most {MAX_PEEK}, not {count}")
    return {"vhost": request.names["vhost"], "count": shown.limit(count), "after": after}


def page_row(page: Peek, shown: RowFormat, vhost: VHost) -> Row:
    """Return the JSON representation of a page."""
    rows = [peeked_row(each, shown, vhost) for each in page.messages]
    return {"messages": rows, "next": page.next, "scanned": page.scanned}


def _as_message(found: PeekedMessage) -> Message:
    fields = found.exchange, found.routing_key, found.properties, found.body
    return ExtendedMessage(*fields, extra_keys=found.extra_keys)


def peeked_row(found: PeekedMessage, shown: RowFormat, vhost: VHost) -> Row:
    """Return the JSON representation of a peeked message."""
    row: Row = {
        "number": found.number,
        "state": found.state,
        "payload_bytes": found.size,
        "redelivered": found.redelivered,
        "delivery_count": found.deliveries,
        "exchange": found.exchange,
        "routing_key": found.routing_key,
        **shown.fields(_as_message(found), vhost),
    }
    row |= {name: time for name in DURATION_FIELDS if (time := getattr(found, name)) is not None}
    if found.ref is not None:
        row["ref"] = found.ref
    if found.due_at is not None:
        row["due_at"] = found.due_at
    if found.consumer is not None:
        row["consumer_tag"] = found.consumer
    if found.origin is not None:
        queue, exchange, keys = found.origin
        row["origin"] = {"queue": queue, "exchange": exchange, "routing_keys": list(keys)}
    return row


# -- Move, copy, requeue and delete


def _source_and_target(request: ApiRequest) -> tuple[str, dict[str, Any]]:
    queue = request.queue().name
    target = {name: request.body.text(name, None) for name in TARGET_FIELDS}
    if target["exchange"] == DEFAULT_EXCHANGE:
        target["exchange"] = ""
    return queue, target


def _send(request: ApiRequest, copy: bool) -> object:
    queue, target = _source_and_target(request)
    contents, chosen = _selection(request)
    contents = contents._with_topic_permissions(request.access(request.vhost()))
    send = contents.copy if copy else contents.move
    return result_row(send(queue, **target, **chosen))


def _requeue(request: ApiRequest, dry_run: bool) -> object:
    queue, origin = request.queue().name, request.body.text("origin", None)
    contents, chosen = _selection(request)
    return requeue_row(contents.requeue(queue, origin=origin, dry_run=dry_run, **chosen))


def _validate_delete(request: ApiRequest) -> None:
    request.queue()
    chosen = Selection.from_fields(request.body)
    if chosen.numbers is None and chosen.bound is None:
        request.check_fields("POST")
        raise bad_request("numbers is required; to delete all messages, use DELETE …/contents")


def _delete(request: ApiRequest) -> object:
    _validate_delete(request)
    contents, chosen = _selection(request)
    return result_row(contents._move(name=request.queue().name, target=None, **chosen))


def _selection(request: ApiRequest) -> tuple[Contents, dict[str, Any]]:
    """Return the broker's contents as the request has seen them, and the selecting arguments."""
    chosen = Selection.from_fields(request.body)
    arguments = {"vhost": request.names["vhost"], "numbers": chosen.numbers, "limit": chosen.limit}
    return request.broker.contents._up_to(chosen.bound), arguments


def requeue_row(moved: Moved) -> Row:
    """Return the JSON representation of a requeue's result, which names the target queues."""
    targets = [{"queue": name, "count": count} for name, count in sorted(moved.targets.items())]
    return result_row(moved) | {"targets": targets}


def result_row(moved: Moved) -> Row:
    """Return the JSON representation of the result of a move, copy or delete."""
    left = [{"reason": why, "count": count} for why, count in moved.left.items()]
    return {"count": moved.count, "left": left}


QUEUE, EXCHANGE = "/queues/{vhost}/{queue}", "/exchanges/{vhost}/{exchange}"
READ_QUEUE, WRITE_TARGET = Need("read", "queue"), Need("write", "target")
READ = Permission("management", needs=(READ_QUEUE,))
READ_HELD = Permission("management", needs=(Need("read", "exchange"),))
SEND = Permission("management", needs=(READ_QUEUE, WRITE_TARGET))
RESEND = Permission("management", needs=(READ_QUEUE,), channel_needs=(WRITE_TARGET,))
REQUEUE = Permission("management", needs=(READ_QUEUE, Need("write", "amq.default")))
MOVE, COPY = partial(_send, copy=False), partial(_send, copy=True)
RUN_REQUEUE, PLAN_REQUEUE = partial(_requeue, dry_run=False), partial(_requeue, dry_run=True)
RESOURCES = (
    Resource("/publish-limits", {"GET": _publish_limits}, MANAGEMENT, fields=()),
    Resource(
        EXCHANGE + "/publish",
        {"POST": _publish},
        through_channel(Need("write", "exchange")),
        has_large_body=True,
    ),
    Resource(QUEUE + "/get", {"POST": _get}, through_channel(READ_QUEUE)),
    Resource(QUEUE + "/peek", {"POST": _peek}, READ, _validate_peek, PEEK_FIELDS),
    Resource(
        QUEUE + "/resend",
        {"POST": _resend},
        RESEND,
        fields=("number", *EDIT_FIELDS),
        has_large_body=True,
    ),
    Resource(QUEUE + "/move", {"POST": MOVE}, SEND, _source_and_target, SEND_FIELDS),
    Resource(QUEUE + "/copy", {"POST": COPY}, SEND, _source_and_target, SEND_FIELDS),
    Resource(QUEUE + "/requeue", {"POST": RUN_REQUEUE}, REQUEUE, fields=REQUEUE_FIELDS),
    Resource(QUEUE + "/requeue-plan", {"POST": PLAN_REQUEUE}, REQUEUE, fields=REQUEUE_FIELDS),
    Resource(QUEUE + "/delete", {"POST": _delete}, READ, _validate_delete, SELECTION_FIELDS),
    Resource(EXCHANGE + "/peek", {"POST": _peek}, READ_HELD, _validate_peek, PEEK_FIELDS),
    Resource(
        EXCHANGE + "/explain", {"POST": _explain}, MANAGEMENT, fields=("routing_key", "properties")
    ),
)
