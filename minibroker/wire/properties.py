"""The basic properties of a message, decoded.

Source: AMQP 0-9-1 section 1.8.1 (properties of class basic).
"""

from __future__ import annotations

from datetime import datetime

from .fields import FarTimestamp, Table, is_plain

FIELDS = (
    "content_type",
    "content_encoding",
    "headers",
    "delivery_mode",
    "priority",
    "correlation_id",
    "reply_to",
    "expiration",
    "message_id",
    "timestamp",
    "type",
    "user_id",
    "app_id",
)
PERSISTENT = 2
MAX_TEXT = 255
"""Bytes of UTF-8 in a short string (AMQP 0-9-1 section 4.2.5.3)."""
MAX_OCTET = 255
USUAL_MODES = frozenset({None, 1, PERSISTENT})
STREAM_OFFSET = "x-stream-offset"
"""A consumer's argument for where it begins in a stream, and the header that says where it is."""
PSEUDO_QUEUE = "amq.rabbitmq.reply-to"
"""In `reply_to` it asks for the address of the publisher's channel (RabbitMQ's direct reply-to)."""


class Properties:
    """The basic properties of a message; `None` means that a property is absent.

    Unchanging once a message carries it: a broker shares one instance between queues and
    consumers, and a publisher may share one between messages. Headers alone may be changed by who
    publishes: each message has those of the moment.

    `expiration` is a decimal string of milliseconds, `delivery_mode` 1 (transient) or 2
    (persistent), `timestamp` an aware datetime in whole seconds, or a `FarTimestamp`, `headers` a
    field table.
    """

    __slots__ = (*FIELDS, "checked", "encoded", "inspect", "packed", "reused")

    encoded: bytes | None
    """The properties as AMQP carries them, once somebody needed that."""
    packed: bytes | None
    """The same for the native protocol."""
    checked: bool
    """Whether AMQP can carry them, and no program can have changed the headers since."""
    reused: bool
    """Whether a connection keeps them for many messages: each gets a copy if there are headers."""
    inspect: bool
    """Whether a rule of the broker depends on one of them. Most messages have none of those, and
    publishing looks at nothing else here."""
    sections: bytes = b""
    """What came over AMQP 1.0 and has no place here: see `wire.amqp1.sections`."""

    def __init__(  # noqa: PLR0913 -- one parameter per property of AMQP's class basic
        self,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: Table | None = None,
        delivery_mode: int | None = None,
        priority: int | None = None,
        correlation_id: str | None = None,
        reply_to: str | None = None,
        expiration: str | None = None,
        message_id: str | None = None,
        timestamp: datetime | FarTimestamp | None = None,
        type: str | None = None,  # noqa: A002 -- the name of the property in AMQP
        user_id: str | None = None,
        app_id: str | None = None,
    ) -> None:
        self.content_type = content_type
        self.content_encoding = content_encoding
        self.headers = headers
        self.delivery_mode = delivery_mode
        self.priority = priority
        self.correlation_id = correlation_id
        self.reply_to = reply_to
        self.expiration = expiration
        self.message_id = message_id
        self.timestamp = timestamp
        self.type = type
        self.user_id = user_id
        self.app_id = app_id
        self.encoded = None
        self.packed = None
        self.checked = self.reused = False
        self.inspect = (
            expiration is not None
            or user_id is not None
            or reply_to == PSEUDO_QUEUE
            or delivery_mode not in USUAL_MODES
            or (
                headers is not None
                and (headers.__class__ is not dict or "CC" in headers or "BCC" in headers)
            )
        )

    @property
    def persistent(self) -> bool:
        """Whether `delivery_mode` asks for the message to outlive the broker."""
        return self.delivery_mode == PERSISTENT

    def is_plain(self) -> bool:
        """Whether AMQP can carry them for sure, and the headers have no table or array.

        Nearly every message passes it, in half of the time that encoding takes.
        """
        for text in (
            self.content_type,
            self.content_encoding,
            self.correlation_id,
            self.reply_to,
            self.expiration,
            self.message_id,
            self.type,
            self.user_id,
            self.app_id,
        ):
            if text is not None and (
                type(text) is not str or len(text) > MAX_TEXT or not text.isascii()
            ):
                return False
        for octet in (self.delivery_mode, self.priority):
            if octet is not None and (type(octet) is not int or not 0 <= octet <= MAX_OCTET):
                return False
        headers = self.headers
        return self.timestamp is None and (
            not headers or (isinstance(headers, dict) and is_plain(headers))
        )

    def with_headers(self, headers: Table | None) -> Properties:
        """The same with other headers."""
        return Properties(
            self.content_type,
            self.content_encoding,
            headers,
            self.delivery_mode,
            self.priority,
            self.correlation_id,
            self.reply_to,
            self.expiration,
            self.message_id,
            self.timestamp,
            self.type,
            self.user_id,
            self.app_id,
        )

    def replace(self, **changes: object) -> Properties:
        """A copy with some properties changed."""
        values: dict[str, object] = {name: getattr(self, name) for name in FIELDS}
        values.update(changes)
        return Properties(**values)  # type: ignore[arg-type]  # the names are FIELDS

    def as_dict(self) -> dict[str, object]:
        """The properties that are present, by name."""
        present: dict[str, object] = {}
        for name in FIELDS:
            value = getattr(self, name)
            if value is not None:
                present[name] = value
        return present

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Properties) and self.as_dict() == other.as_dict()

    __hash__ = None  # type: ignore[assignment]  # compared by value, and headers are a dict

    def __repr__(self) -> str:
        inside = ", ".join(f"{name}={value!r}" for name, value in self.as_dict().items())
        return f"Properties({inside})"


PLAIN = Properties()
"""No property at all: what a publish without properties carries."""
PLAIN.checked = True
