"""Makes of a delivery what is to be published: routing key, headers and message id, its priority
and its time to live; or says that it is not to be forwarded.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from fnmatch import translate
from hashlib import blake2b
from typing import Any

from minibroker.wire.properties import FIELDS, STREAM_OFFSET

from ..exceptions import MiniBrokerClientError
from ..transport.base import Carried, Delivery, PropertyValues
from .link import BridgeLink

HIGH = 5
"""From this priority on a quorum queue lets a message go before others."""
HOPS = "x-minibroker-bridge"
"""The header with the names of the links that a message has passed, a list."""
_ID = "mbb-"
"""How a message id begins that a link has made."""
_KEPT = tuple(name for name in FIELDS if name not in {"headers", "user_id"})
"""Not `user_id`: the target checks it against its own login, which is the bridge's."""
_COUNTS = frozenset({"x-acquired-count", "x-delivery-count"})
"""Headers that a queue changes each time that it delivers a message again."""
OFTEN = 10
"""Returns of a message that are warned of: half of RabbitMQ 4's default delivery limit."""
DEAD_LETTERED = "dead_lettered"
DROPPED, EXPIRED, FILTERED, LOOPED = "dropped", "expired", "filtered", "looped"
"""Why a message is not forwarded; `Health` counts by these names."""


class SourceQueue:
    """What a link knows of the queue that it reads: what priorities and times to live do there."""

    def __init__(self, arguments: Mapping[str, Any] | None) -> None:
        """`arguments` are those of the source queue, as far as they are known."""
        known = arguments or {}
        self._top = int(known.get("x-max-priority") or 0)
        self._quorum = known.get("x-queue-type") == "quorum"

    def note(self, outgoing: OutgoingMessage, delivery: Delivery, now: float) -> None:
        """Note the priority level of a message that came `now`, and when it expires."""
        priority = outgoing.values.get("priority")
        queue: Any = getattr(delivery, "queue", None)
        level_of = getattr(getattr(queue, "ready", None), "level_of", None)
        if level_of is not None:
            outgoing.level = level_of(priority)
        elif priority:
            outgoing.level = self._level(priority)
        expires: int | None = getattr(delivery, "expires", None)
        own = outgoing.values.get("expiration")
        if expires is not None:
            left = (expires - queue.vhost.now()) / 1000
            outgoing.expires = now + left
            if own is not None:
                outgoing.lives = now + max(left, _lives(int(own), queue.settings.message_ttl, left))
        elif own is not None and str(own).isdecimal():
            outgoing.expires = outgoing.lives = now + int(own) / 1000

    def _level(self, priority: int) -> int:
        if self._quorum:
            return HIGH if priority >= HIGH else 0
        return min(priority, self._top)


def danger_in(queue: str, delivery: Delivery) -> str | None:
    """How a queue may lose messages, by the first one that it gives to a consumer: AMQP does not
    tell its type.
    """
    try:
        headers = delivery.message.properties.headers or {}
    except MiniBrokerClientError:
        return None
    if STREAM_OFFSET in headers:
        return f"if queue {queue!r} is a stream, all that comes while it is not read is skipped"
    returns = headers.get("x-delivery-count")
    if delivery.redelivered and isinstance(returns, int) and returns >= OFTEN:
        return (
            f"a message has come back {returns} times to queue {queue!r}, which gives it up at its "
            "delivery limit (by default 20 from RabbitMQ 4 on)"
        )
    return None


def _lives(own: int, queues: int | None, left: float) -> float:
    """Seconds that a message has of its own time to live, of which it gave some to the queue."""
    age = min(own, own if queues is None else queues) / 1000 - left
    return own / 1000 - max(0.0, age)


@dataclass(slots=True, eq=False)
class OutgoingMessage:
    """A delivery that is not settled yet, and what is published for it."""

    tag: int
    """Of the delivery."""
    routing_key: str
    body: bytes
    values: dict[str, Any]
    """The properties."""
    skipped: str | None = None
    """Why it is not to be published at all: `FILTERED` or `LOOPED`."""
    published: bool = False
    """Whether it may have been published before."""
    number: int = 0
    """Of its publish on the target's channel; 0: it has none."""
    returned: str | None = None
    """What the target said when it came back."""
    unfit: str | None = None
    """Why it can never be published."""
    size: int = 0
    """Bytes that it takes here and on its way."""
    level: int = 0
    """Its priority in the source queue: it goes before those of a lower one."""
    expires: float | None = None
    """When the source would give it up."""
    lives: float | None = None
    """Until when it may be delivered at the target: None for ever."""
    sent_at: float = 0.0
    """When it was published last."""
    answered_then: int = 0
    """Bytes that the target had confirmed by then."""
    losses: int = 0
    """How often in a row the connection was lost while nothing but this was under way."""
    doubted: bool = False
    """Whether it was among several that were under way when the connection was lost."""
    late: int = 0
    """How often its confirm did not come in time."""
    alone: bool = False
    """Whether nothing else may be under way with it: it has cost a connection before."""


