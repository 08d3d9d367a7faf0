"""What was published, and what the broker reads out of its properties.

A message is shared by all its queues and consumers and never changes; its place in one queue is
an `Entry`. Source: RabbitMQ's `rabbit_basic` (`parse_expiration`, `header_routes`).
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from ..errors import PreconditionFailed
from ..wire.fields import Table, in_order, type_name
from ..wire.properties import PERSISTENT, Properties
from .arguments import MAX_EXPIRY
from .arguments.texts import erlang_string

_HALF = 1 << 63
_NUMBER = re.compile(r"([+-]?)0*([0-9]+)(.*)", re.DOTALL)
_NO_KEYS: tuple[tuple[str, ...], tuple[str, ...]] = ((), ())


class Message:
    """Exchange, routing key, properties and body, as published.

    The class attributes are what nearly every message has; a `MarkedMessage` is one for which the
    broker wrote something else there (72 bytes and 100 ns that the others do not pay).
    """

    __slots__ = ("body", "exchange", "position", "properties", "routing_key", "share")

    share: int
    """Bytes that each of its places takes in the log; set once it has a position."""

    ttl: int | None = None
    """Milliseconds from the parsed `expiration`, None without one."""
    deaths: tuple[Death, ...] = ()
    """Why and where it was dead-lettered, latest first."""
    spilled: bool = False
    """Whether it is in the log only to be out of memory: it does not outlive the process."""
    copies: tuple[str, ...] = ()
    """Further routing keys: those of its CC header, which stay with it, and of BCC."""

    def __init__(
        self, exchange: str, routing_key: str, properties: Properties, body: bytes
    ) -> None:
        self.exchange = exchange
        self.routing_key = routing_key
        self.properties = properties
        self.body = body
        self.position = 0
        """Where it is in the log; 0: it is not kept there, below 0: it will be written."""

    @property
    def persistent(self) -> bool:
        """Whether it was published to outlive the broker (`delivery_mode` 2)."""
        return self.properties.delivery_mode == PERSISTENT

    @property
    def headers(self) -> Table:
        """The headers table, empty when there is none. Not to be changed."""
        return self.properties.headers or {}

    def with_headers(self, added: Table) -> Message:
        """A copy of the message with more headers, in the order of their names, for one delivery.

        RabbitMQ's `rabbit_misc:set_table_value` sorts the whole table.
        """
        properties = self.properties.replace(headers=in_order({**self.headers, **added}))
        return Message(self.exchange, self.routing_key, properties, self.body)

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__} exchange={self.exchange!r} "
            f"routing_key={self.routing_key!r} {len(self.body)} bytes>"
        )


class MarkedMessage(Message):
    """A message with a time to live, further routing keys, or a history of deaths."""

    __slots__ = ("copies", "deaths", "ttl")

    def __init__(  # noqa: PLR0913 -- a message and the three marks
        self,
        exchange: str,
        routing_key: str,
        properties: Properties,
        body: bytes,
        ttl: int | None = None,
        copies: tuple[str, ...] = (),
        deaths: tuple[Death, ...] = (),
    ) -> None:
        super().__init__(exchange, routing_key, properties, body)
        self.ttl = ttl
        self.copies = copies
        self.deaths = deaths


class SpilledMessage(Message):
    """A transient message that is in the log, to be out of memory."""

    __slots__ = ()

    spilled: bool = True


class SpilledMarkedMessage(MarkedMessage):
    """A transient message with marks that is in the log, to be out of memory."""

    __slots__ = ()

    spilled: bool = True


def spilled(message: Message) -> SpilledMessage | SpilledMarkedMessage:
    """A copy that the log keeps only while this process lives."""
    same = message.exchange, message.routing_key, message.properties, message.body
    if isinstance(message, MarkedMessage):
        return SpilledMarkedMessage(*same, message.ttl, message.copies, message.deaths)
    return SpilledMessage(*same)


def copied(message: Message, properties: Properties | None = None) -> Message:
    """A copy with the same marks, and other properties if they are given.

    The log may keep it in another place than the original.
    """
    same = message.exchange, message.routing_key, properties or message.properties, message.body
    if isinstance(message, MarkedMessage):
        return MarkedMessage(*same, message.ttl, message.copies, message.deaths)
    return Message(*same)


@dataclass(slots=True, eq=False)
class Death:
    """One row of `x-death`: how often a message was dead-lettered by one queue for one reason.

    All but `count` describe the first such death (RabbitMQ's `mc:record_death`).
    """

    queue: str
    reason: str
    exchange: str
    routing_keys: tuple[str, ...]
    time: int | None
    """Milliseconds since the epoch, of a whole second; None where a client wrote the row and left
    it out."""
    original_expiration: str | None = None
    count: int = 1
    row: Table | None = None
    """What the header shows of it, once it did."""

    def again(self) -> Death:
        """A copy with the count one higher: other messages may share the original."""
        return replace(self, count=counted_up(self.count), row=None)


def counted_up(count: int) -> int:
    """One more. Behind the end of 64 bits it begins anew, as RabbitMQ's count of deaths does."""
    return (count + 1 + _HALF) % (2 * _HALF) - _HALF


def inspected(exchange: str, routing_key: str, properties: Properties, body: bytes) -> Message:
    """A new message, marked with what the broker reads out of its properties: expiration, CC, BCC.

    Raises PreconditionFailed where one of them is invalid.
    """
    if not properties.inspect:
        return Message(exchange, routing_key, properties, body)
    ttl = None if properties.expiration is None else parse_expiration(properties.expiration)
    headers = properties.headers or {}
    cc, bcc = sender_selected(headers)
    if "BCC" in headers:
        properties = properties.with_headers({n: v for n, v in headers.items() if n != "BCC"})
    if ttl is None and not cc and not bcc:
        return Message(exchange, routing_key, properties, body)
    return MarkedMessage(exchange, routing_key, properties, body, ttl, (*cc, *bcc))


def parse_expiration(text: str) -> int:
    """Milliseconds from the property `expiration`, 0 up to ten years (58).

    Raises PreconditionFailed for anything but a decimal number in that range.
    """
    match = _NUMBER.fullmatch(text)
    if match is None:
        raise PreconditionFailed(f"invalid expiration '{text}': no_integer")
    sign, digits, rest = match.groups()
    if rest:
        reason = f"{{leftover_string,{erlang_string(rest)}}}"
    elif sign == "-" and digits != "0":
        reason = f"{{value_negative,-{digits}}}"
    # Compared as text first: Python refuses to convert thousands of digits.
    elif len(digits) > len(str(MAX_EXPIRY)) or int(digits) > MAX_EXPIRY:
        reason = f"{{value_too_large,{digits}}}"
    else:
        return int(digits)
    raise PreconditionFailed(f"invalid expiration '{text}': {reason}")


def sender_selected(headers: Table | None) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The further routing keys in the headers CC and BCC (51); what is no string is skipped.

    Raises PreconditionFailed where one of them is not an array.
    """
    if not headers or ("CC" not in headers and "BCC" not in headers):
        return _NO_KEYS
    return _routing_keys(headers, "CC"), _routing_keys(headers, "BCC")


def _routing_keys(headers: Table, name: str) -> tuple[str, ...]:
    if name not in headers:
        return ()
    keys = headers[name]
    if not isinstance(keys, list | tuple):
        raise PreconditionFailed(
            f'invalid message: {{unacceptable_type_in_header,"{name}",{type_name(keys)}}}'
        )
    return tuple(key for key in keys if isinstance(key, str))
