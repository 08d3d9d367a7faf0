"""Converts a delivery into the message to publish, or decides that it must not be forwarded.

The conversion covers the routing key, headers and message ID.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from fnmatch import translate
from hashlib import blake2b
from typing import Any

from minibroker.errors import AMQPError
from minibroker.model.message import Message
from minibroker.model.queues.entry_info import EntryInfo
from minibroker.wire.fields import is_plain
from minibroker.wire.native import pack, unpack
from minibroker.wire.properties import FIELDS, STREAM_OFFSET

from ..exceptions import MiniBrokerClientError
from ..transport.base import Delivery, PropertyValues, PublishedMessage
from .link import BridgeLink

HOPS_HEADER = "x-minibroker-bridge"
"""The header that lists the names of the links that a message has passed through."""
_ID_PREFIX = "mbb-"
"""The prefix of the message IDs that a link generates."""
_FORWARDED_PROPERTIES = tuple(name for name in FIELDS if name not in {"headers", "user_id"})
"""The properties that are copied unchanged. `user_id` is omitted, because the target would compare
it with the bridge's login.
"""
_DELIVERY_COUNT_HEADERS = frozenset({"x-acquired-count", "x-delivery-count"})
"""The headers that a queue updates on each redelivery."""
DELIVERY_COUNT_WARNING = 10
"""The delivery count that triggers a warning: half of RabbitMQ 4's default delivery limit."""
DEAD_LETTERED = "dead_lettered"
DROPPED, EXPIRED, FILTERED, LOOPED = "dropped", "expired", "filtered", "looped"
"""The reasons for not forwarding a message. Each is the name of a `Health` counter."""


def message_loss_warning(queue: str, delivery: Delivery) -> str | None:
    """Return a warning if a consumer's first delivery suggests that messages may be lost.

    AMQP does not report a queue's type, so the headers are the only evidence of a stream, or of a
    quorum queue with a delivery limit. Returns `None` if there is no such evidence.
    """
    try:
        headers = delivery.message.properties.headers or {}
    except MiniBrokerClientError:
        return None
    if STREAM_OFFSET in headers:
        return (
            f"if queue {queue!r} is a stream, messages published while the bridge is not "
            "consuming are skipped"
        )
    returns = headers.get("x-delivery-count")
    if delivery.redelivered and isinstance(returns, int) and returns >= DELIVERY_COUNT_WARNING:
        return (
            f"a message has been requeued {returns} times in queue {queue!r} and may be "
            "dead-lettered or dropped at the delivery limit (20 by default since RabbitMQ 4)"
        )
    return None


@dataclass(slots=True, eq=False)
class OutgoingMessage:
    """An unsettled delivery, the message to publish for it, and its forwarding state."""

    tag: int
    """The delivery tag at the source."""
    routing_key: str
    body: bytes
    values: dict[str, Any]
    """The message properties, by name."""
    skipped: str | None = None
    """The reason for not publishing the message at all: `FILTERED` or `LOOPED`."""
    published: bool = False
    """Whether the message may have been published before."""
    number: int = 0
    """The publish sequence number on the target's channel, or 0 if none is assigned."""
    returned: str | None = None
    """The reason, if the target returned the message as unroutable."""
    unfit: str | None = None
    """The reason, if the message can never be published."""
    size: int = 0
    """The estimated size in memory and on the wire, in bytes."""
    level: int = 0
    """The priority level in the source queue. Higher levels are published first."""
    expires: float | None = None
    """The time at which the message expires in the source queue."""
    target_expires: float | None = None
    """The time at which the message expires at the target, or `None` if it has no TTL
    of its own.
    """
    sent_at: float = 0.0
    """The time of the latest publish."""
    answered_bytes_at_send: int = 0
    """The total bytes that the target had acked or nacked at the time of the latest publish."""
    connection_losses: int = 0
    """The number of consecutive connection losses while only this message was in flight."""
    in_failed_batch: bool = False
    """Whether this was one of several messages in flight when a connection was lost."""
    confirm_timeouts: int = 0
    """The number of times that the confirm for this message has timed out."""
    overtaken: bool = False
    """Whether the target accepted another message while this one was the suspect."""
    send_alone: bool = False
    """Whether this must be the only message in flight, because it has broken a
    connection before.
    """


