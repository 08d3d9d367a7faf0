"""Tracks whether the current thread or task is handling a job from a data directory.

A full data directory admits the messages that a job publishes, because blocking them would stop the
consumers that free the disk. The code that hands a job to the application records it here, and each
transport passes a message's role on to the broker. See "Full disks" in docs/design/storage.md.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Protocol, Self
from weakref import ref

PRODUCER, JOB, COPY = 0, 1, 2
"""The roles of a published message: unrelated to a job, a job's output, or a job's replacement."""


@dataclass(slots=True, eq=False)
class Handling:
    """One job, from the start to the end of a `with` block. Tasks created in it inherit the job."""

    directory_id: str
    """The data directory that the job came from, or an empty string for any other source."""
    role: int = JOB
    published_bytes: int = 0
    routing_keys: set[str] = field(default_factory=set)
    """With `published_bytes`, the job's output. It is complete only if the directory is full."""
    _outer: Handling | None = None

    def __enter__(self) -> Self:
        self._outer = current_job.get()
        current_job.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        self.directory_id = ""
        current_job.set(self._outer)


class HeldMessage(Protocol):
    """A received message, which is a job until the application settles it."""

    def _is_job_of(self, directory_id: str) -> bool: ...


current_job: ContextVar[Handling | None] = ContextVar("current_job", default=None)
_held_message: ContextVar[Callable[[], HeldMessage | None] | None] = ContextVar(
    "held_message", default=None
)


def hand_out(message: HeldMessage) -> None:
    """Record that the current thread or task has received a message, without keeping it alive."""
    _held_message.set(ref(message))


def role_in(directory_id: str, routing_key: str = "", size: int = 0) -> int:
    """Return the role of a message that the caller publishes to a data directory.

    A body of `size` bytes is added to the output of the current job.
    """
    job = current_job.get()
    if job is not None and job.directory_id == directory_id:
        if size:
            job.published_bytes += size
            job.routing_keys.add(routing_key)
        return job.role
    held = _held_message.get()
    if held is None or (message := held()) is None:
        return PRODUCER
    return JOB if message._is_job_of(directory_id) else PRODUCER
