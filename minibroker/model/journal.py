"""The interfaces through which the model reports durable changes and waits for their commit.

`minibroker.storage` implements all of them. Queues and delayed exchanges report to the stores in
`queues.store` and `exchanges.store`.

The interfaces are plain base classes, and mypy checks that their abstract methods are implemented.
The metaclass of `ABC` or `Protocol` would add a Python call to `isinstance`, which every commit
uses on its stores.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .arguments import QueueDeclaration
    from .channel import Channel
    from .commits import Commit
    from .exchanges import Binding, Exchange
    from .message import Message
    from .parameters import ParameterKey
    from .queues import BaseQueue
    from .queues.store import AbstractQueueStore

COPY_RETRY_DELAY = 200
"""Milliseconds before the broker tries again to move a message for which the disk had no space."""


class AbstractCommitter:
    """The object that commits a journal's pending changes."""

    write_out: Callable[..., str | None]
    """Writes the pending changes to the operating system, and returns the reason if that fails."""

    @property
    @abstractmethod
    def failed(self) -> bool:
        """Whether the last commit failed."""

    @abstractmethod
    def notify_work(self) -> None:
        """Schedule a commit. Does not block."""

    @abstractmethod
    def wait(self) -> None:
        """Block until all changes so far are committed. Raises `InternalError` if that fails."""

    def claim_space(self, size: int) -> None:
        """Raise the disk alarm unless `size` more bytes fit. A waiting publisher repeats the call.

        Raises `PublisherRefused` if they can never fit. Does nothing by default.
        """

    def admit_copy(self, size: int) -> bool:
        """Return whether `size` bytes that replace a stored message fit into a full directory."""
        return True

    def admit_job_output(self, size: int, waiting: int | None) -> bool:
        """Return whether `size` bytes that a job publishes fit into a full directory.

        `waiting` is the length of the longest destination queue, or None if the message is delayed.
        """
        return True

    # -- Hints that a commit is urgent. They do nothing by default.

    def request_commit(self) -> None:
        """Start a commit now, on behalf of an event loop with pending confirms."""

    def commit_pending_confirms(self) -> None:
        """Commit in this thread, which is about to wait for a confirm."""

    def commit_to_unblock(self) -> None:
        """Commit in this thread, whose publish is blocked by an alarm."""


class ChannelJournal:
    """The part of a journal that a channel uses to defer confirms until the next commit."""

    committer: AbstractCommitter
    confirms: dict[Channel | Commit, int]
    """The publishes that await the next commit: the last sequence number for each channel."""
    bytes_left: int
    """The message bytes that may be added before publishers are blocked until the next commit."""
    large_size: int = 1 << 62
    """The size above which a message or transaction must first claim its disk space."""
    declarations: int = 0
    """The number of declarations, deletions and purges that have changed durable state."""
    written_declarations: int = 0
    """The number of `declarations` that are known to survive a kill."""

    @property
    @abstractmethod
    def has_work(self) -> bool:
        """Whether anything has changed since the last commit."""


class AbstractJournal(ChannelJournal):
    """The journal to which virtual hosts report changes to durable state.

    No method waits for the disk. Callers must hold the broker lock.
    """

    @abstractmethod
    def exchange_added(self, vhost: str, exchange: Exchange) -> None:
        """Record a new durable exchange, and set its `store` if it is a delayed exchange."""

    @abstractmethod
    def exchange_removed(self, vhost: str, exchange: Exchange) -> None:
        """Record that an exchange and all its bindings were deleted."""

    @abstractmethod
    def new_store(self, declaration: QueueDeclaration) -> AbstractQueueStore:
        """Create the store for a durable queue that is about to be created."""

    @abstractmethod
    def queue_added(self, queue: BaseQueue) -> None:
        """Record a new durable queue."""

    @abstractmethod
    def queue_removed(self, queue: BaseQueue) -> None:
        """Record that a queue was deleted, along with its entries and bindings."""

    @abstractmethod
    def bound(self, vhost: str, binding: Binding) -> None:
        """Record a new binding between a durable source and a durable destination."""

    @abstractmethod
    def unbound(self, vhost: str, binding: Binding) -> None:
        """Record that a binding was removed."""

    @abstractmethod
    def parameter_set(self, vhost: str, component: str, name: str, value: object) -> None:
        """Record a runtime parameter's new value, or its removal if `value` is `None`."""

    @abstractmethod
    def counter_set(self, key: ParameterKey, value: int) -> None:
        """Record a parameter that changes often. A commit has only its latest value."""


def has_space_to_copy(journal: ChannelJournal | None, message: Message) -> bool:
    """Return whether a message may be dead-lettered or released now, which writes it again."""
    if journal is None or message.position <= 0:
        return True
    return journal.committer.admit_copy(len(message.body) + len(message.properties.encoded or b""))
