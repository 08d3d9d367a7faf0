"""Messages: publishing them, looking at them, taking and sending them on, and where one would go.

RabbitMQ's API has no words for what looks at messages where they are. There they look as in the
answer to `POST …/get`, with more fields.
"""

from __future__ import annotations

import base64
import binascii
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Literal

from ...errors import PublisherBlocked
from ...events import Blocked, Confirmed, Returned, Unblocked
from ...model.explaining import explain
from ...wire.amqp import encode_properties
from ...wire.lettered import Long
from ...wire.properties import FIELDS, Properties
from ..asked import Refused, bad_request
from ..node import as_json
from ..resource import Resource
from .exchanges import find_exchange, name_of
from .queues import find_queue

if TYPE_CHECKING:
    from collections.abc import Callable

    from ...broker.contents import Moved, Peek, PeekedMessage
    from ...model.channel import Channel
    from ...model.queues import Entry
    from ..asked import Asked

PATIENCE = 30.0
"""Seconds until a message is confirmed, at the most."""
NUMBERS = ("delivery_mode", "priority", "timestamp")

# -- publishing


def _publish(asked: Asked) -> object:
    asked.ensure_keys("routing_key", "properties", "payload", "payload_encoding")
    find_exchange(asked)
    body, key, properties = _body(asked), asked.text("routing_key"), read_properties(asked)
    encode_properties(properties)  # a broker in memory would only warn of what cannot be carried
    with asked.channel() as channel:
        channel.confirm_select()
        try:
            channel.publish(name_of(asked), key, body, properties, mandatory=True, timeout=0)
        except PublisherBlocked as error:
            raise Refused(503, "unavailable", str(error)) from None
        return {"routed": _is_routed(channel)}


def _body(asked: Asked) -> bytes:
    payload, encoding = asked.text("payload"), asked.text("payload_encoding")
    if encoding == "string":
        return payload.encode(errors="surrogatepass")
    if encoding != "base64":
        raise bad_request(f"payload_encoding is string or base64, not {encoding!r:.100}")
    try:
        return base64.b64decode(payload, validate=True)
    except (binascii.Error, ValueError):
        raise bad_request("the payload is not base64") from None


def read_properties(asked: Asked) -> Properties:
    """Those that are known; others are passed over, as RabbitMQ does. Raises Refused."""
    found: dict[str, Any] = {}
    for name, said in asked.table("properties").items():
        if name not in FIELDS:
            continue
        value = said
        wanted: type = int if name in NUMBERS else str
        if name == "headers":
            value, wanted = _header(said or {}), dict
        if not isinstance(value, wanted) or isinstance(value, bool):
            kind = {int: "a whole number", str: "a text", dict: "an object"}[wanted]
            raise bad_request(f"{name}: {kind} is wanted, not {value!r:.100}")
        found[name] = value
    if "timestamp" in found:
        found["timestamp"] = _moment(found["timestamp"])
    return Properties(**found)


def _moment(seconds: int) -> datetime:
    try:
        return datetime.fromtimestamp(seconds, UTC)
    except (OverflowError, ValueError, OSError):
        raise bad_request(f"timestamp: {seconds} is no number of seconds since 1970") from None


def _header(value: object) -> Any:
    """A value of JSON as RabbitMQ puts it into a header: all whole numbers have 64 bits."""
    if value is None:
        raise bad_request("headers: null is no value")
    if isinstance(value, dict):
        return {name: _header(each) for name, each in value.items()}
    if isinstance(value, list):
        return [_header(each) for each in value]
    return Long(value) if isinstance(value, int) and not isinstance(value, bool) else value


def _is_routed(channel: Channel) -> bool:
    """Whether a queue has the message that was just published. Waits for the confirm."""
    routed = True
    while True:
        event = channel.connection.drain(PATIENCE)  # type: ignore[attr-defined]  # a local one
        if isinstance(event, Returned):
            routed = False
        elif isinstance(event, Confirmed):
            if not event.ok:
                raise bad_request("a queue refused the message: it is full")
            return routed
        elif not isinstance(event, Blocked | Unblocked):
            raise bad_request(f"the broker ended it: {event}")


# -- getting


