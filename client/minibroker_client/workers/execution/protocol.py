"""The records that a worker and its child process exchange, as pickles.

The worker sends one `Setup`, and then one `Call` at a time. The child answers each of them with a
`Success` or a `Failure`, which a `Settlement`, `Report` or `Stop` may precede. During a call, the
worker may send `CANCELLED`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, Self

from minibroker.wire.properties import FIELDS

from ...aio.async_message import IncomingMessage
from ..handlers.failures import ErrorRules
from ..messages.models import Model

CANCELLED = b""


@dataclass(slots=True)
class Setup:
    """The application's code, which a child imports by unpickling this record."""

    functions: dict[str, tuple[Callable[[Any], Any], ErrorRules]]
    """The handlers and their error rules, by queue."""
    models: list[Model | None]
    """The body types. A type that cannot be imported must fail the start, and not each message."""
    initializer: Callable[[], object] | None
    memory_broker: str | None
    """The name in the worker's `memory://` URL, which a child cannot reach."""


@dataclass(slots=True)
class Call:
    """One call of a handler."""

    queue: str
    argument: Any
    needs_result: bool
    has_progress: bool
    trace_context: dict[str, str]
    directory_id: str
    """The data directory that the job came from, or an empty string."""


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
        original = message._delivery
        sent = original.message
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

    def restore(self, channel: object) -> IncomingMessage:
        """Build a message that is settled through `channel`."""
        message = IncomingMessage(self.delivery, channel, self.accept)  # type: ignore[arg-type]  # has ack and reject
        message.delivery_info = self.delivery_info
        if self.payload is not None:
            message.payload = self.payload
        return message


@dataclass(slots=True)
class Output:
    """The messages that a handler has published to the data directory of its job."""

    size: int
    routing_keys: set[str]


@dataclass(slots=True)
class Report:
    """A handler's call of `progress`."""

    text: str


@dataclass(slots=True)
class Stop:
    """A handler's call of `worker.stop`."""

    timeout: float | None


@dataclass(slots=True)
class Settlement:
    """A handler's call of `message.ack`, `message.nack` or `message.reject`."""

    method: str
    arguments: tuple[bool, ...]