class Transforms:
    """What one link does to its messages."""

    def __init__(self, link: BridgeLink) -> None:
        self._name = link.name
        self._queue = link.queue
        self._seen = frozenset({link.name, *link.opposite})
        self._match = dict(link.match_headers)
        self._passes = _name_filter(link.allow_headers, link.deny_headers)
        self._key = key_map(link.routing_key, link.routing_keys)

    def outgoing(self, delivery: Delivery) -> OutgoingMessage:
        """What is published for a delivery."""
        message = delivery.message
        try:
            properties = message.properties
        except MiniBrokerClientError as error:
            text = f"the properties of a message cannot be read: {error}"
            return OutgoingMessage(delivery.tag, "", b"", {}, unfit=text)
        headers = properties.headers or {}
        hops = headers.get(HOPS, ())
        if not isinstance(hops, (list, tuple)):  # a server of MQTT makes a text of a single one
            hops = [hops] if isinstance(hops, str) else ()
        passed = [str(hop) for hop in hops]
        if not self._seen.isdisjoint(passed):
            return OutgoingMessage(delivery.tag, "", b"", {}, LOOPED)
        if self._match and not self._matches(headers):
            return OutgoingMessage(delivery.tag, "", b"", {}, FILTERED)
        values = {name: value for name in _KEPT if (value := getattr(properties, name)) is not None}
        passes = self._passes
        sent = dict(headers) if passes is None else {k: headers[k] for k in filter(passes, headers)}
        sent[HOPS] = [*passed, self._name]
        values["headers"] = sent
        body = bytes(message.body)
        if not properties.message_id:
            values["message_id"] = self._made_id(delivery, message, properties, body)
        key = self._key(message.routing_key)
        return OutgoingMessage(delivery.tag, key, body, values, None, delivery.redelivered)

    def _matches(self, headers: Mapping[str, Any]) -> bool:
        return all(
            name in headers and headers[name] == value for name, value in self._match.items()
        )

    def _made_id(
        self, delivery: Delivery, message: Carried, properties: PropertyValues, body: bytes
    ) -> str:
        """An id that is the same when the message is read again.

        A queue in this process has a number for each entry, `seq`, which outlives a restart. Where
        there is none, equal messages get equal ids.
        """
        headers = [each for each in (properties.headers or {}).items() if each[0] not in _COUNTS]
        parts = (
            self._name, self._queue, getattr(delivery, "seq", None), message.exchange,
            message.routing_key, str(properties.timestamp), properties.correlation_id,
            properties.type, sorted(headers, key=str),
        )  # fmt: skip
        digest = blake2b(repr(parts).encode("utf-8", "surrogatepass"), digest_size=16)
        digest.update(body)
        return _ID + digest.hexdigest()


def _name_filter(allow: Iterable[str] | None, deny: Iterable[str]) -> Callable[[str], bool] | None:
    """Whether a header goes along; None when all do."""
    allowed = None if allow is None else re.compile("|".join(map(translate, allow)) or r"(?!)")
    denied = re.compile("|".join(map(translate, deny)) or r"(?!)")
    if allowed is None and not deny:
        return None

    def passes(name: str) -> bool:
        return (allowed is None or allowed.match(name) is not None) and not denied.match(name)

    return passes


def key_map(fixed: str | None, keys: Mapping[str, str]) -> Callable[[str], str]:
    """The routing key that a message gets, by the one that it has."""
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
    """A pattern of a topic exchange, for a key with a dot before each word, also the first.

    `*` is one word, `#` any number of them, also none.
    """
    signs = {"*": r"\.[^.]*", "#": r"(?:\.[^.]*)*"}
    words = pattern.split(".")
    return re.compile("".join(signs.get(word) or re.escape(f".{word}") for word in words))