def _get(asked: Asked) -> object:
    asked.ensure_keys("ackmode", "count", "encoding")
    queue, count = find_queue(asked), asked.number("count")
    settle = _SETTLING.get(asked.text("ackmode"))
    if settle is None:
        raise bad_request(f"ackmode is one of {', '.join(_SETTLING)}")
    encoding, truncate = asked.text("encoding"), asked.number("truncate", -1)
    if encoding not in {"auto", "base64"}:
        raise bad_request(f"encoding is auto or base64, not {encoding!r:.100}")
    found: list[dict[str, object]] = []
    with asked.channel() as channel:
        for _ in range(count):
            got = channel.get(queue.name)
            if got is None:
                break
            found.append(_shown(got.entry, got.message_count, encoding, truncate))
        if found:
            settle(channel)
    return found


_SETTLING: dict[str, Callable[[Channel], None]] = {
    "ack_requeue_true": lambda channel: channel.nack(0, multiple=True, requeue=True),
    "ack_requeue_false": lambda channel: channel.ack(0, multiple=True),
    "reject_requeue_true": lambda channel: channel.nack(0, multiple=True, requeue=True),
    "reject_requeue_false": lambda channel: channel.nack(0, multiple=True, requeue=False),
}
"""What becomes of the messages that were looked at."""


def _shown(entry: Entry, left: int, encoding: str, truncate: int) -> dict[str, object]:
    message = entry.message
    return {
        "payload_bytes": len(message.body),
        "redelivered": entry.redelivered,
        "exchange": message.exchange,
        "routing_key": message.routing_key,
        "message_count": left,
        "properties": shown_properties(message.properties),
        **encoded_body(message.body, encoding, truncate),
    }


def shown_properties(properties: Properties) -> object:
    """The properties by name; an empty list where there are none, as RabbitMQ has it."""
    return as_json(properties.as_dict()) or []


def encoded_body(body: bytes, encoding: str = "auto", truncate: int = -1) -> dict[str, object]:
    """`payload` and `payload_encoding`: text where it is UTF-8 and "auto" is asked for."""
    if truncate >= 0:
        body = body[:truncate]
    if encoding == "auto":
        try:
            return {"payload": bytes(body).decode(), "payload_encoding": "string"}
        except UnicodeDecodeError:
            pass
    return {"payload": base64.b64encode(body).decode(), "payload_encoding": "base64"}


MOST = 10_000
"""Messages of a page, at the most."""
TIMES = ("expires_in", "due_in", "age")
"""Fields in milliseconds, which only some messages have."""


def _page(asked: Asked) -> dict[str, Any]:
    """What a request says of the page that it wants. Raises Refused."""
    count, truncate = asked.number("count", 50), asked.number("truncate", -1)
    if count > MOST:
        raise bad_request(f"count: at most {MOST} are shown at a time, not {count}")
    after = asked.body.get("after")
    return {"count": count, "after": after, "truncate": None if truncate < 0 else truncate}


def _peek(asked: Asked) -> object:
    queue, page = find_queue(asked).name, _page(asked)
    _ensure(asked, "read", "queue", queue)
    unacked = asked.flag("unacked", False)
    found = asked.broker.contents.peek(queue, vhost=asked.names["vhost"], unacked=unacked, **page)
    return _shown_page(found, asked.text("encoding", "auto"))


def _peek_held(asked: Asked) -> object:
    find_exchange(asked)
    exchange, page = name_of(asked), _page(asked)
    _ensure(asked, "read", "exchange", exchange)
    found = asked.broker.contents.peek_held(exchange, vhost=asked.names["vhost"], **page)
    return _shown_page(found, asked.text("encoding", "auto"))


def _shown_page(page: Peek, encoding: str) -> dict[str, object]:
    if encoding not in {"auto", "base64"}:
        raise bad_request(f"encoding is auto or base64, not {encoding!r:.100}")
    return {"messages": [_message(each, encoding) for each in page.messages], "next": page.next}


