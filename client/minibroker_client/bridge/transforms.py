"""Converts a delivery into the message to publish, or decides that it must not be forwarded.

The conversion covers the routing key, headers and message ID.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from fnmatch import translate
from itertools import chain, count, repeat
from operator import attrgetter
from secrets import token_urlsafe
from typing import Any, Literal
from zlib import crc32

from minibroker.model.queues.entry_info import EntryInfo
from minibroker.wire.properties import FIELDS, HOPS_HEADER, PERSISTENT

from ..exceptions import MiniBrokerClientError
from ..lifecycle.delayed_exchanges import UnknownType
from ..transport.base import Delivery, PropertyValues, PublishedMessage
from .extensions import OnlyCopy
from .link import BridgeLink
from .locations import mqtt_prefix_of

CHECK_HEADER = "x-minibroker-check"
"""The header with the checksum of the message that `HOPS_HEADER` was written for, followed by the
stamp of each link in that header. See `loops.stamps_of`.
"""
NO_STAMP = "-"
ORIGINAL_HEADER = "x-minibroker-original"
"""The header with the routing key and `CC` header of a message that `renewal` has replaced."""
MQTT_ID_PROPERTY = "amqp-message-id"
"""The user property for `message_id`. A server that converts MQTT to AMQP makes it a header."""
_ID_PREFIX = "mbb-"
"""The prefix of the message IDs that a link generates."""
_FORWARDED_PROPERTIES = tuple(name for name in FIELDS if name not in {"headers", "user_id"})
"""The properties that are copied unchanged. `user_id` is omitted, because the target would compare
it with the bridge's login.
"""
_get_forwarded = attrgetter(*_FORWARDED_PROPERTIES)
DEAD_LETTERED = "dead_lettered"
DROPPED, EXPIRED, FILTERED, LOOPED = "dropped", "expired", "filtered", "looped"
"""The reasons for not forwarding a message. Each is the name of a `Health` counter."""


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
    is_only_copy: bool = False
    """Whether the source would not deliver the message again."""
    is_delayed: bool | UnknownType = False
    """Whether RabbitMQ's delayed exchange holds the message, as of the latest attempt."""
    doubt: Literal["", "sent", "returned"] = ""
    """Why the message must not be sent again while the exchange's type is unknown."""


class Transforms:
    """Applies a link's filters, header rules and routing-key mapping to its deliveries."""

    def __init__(self, link: BridgeLink, stamps: Mapping[str, str] | None = None) -> None:
        """`stamps` has the stamp of each link in the same bridge, by name."""
        stamps = stamps or {}
        self._name, self._stamp = link.name, stamps.get(link.name, NO_STAMP)
        self._seen = {name: stamps.get(name, NO_STAMP) for name in (link.name, *link.opposite)}
        self._match = dict(link.match_headers)
        self._passes = _name_filter(link.allow_headers, link.deny_headers)
        self._key = key_map(link.routing_key, link.routing_keys)
        self._source_prefix = mqtt_prefix_of(link._source_connection())
        self._target_prefix = mqtt_prefix_of(link._target_connection())
        self._is_persistent = link.persistent and self._target_prefix is None
        self._epoch, self._numbers = token_urlsafe(16), count(1)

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
        key, headers = message.routing_key, properties.headers or {}
        is_copy = ORIGINAL_HEADER in headers
        if is_copy:
            key, headers = original_of(message, headers)
        body, message_id = bytes(message.body), properties.message_id
        names, stamps = [self._name], self._stamp
        if HOPS_HEADER in headers and (hops := self._hops(key, message_id, headers, body)):
            if any(self._has_seen(*hop) for hop in hops):
                return OutgoingMessage(delivery.tag, "", b"", {}, LOOPED)
            names = [*(name for name, _ in hops), self._name]
            stamps = " ".join([*(stamp for _, stamp in hops), stamps])
        if self._match and not self._matches(headers):
            return OutgoingMessage(delivery.tag, "", b"", {}, FILTERED)
        values = forwarded_properties(properties)
        if self._is_persistent:
            values["delivery_mode"] = PERSISTENT
        if not message_id:
            values["message_id"] = message_id = self._generate_id(info)
        passes, key = self._passes, self._key(key)
        sent = dict(headers) if passes is None else {k: headers[k] for k in filter(passes, headers)}
        sent[HOPS_HEADER] = names
        checksum = _checksum(self._target_prefix, key, message_id, sent, body)
        sent[CHECK_HEADER] = f"{checksum} {stamps}"
        values["headers"] = sent
        outgoing = OutgoingMessage(delivery.tag, key, body, values)
        outgoing.published = delivery.redelivered or is_copy
        outgoing.is_only_copy = isinstance(delivery, OnlyCopy)
        return outgoing

    def _hops(
        self, key: str, message_id: str | None, headers: Mapping[str, Any], body: bytes
    ) -> list[tuple[str, str]]:
        """Return the name and stamp of each link that a message has passed through.

        The list is empty for a message that has only inherited the headers of a forwarded one.
        """
        own = _checksum(self._source_prefix, key, message_id, headers, body)
        checksum, *stamps = str(headers.get(CHECK_HEADER, own)).split(" ")
        names = headers[HOPS_HEADER]
        if isinstance(names, str):  # an MQTT server turns a one-item list into a string
            names = [names]
        if checksum != own or not isinstance(names, (list, tuple)):
            return []
        return list(zip(map(str, names), chain(stamps, repeat(NO_STAMP)), strict=False))

    def _has_seen(self, name: str, stamp: str) -> bool:
        """Return whether a hop is this link or an opposite one, and not only has such a name."""
        known = self._seen.get(name)
        return known == stamp or (known is not None and NO_STAMP in {known, stamp})

    def _matches(self, headers: Mapping[str, Any]) -> bool:
        return all(
            name in headers and headers[name] == value for name, value in self._match.items()
        )

    def _generate_id(self, info: EntryInfo | None) -> str:
        """Generate a unique message ID. A redelivery gets the same one if the source can tell."""
        if info is not None and info.epoch:
            return f"{_ID_PREFIX}{info.epoch}-{info.seq}"
        return f"{_ID_PREFIX}{self._epoch}-{next(self._numbers)}"


def forwarded_properties(properties: PropertyValues) -> dict[str, Any]:
    """Return the properties that a copy of a message has, except for its headers."""
    pairs = zip(_FORWARDED_PROPERTIES, _get_forwarded(properties), strict=True)
    return {name: value for name, value in pairs if value is not None}


def original_of(
    message: PublishedMessage, headers: Mapping[str, Any]
) -> tuple[str, dict[str, Any]]:
    """Return the routing key and headers that a message had before `renewal` replaced it."""
    restored = dict(headers)
    match restored.pop(ORIGINAL_HEADER, None):
        case [str(key), extra_keys] if not message.exchange:
            return key, restored | ({"CC": extra_keys} if extra_keys else {})
    return message.routing_key, restored


def _checksum(
    mqtt_prefix: str | None, key: str, message_id: object, headers: Mapping[str, Any], body: bytes
) -> str:
    """Summarize the facts that routing preserves, and that an answer or a dead letter changes."""
    if mqtt_prefix:
        key = f"{mqtt_prefix}.{key}" if key else mqtt_prefix
    text = f"{key} {message_id or headers.get(MQTT_ID_PROPERTY)}"
    if "x-death" in headers and mqtt_prefix is None:  # MQTT turns the table into a string
        match headers["x-death"]:
            case [{"queue": queue, "count": int(times)}, *_]:
                text += f" {queue} {times:d}"
    return f"{crc32(body, crc32(text.encode(errors='replace'))):08x}"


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
