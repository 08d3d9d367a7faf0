"""The interface through which a job client's operations reach its broker."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Protocol

from ...exceptions import ConnectionLost
from ...local.shared_brokers import UNREACHABLE_FROM_CHILD
from ...settings.parameters import Parameters
from ...transport.third_party import traits_of
from ..common import is_child_process
from ..dialects import Dialect
from ..dialects.channels import Channels
from ..handlers.failures import typical_of_stop


class RequestSession(Protocol):
    """One connection, on which an operation makes an attempt."""

    @property
    def pool(self) -> Channels:
        """The connection's channels."""
        ...

    @property
    def dialect(self) -> Dialect:
        """The operations that depend on the kind of broker."""
        ...

    @property
    def accept(self) -> set[str] | None:
        """The content types that messages may decode."""


type Attempt[T] = Callable[[RequestSession], Coroutine[Any, Any, T]]


class Requests(ABC):
    """The operations on one connection, which are repeated after connection errors."""

    schemes: Sequence[str]
    """The schemes of all failover URLs."""

    @abstractmethod
    def current_url(self) -> Parameters:
        """Return the URL of the latest session, or the first URL if there is none."""

    @abstractmethod
    async def perform[T](
        self, attempt: Attempt[T], seconds: float | None, failure: str, needs_id_lock: bool = False
    ) -> T:
        """Run an operation for at most `seconds`. `failure` begins the text of the timeout."""


def check_reachable(url: Parameters) -> None:
    """Raise `RuntimeError` in a worker's child process, if the broker is in its parent's memory."""
    if url.transport == "memory" and is_child_process() and not traits_of(url.broker).is_on_disk:
        from ..stopping.signals import running_workers  # noqa: PLC0415 -- loads asyncio

        if not running_workers():
            raise RuntimeError(UNREACHABLE_FROM_CHILD)


def timeout_error(failure: str, seconds: float, reason: str, blocked: str | None) -> TimeoutError:
    """Build the error for an operation whose time is over."""
    reason = reason if blocked is None else f"{reason}: {blocked}"
    return TimeoutError(f"{failure} within {seconds:g} seconds: {reason}")


def closed_error() -> ConnectionLost:
    """Build the error for an operation that the closing of its client has interrupted."""
    return typical_of_stop(ConnectionLost("the client was closed during the call"))
