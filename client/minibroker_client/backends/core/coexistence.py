"""The interface through which a connection shares its backend with Kombu programs."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from enum import Enum, auto

from minibroker.model.message import Message

from .queue import BackendQueue


class Removal(Enum):
    """The part of an unused queue that can be deleted safely."""

    ALL = auto()
    DECLARATION = auto()
    NOTHING = auto()


class Coexistence:
    """Does nothing, for a backend without Kombu programs. `backends.kombu` implements it.

    A *foreign* queue has no topology entry: it is a Kombu program's, or was provisioned elsewhere.
    """

    is_active = False
    """Whether there can be foreign queues."""
    uses_envelope = False
    """Whether the driver stores its messages where Kombu does."""
    has_implicit_queues = False
    """Whether Kombu stores nothing for an empty queue, so that any name may have a consumer."""

    # -- Publishing

    def prepare_publish(self, message: Message, mandatory: bool) -> list[str] | None:
        """Make the backend calls for a publish, and return the names of its foreign queues.

        Returns `None` if neither this client nor Kombu has declared the exchange.
        """
        return None

    def publishing(self, exchange: str, names: list[str]) -> AbstractContextManager[None]:
        """Route a publish to the result of `prepare_publish`, without calling the backend."""
        return nullcontext()

    # -- Consuming

    def poll(self, *, at_once: bool = False) -> None:
        """Check for Kombu's messages for this connection's consumers, if that is due."""

    def check_backlog(self, queue: BackendQueue) -> None:
        """Warn if Kombu has messages under a queue's name that this client cannot read."""

    # -- Declarations

    def has_queue(self, name: str) -> bool:
        """Return whether a foreign queue exists. Requires the lock."""
        return False

    def with_queue[T](self, name: object, operation: Callable[[], T]) -> T:
        """Run an operation on a queue, which may be a foreign one. Acquires the lock."""
        return operation()

    def unbind(self, exchange: str, key: str, queue: str) -> None:
        """Remove a binding that a Kombu program has made. Acquires the lock."""

    def on_queue_added(self, queue: BackendQueue) -> None:
        """Prepare a queue that has entered the cached topology."""

    def pop(self, name: str) -> BackendQueue | None:
        """Forget a queue that has been deleted, and return its foreign object if it had one."""
        return None

    def removal(self, queue: BackendQueue) -> Removal:
        """Return how much of an unused queue can be deleted without affecting Kombu's consumers."""
        return Removal.ALL

    def removing(self, removal: Removal) -> AbstractContextManager[None]:
        """Keep the bindings that are removed meanwhile in Kombu's table, if their queue stays."""
        return nullcontext()
