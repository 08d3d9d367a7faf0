"""What a connection knows about its broker, whether or not it runs in an event loop."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

if TYPE_CHECKING:
    from minibroker.jobs.requests import JobRequest


class BrokerFacts(Protocol):
    """The state and the features of the broker or backend behind a connection."""

    is_backend: ClassVar[bool] = False
    """Whether the connection leads to a backend such as Redis, and not to a broker."""

    @property
    def closed(self) -> bool:
        """Whether either side has closed the connection."""
        ...

    @property
    def server_properties(self) -> Mapping[str, Any]:
        """The properties that the broker announces, such as `version`. A backend has none."""
        return {}

    @property
    def heartbeat(self) -> float:
        """The negotiated heartbeat interval in seconds, or 0 without heartbeats."""
        return 0

    @property
    def is_in_memory(self) -> bool:
        """Whether the broker runs in this process, and has no data directory."""
        return False

    @property
    def job_runner(self) -> Callable[[JobRequest, bool], Any] | None:
        """An in-process broker's function for job requests. Its flag allows it to block."""
        return None

    @property
    def has_implicit_queues(self) -> bool:
        """Whether a Kombu program may consume from a queue of which the backend has no record."""
        return False

    @property
    def blocked(self) -> str | None:
        """The reason why the broker is blocking publishers, or `None` if it is not."""
        return None

    @property
    def reason(self) -> Exception | None:
        """The error that ended the connection, if the transport reports it."""
        return None

    @property
    def is_locked_by_caller(self) -> bool:
        """Whether the calling thread holds an in-process broker's lock. Any thread may read it."""
        return False

    def write_out(self) -> None:
        """Write an in-process broker's changes to its data directory, if it has one."""
        return
