"""Applies the `timeout` of a blocking call to the requests that the call makes internally."""

from __future__ import annotations

from contextvars import ContextVar

from minibroker.common.real_time import monotonic

REPLY_GRACE = 1.0
"""Seconds that a broker always has for a reply, so that a short timeout allows a round trip."""
current_deadline: ContextVar[float | None] = ContextVar("reply_deadline", default=None)
"""The monotonic time at which the innermost `ReplyDeadline` expires."""


class ReplyTimeout(TimeoutError):
    """A `ReplyDeadline` expired. The broker still executes the request when it resumes."""


class ReadInterrupted(RuntimeError):
    """A signal handler cannot wait for a reply, because it has interrupted a read of the socket."""


class ReplyDeadline:
    """A context in which a blocking socket connection waits at most `timeout` seconds for replies.

    After that, a request raises `ReplyTimeout` if its caller needs the reply, and otherwise
    returns as with AMQP's `nowait`. `None` removes the limit, as is required around callbacks.
    """

    __slots__ = ("_end", "_token")

    def __init__(self, timeout: float | None) -> None:
        self._end = None if timeout is None else monotonic() + timeout

    def __enter__(self) -> None:
        self._token = current_deadline.set(self._end)

    def __exit__(self, *_: object) -> None:
        current_deadline.reset(self._token)


def time_until(end: float | None) -> float | None:
    """Return the seconds that are left until a monotonic time, or `None` for `None`."""
    return None if end is None else max(0.0, end - monotonic())
