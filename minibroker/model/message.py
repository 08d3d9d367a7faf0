"""Published messages, and the values that the broker parses from their properties.

A message never changes and is shared by all its queues and consumers. Its position in one queue is
an `Entry`. Source: RabbitMQ's `rabbit_basic` (`parse_expiration`, `header_routes`).
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from functools import lru_cache

from ..errors import PreconditionFailed
from ..wire.amqp.encoded_properties import EncodedProperties
from ..wire.fields import Table, sorted_table, type_name
from ..wire.properties import PERSISTENT, Properties
from .arguments import MAX_EXPIRY
from .arguments.formatting import erlang_string
from .naming import storable_text

MAX_EXTRA_KEYS = 10_000
"""Maximum number of routing keys in the CC and BCC headers together."""
MAX_EXTRA_KEY_LENGTH = 4096
"""Maximum length of one such key. Topic matching is quadratic in the words of a key."""
_INT64_SIGN_BIT = 1 << 63
_NUMBER = re.compile(r"([+-]?)0*([0-9]+)(.*)", re.DOTALL)
_NO_KEYS: tuple[tuple[str, ...], tuple[str, ...]] = ((), ())


class Message:
    """A published message. All its queues and consumers share it, so do not modify it.

    Args:
        exchange: The exchange that the message was published to.
        routing_key: The routing key that it was published with.
        properties: The message properties, including the headers.
        body: The message body.
    """

    __slots__ = ("body", "exchange", "position", "properties", "routing_key", "stored_size")

    stored_size: int
    """The log bytes attributed to each of the message's entries. Set along with `position`."""

    ttl: int | None = None
    """The parsed `expiration` in milliseconds, or None if there is none."""
    deaths: tuple[Death, ...] = ()
    """The dead-letter history, most recent first."""
    spilled: bool = False
    """Whether the message is on disk only to save memory, and will not survive a restart."""
    extra_keys: tuple[str, ...] = ()
    """Additional routing keys from the CC and BCC headers. Only CC stays in the headers."""
    copies: CopyCount | None = None
    """Shared by all copies of a message that was dead-lettered to several queues. Not stored."""
    _counts: tuple[int, int] | None = None
    """A dead letter's delivery counts, if they are known; see `queues.letter_counts`."""

    def __init__(
        self, exchange: str, routing_key: str, properties: Properties, body: bytes
    ) -> None:
        self.exchange = exchange
        self.routing_key = routing_key
        self.properties = properties
        self.body = body
        self.position = 0
        """The position in the append-only log: 0 if not stored, negative if the write
        is pending.
        """

    @property
    def persistent(self) -> bool:
        """Whether the message was published as persistent (`delivery_mode` 2)."""
        return self.properties.delivery_mode == PERSISTENT

    @property
    def headers(self) -> Table:
        """The message headers, empty if there are none. Do not modify them."""
        return self.properties.headers or {}

    def with_headers(self, added: Table) -> Message:
        """Return a copy of the message with additional headers, for a single delivery.

        All headers of the copy are sorted by name, as by RabbitMQ's `rabbit_misc:set_table_value`.

        Args:
            added: The headers to add. They replace existing headers of the same name.

        Returns:
            The new message.
        """
        properties = self.properties.replace(headers=sorted_table({**self.headers, **added}))
        return Message(self.exchange, self.routing_key, properties, self.body)

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__} exchange={self.exchange!r} "
            f"routing_key={self.routing_key!r} {len(self.body)} bytes>"
        )


class ExtendedMessage(Message):
    """A message with a TTL, additional routing keys or a dead-letter history.

    Plain messages use the class-level defaults of `Message` instead, which saves 80 bytes and 100
    ns each.
    """

    __slots__ = ("_counts", "copies", "deaths", "extra_keys", "ttl")

    def __init__(  # noqa: PLR0913 -- the message fields and five extensions
        self,
        exchange: str,
        routing_key: str,
        properties: Properties,
        body: bytes,
        ttl: int | None = None,
        extra_keys: tuple[str, ...] = (),
        deaths: tuple[Death, ...] = (),
        copies: CopyCount | None = None,
        counts: tuple[int, int] | None = None,
    ) -> None:
        super().__init__(exchange, routing_key, properties, body)
        self.ttl = ttl
        self.extra_keys = extra_keys
        self.deaths = deaths
        self.copies = copies
        self._counts = counts


class SpilledMessage(Message):
    """A transient message that was spilled to disk to save memory."""

    __slots__ = ()

    spilled: bool = True


class SpilledExtendedMessage(ExtendedMessage):
    """A transient `ExtendedMessage` that was spilled to disk to save memory."""

    __slots__ = ()

    spilled: bool = True


def spilled_copy(message: Message) -> SpilledMessage | SpilledExtendedMessage:
    """Return a copy of a message that the log stores only until the process exits."""
    fields = message.exchange, message.routing_key, message.properties, message.body
    if isinstance(message, ExtendedMessage):
        return SpilledExtendedMessage(
            *fields,
            message.ttl,
            message.extra_keys,
            message.deaths,
            message.copies,
            message._counts,
        )
    return SpilledMessage(*fields)


