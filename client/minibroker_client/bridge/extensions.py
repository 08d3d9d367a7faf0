"""The operations beyond the transport interface that a bridge uses if a transport provides them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar, cast, runtime_checkable

from ..exceptions import AccessRefused
from ..transport.base import Address, Transport
from ..transport.renamed import Proxy

T = TypeVar("T")


class MessageForbidden(AccessRefused):
    """The target denied the permission for one message. It may accept other messages."""


class BridgeOnlyTransport(Transport, Protocol):
    """A transport that only a link can use, such as MQTT."""

    def check(self, address: Address) -> None:
        """Validate the address and its options without connecting. Raises `ValueError`."""


@runtime_checkable
class Abortable(Protocol):
    """A connection whose blocking calls another thread can interrupt."""

    def abort(self) -> None:
        """Abort the connection, so that calls blocked on it raise an error. Thread-safe."""


@runtime_checkable
class SendBudget(Protocol):
    """A connection to an in-process broker, which can limit the bytes that it delivers."""

    def refill_send_budget(self, room: int) -> None:
        """Allow `room` more bytes of deliveries."""


@runtime_checkable
class BridgeSource(Protocol):
    """A connection to an in-process broker, which has no client properties to identify a bridge."""

    def mark_bridge_source(self) -> None:
        """Let `drop_oldest` drop the deliveries that this connection has not acked."""


@runtime_checkable
class WakeCallbacks(Protocol):
    """A connection to an in-process broker, which reports its input through a callback."""

    def add_wake_callback(self, wake: Callable[[], None]) -> None:
        """Register `wake` to be called when an event may have arrived."""


@runtime_checkable
class Selectable(Protocol):
    """A connection whose input arrives on one socket."""

    def idle_wait(self) -> tuple[int, float]:
        """Return the descriptor to wait on, and the seconds until `drain` is due without input."""
        ...


def extension_of(target: object, protocol: Callable[[], T]) -> T | None:
    """Return a connection or channel as one of the protocols above, or `None` if it is not one."""
    kind = cast("type[T]", protocol)  # mypy does not accept a protocol as a `type[T]` argument
    if isinstance(target, Proxy):
        # A third-party object is wrapped, and since Python 3.12 `isinstance` ignores `__getattr__`.
        methods = [name for name in vars(kind) if not name.startswith("_")]
        return cast("T", target) if all(hasattr(target, name) for name in methods) else None
    return target if isinstance(target, kind) else None
