"""The records that a worker and its child process exchange, as pickles.

The worker sends one `Setup`, and then one `Call` at a time. The child answers each of them with a
`Success` or a `Failure`, which a `Settlement` may precede.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Collection
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, Self

from minibroker.wire.properties import FIELDS

from ...aio.async_message import IncomingMessage
from ...exceptions import DoNotRetry, SerializationError
from ..models import Model


@dataclass(slots=True)
class Setup:
    """The application's code, which a child imports by unpickling this record."""

    functions: dict[str, Callable[[Any], Any]]
    """The handlers, by queue."""
    models: list[Model | None]
    """The body types. A type that cannot be imported must fail the start, and not each message."""
    initializer: Callable[[], object] | None


@dataclass(slots=True)
class Call:
    """One call of a handler."""

    queue: str
    argument: Any
    needs_result: bool
    trace_context: dict[str, str]


@dataclass(slots=True)
class MessageCopy:
    """The argument of a handler with `pass_message`, without the message's channel."""

    delivery: Any
    delivery_info: dict[str, Any]
    accept: Collection[str] | None
    payload: Any
    """The validated body, or `None` if the handler has no body type."""

    @classmethod
    def of(cls, message: IncomingMessage) -> Self:
        """Copy the data of a message from any transport."""
        sent = message._delivery.message
        published = SimpleNamespace(
            exchange=message.exchange,
            routing_key=message.routing_key,
            properties=SimpleNamespace(**{name: getattr(sent.properties, name) for name in FIELDS}),
            body=bytes(sent.body),
        )
        delivery = SimpleNamespace(
            tag=message.delivery_tag, redelivered=message.redelivered, message=published,
            consumer=None,
        )  # fmt: skip
        return cls(delivery, message.delivery_info, message.accept, vars(message).get("payload"))

    def restore(self, channel: Any) -> IncomingMessage:
        """Build a message that is settled through `channel`."""
        message = IncomingMessage(self.delivery, channel, self.accept)
        message.delivery_info = self.delivery_info
        if self.payload is not None:
            message.payload = self.payload
        return message


@dataclass(slots=True)
class Settlement:
    """A handler's call of `message.ack(multiple)` or `message.reject(requeue)`."""

    method: str
    argument: bool


@dataclass(slots=True)
class Success:
    """A handler's return value."""

    value: Any


@dataclass(slots=True)
class Failure:
    """The description of an exception. Many exceptions fail or change when they are unpickled."""

    module: str
    name: str
    text: str
    trace: str
    is_permanent: bool

    @classmethod
    def of(cls, error: BaseException) -> Self:
        """Describe an exception."""
        details, kind = traceback.TracebackException.from_exception(error), type(error)
        return cls(
            kind.__module__, kind.__name__, str(details), "".join(details.format()).rstrip(),
            isinstance(error, DoNotRetry | SerializationError),
        )  # fmt: skip

    def to_exception(self) -> Exception:
        """Build an exception with the original's class name, text, traceback and retry rule."""
        base = DoNotRetry if self.is_permanent else Exception
        kind: Any = type(self.name, (base,), {"__module__": self.module})
        error: Exception = kind(self.text)
        error.add_note(f"\nIn the child process:\n{self.trace}")
        return error