def copy_message(message: Message, properties: Properties | None = None) -> Message:
    """Copy a message with its TTL, extra keys and deaths, optionally replacing its properties.

    The copy has no log position yet, so it can be stored separately from the original.
    """
    fields = message.exchange, message.routing_key, properties or message.properties, message.body
    if isinstance(message, ExtendedMessage):
        return ExtendedMessage(
            *fields,
            message.ttl,
            message.extra_keys,
            message.deaths,
            message.copies,
            message._counts,
        )
    return Message(*fields)


@dataclass(slots=True, eq=False)
class CopyCount:
    """How many more copies dead-lettering may make of one message."""

    remaining: int


@dataclass(slots=True, eq=False)
class Death:
    """One `x-death` row: how often one queue dead-lettered a message for one reason.

    All fields except `count` describe the first such death (RabbitMQ's `mc:record_death`).
    """

    queue: str
    reason: str
    exchange: str
    routing_keys: tuple[str, ...]
    time: int | None
    """Milliseconds since the epoch, in whole seconds. None if a client wrote the row without it."""
    original_expiration: str | None = None
    count: int = 1
    row: Table | None = None
    """The cached header row, once it has been built."""

    def incremented(self) -> Death:
        """Return a copy with `count` incremented. Other messages may share the original."""
        return replace(self, count=increment_int64(self.count), row=None)


def increment_int64(count: int) -> int:
    """Add 1, wrapping around at the signed 64-bit limit as RabbitMQ's death count does."""
    return (count + 1 + _INT64_SIGN_BIT) % (2 * _INT64_SIGN_BIT) - _INT64_SIGN_BIT


def build_message(exchange: str, routing_key: str, properties: Properties, body: bytes) -> Message:
    """Build a message, parsing its `expiration` property and its CC and BCC headers.

    BCC is removed from the headers. Raises `PreconditionFailed` if one of the three is invalid.
    """
    if not properties.inspect:
        return Message(exchange, routing_key, properties, body)
    ttl = None if properties.expiration is None else parse_expiration(properties.expiration)
    headers = {} if type(properties) is EncodedProperties else properties.headers or {}
    cc, bcc = parse_cc_bcc(headers)
    if "BCC" in headers:
        properties = properties.with_headers({n: v for n, v in headers.items() if n != "BCC"})
    if ttl is None and not cc and not bcc:
        return Message(exchange, routing_key, properties, body)
    return ExtendedMessage(exchange, routing_key, properties, body, ttl, (*cc, *bcc))


def refused_message(
    exchange: str, routing_key: str, properties: Properties, body: bytes
) -> Message:
    """Build a message for display from a publish that may be invalid. BCC is removed."""
    # An in-process publisher can pass any object, of any length.
    exchange, routing_key = (storable_text(str(each)) for each in (exchange, routing_key))
    try:
        return build_message(exchange, routing_key, properties, body)
    except PreconditionFailed, TypeError:
        headers = properties.headers or {}
        if "BCC" in headers:
            properties = properties.with_headers({n: v for n, v in headers.items() if n != "BCC"})
        return Message(exchange, routing_key, properties, body)


@lru_cache(64)
def parse_expiration(text: str) -> int:
    """Parse the `expiration` property into milliseconds (semantics.md 58).

    Raises `PreconditionFailed` unless it is a decimal integer between 0 and ten years.
    """
    match = _NUMBER.fullmatch(text)
    if match is None:
        raise PreconditionFailed(f"invalid expiration '{text}': no_integer")
    sign, digits, rest = match.groups()
    if rest:
        reason = f"{{leftover_string,{erlang_string(rest)}}}"
    elif sign == "-" and digits != "0":
        reason = f"{{value_negative,-{digits}}}"
    # Check the length first, because Python refuses to convert thousands of digits.
    elif len(digits) > len(str(MAX_EXPIRY)) or int(digits) > MAX_EXPIRY:
        reason = f"{{value_too_large,{digits}}}"
    else:
        return int(digits)
    raise PreconditionFailed(f"invalid expiration '{text}': {reason}")


def parse_cc_bcc(headers: Table | None) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the routing keys in the CC and BCC headers, skipping non-strings (semantics.md 51).

    Raises `PreconditionFailed` if either header is not an array, or the keys exceed a limit.
    """
    if not headers or ("CC" not in headers and "BCC" not in headers):
        return _NO_KEYS
    cc, bcc = _routing_keys(headers, "CC"), _routing_keys(headers, "BCC")
    if len(cc) + len(bcc) > MAX_EXTRA_KEYS:
        raise PreconditionFailed(
            f"invalid message: the CC and BCC headers have {len(cc) + len(bcc)} routing keys, "
            f"the limit is {MAX_EXTRA_KEYS}"
        )
    return cc, bcc


def _routing_keys(headers: Table, name: str) -> tuple[str, ...]:
    if name not in headers:
        return ()
    keys = headers[name]
    if not isinstance(keys, list | tuple):
        raise PreconditionFailed(
            f'invalid message: {{unacceptable_type_in_header,"{name}",{type_name(keys)}}}'
        )
    texts = tuple(key for key in keys if isinstance(key, str))
    longest = max(map(len, texts), default=0)
    if longest > MAX_EXTRA_KEY_LENGTH:
        raise PreconditionFailed(
            f"invalid message: a routing key in the {name} header has {longest} characters, "
            f"the limit is {MAX_EXTRA_KEY_LENGTH}"
        )
    return texts