class Transforms:
    """Applies a link's filters, header rules and routing-key mapping to its deliveries."""

    def __init__(self, link: BridgeLink) -> None:
        self._name = link.name
        self._queue = link.queue
        self._seen = frozenset({link.name, *link.opposite})
        self._match = dict(link.match_headers)
        self._passes = _name_filter(link.allow_headers, link.deny_headers)
        self._key = key_map(link.routing_key, link.routing_keys)

    def outgoing(self, delivery: Delivery, info: EntryInfo | None = None) -> OutgoingMessage:
        """Build the message to publish for a delivery.

        For a looped or filtered delivery, return an empty message marked as skipped. If the
        properties cannot be decoded, return one with the reason in `unfit`.
        """
        message = delivery.message
        try:
            properties = message.properties
        except MiniBrokerClientError as error:
            text = f"cannot decode the message properties: {error}"
            return OutgoingMessage(delivery.tag, "", b"", {}, unfit=text)
        headers = properties.headers or {}
        hops = headers.get(HOPS_HEADER, ())
        # an MQTT server turns a one-item list into a string
        if not isinstance(hops, (list, tuple)):
            hops = [hops] if isinstance(hops, str) else ()
        passed = [str(hop) for hop in hops]
        if not self._seen.isdisjoint(passed):
            return OutgoingMessage(delivery.tag, "", b"", {}, LOOPED)
        if self._match and not self._matches(headers):
            return OutgoingMessage(delivery.tag, "", b"", {}, FILTERED)
        values = {
            name: value
            for name in _FORWARDED_PROPERTIES
            if (value := getattr(properties, name)) is not None
        }
        passes = self._passes
        sent = dict(headers) if passes is None else {k: headers[k] for k in filter(passes, headers)}
        sent[HOPS_HEADER] = [*passed, self._name]
        values["headers"] = sent
        body = bytes(message.body)
        if not properties.message_id:
            if info is None:
                seq = getattr(delivery, "seq", None)  # MQTT's packet identifier
            else:
                seq = (info.epoch, info.seq) if info.epoch else info.seq
            values["message_id"] = self._generate_id(seq, message, properties, body)
        key = self._key(message.routing_key)
        return OutgoingMessage(delivery.tag, key, body, values, None, delivery.redelivered)

    def _matches(self, headers: Mapping[str, Any]) -> bool:
        return all(
            name in headers and headers[name] == value for name, value in self._match.items()
        )

    def _generate_id(
        self, seq: object, message: PublishedMessage, properties: PropertyValues, body: bytes
    ) -> str:
        """Generate a message ID from the message's contents and its sequence number, if it has one.

        If `seq` is `None`, identical messages get identical IDs.
        """
        headers, timestamp = properties.headers, properties.timestamp
        # Properties from a socket are already decoded.
        if isinstance(message, Message) and (timestamp or (headers and not is_plain(headers))):
            headers, timestamp = _as_decoded([headers, timestamp])
        fields = []
        if headers:
            fields = [each for each in headers.items() if each[0] not in _DELIVERY_COUNT_HEADERS]
            fields.sort(key=str)
        parts = (
            self._name, self._queue, seq, message.exchange, message.routing_key, str(timestamp),
            properties.correlation_id, properties.type, fields,
        )  # fmt: skip
        digest = blake2b(repr(parts).encode("utf-8", "surrogatepass"), digest_size=16)
        digest.update(body)
        return _ID_PREFIX + digest.hexdigest()


def _as_decoded(value: Any) -> Any:
    """Return a value as it is read from a socket or a data directory: a tuple as a list, etc."""
    try:
        return unpack(pack(value))
    except AMQPError, TypeError, ValueError:
        return value


def _name_filter(allow: Iterable[str] | None, deny: Iterable[str]) -> Callable[[str], bool] | None:
    """Return a predicate for the header names to forward, or `None` if all are forwarded."""
    allowed = None if allow is None else re.compile("|".join(map(translate, allow)) or r"(?!)")
    denied = re.compile("|".join(map(translate, deny)) or r"(?!)")
    if allowed is None and not deny:
        return None

    def passes(name: str) -> bool:
        return (allowed is None or allowed.match(name) is not None) and not denied.match(name)

    return passes


def key_map(fixed: str | None, keys: Mapping[str, str]) -> Callable[[str], str]:
    """Return a function that maps a message's routing key to its routing key at the target."""
    if fixed is not None:
        return lambda _: fixed
    if not keys:
        return lambda key: key
    patterns = [(topic_pattern(pattern), key) for pattern, key in keys.items()]

    def mapped(key: str) -> str:
        exact = keys.get(key)
        if exact is not None:
            return exact
        words = f".{key}"
        for pattern, new in patterns:
            if pattern.fullmatch(words):
                return new
        return key

    return mapped


def topic_pattern(pattern: str) -> re.Pattern[str]:
    """Compile a topic-exchange pattern into a regex that matches `"." + routing_key`.

    `*` matches exactly one word, and `#` matches zero or more words.
    """
    any_word = r"\.[^.]*+"
    pieces = [""]
    for word in pattern.split("."):
        if word == "#":
            pieces.append("")
        else:
            pieces[-1] += any_word if word == "*" else re.escape(f".{word}") + r"(?![^.])"
    first, *others = pieces
    # Atomic groups keep the first match of each piece. Backtracking would be exponential in `#`.
    middle = "".join(f"(?>(?:{any_word})*?{piece})" for piece in others[:-1])
    return re.compile(first + middle + (f"(?:{any_word})*{others[-1]}" if others else ""))