def _message(found: PeekedMessage, encoding: str) -> dict[str, object]:
    shown: dict[str, object] = {
        "number": found.number,
        "state": found.state,
        "payload_bytes": found.size,
        "redelivered": found.redelivered,
        "delivery_count": found.deliveries,
        "exchange": found.exchange,
        "routing_key": found.routing_key,
        "properties": shown_properties(found.properties),
        **encoded_body(found.body, encoding),
    }
    shown |= {name: time for name in TIMES if (time := getattr(found, name)) is not None}
    if found.consumer is not None:
        shown["consumer_tag"] = found.consumer
    if found.origin is not None:
        queue, exchange, keys = found.origin
        shown["origin"] = {"queue": queue, "exchange": exchange, "routing_keys": list(keys)}
    return shown


# -- sending on


def _chosen(asked: Asked) -> dict[str, Any]:
    """Which messages a request is about: some numbers, or the first ones up to a limit."""
    numbers, limit = asked.body.get("numbers"), asked.body.get("limit")
    if numbers is not None and not (
        isinstance(numbers, list) and all(type(each) is int for each in numbers)
    ):
        raise bad_request("numbers: a list of whole numbers is wanted, as peek shows them")
    return {"numbers": numbers, "limit": None if limit is None else asked.number("limit")}


def _send(asked: Asked, stays: bool) -> object:
    contents, queue = asked.broker.contents, find_queue(asked).name
    target: dict[str, Any] = {
        name: asked.text(name)
        for name in ("to", "exchange", "routing_key")
        if asked.body.get(name) is not None
    }
    if target.get("exchange") == "amq.default":
        target["exchange"] = ""
    _ensure(asked, "read", "queue", queue)
    _ensure(asked, "write", "exchange", target.get("exchange", ""))
    send = contents.copy if stays else contents.move
    return _told(send(queue, vhost=asked.names["vhost"], **target, **_chosen(asked)))


def _requeue(asked: Asked) -> object:
    queue = find_queue(asked).name
    _ensure(asked, "read", "queue", queue)
    _ensure(asked, "write", "exchange", "")
    contents, vhost = asked.broker.contents, asked.names["vhost"]
    origin = asked.text("origin") if asked.body.get("origin") is not None else None
    return _told(contents.requeue(queue, vhost=vhost, origin=origin, **_chosen(asked)))


def _delete(asked: Asked) -> object:
    queue, numbers = find_queue(asked).name, _chosen(asked)["numbers"]
    if numbers is None:
        raise bad_request("numbers: which messages? DELETE …/contents is for all")
    _ensure(asked, "read", "queue", queue)
    return _told(asked.broker.contents.delete(queue, numbers, vhost=asked.names["vhost"]))


def _told(moved: Moved) -> dict[str, object]:
    left = [{"reason": why, "count": count} for why, count in moved.left.items()]
    return {"count": moved.count, "left": left}


def _ensure(
    asked: Asked, verb: Literal["read", "write"], kind: Literal["queue", "exchange"], name: str
) -> None:
    """Raise AccessRefused if the user may not do that over AMQP either; to write to the default
    exchange is to write to any queue.
    """
    with asked.channel() as channel:
        access = channel.connection.access
        access.check(verb, kind, name)


def _explain(asked: Asked) -> object:
    vhost, key, properties = asked.vhost, asked.text("routing_key", ""), read_properties(asked)
    with vhost.guard:
        return as_json(explain(vhost, name_of(asked), key, properties=properties).as_dict())


RESOURCES = (
    Resource("/exchanges/{vhost}/{exchange}/publish", {"POST": _publish}),
    Resource("/queues/{vhost}/{queue}/get", {"POST": _get}),
    Resource("/queues/{vhost}/{queue}/peek", {"POST": _peek}),
    Resource("/queues/{vhost}/{queue}/move", {"POST": lambda asked: _send(asked, stays=False)}),
    Resource("/queues/{vhost}/{queue}/copy", {"POST": lambda asked: _send(asked, stays=True)}),
    Resource("/queues/{vhost}/{queue}/requeue", {"POST": _requeue}),
    Resource("/queues/{vhost}/{queue}/delete", {"POST": _delete}),
    Resource("/exchanges/{vhost}/{exchange}/peek", {"POST": _peek_held}),
    Resource("/exchanges/{vhost}/{exchange}/explain", {"POST": _explain}),
)
