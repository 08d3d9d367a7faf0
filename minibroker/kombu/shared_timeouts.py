"""How long an operation waits for a data directory's broker that is stalled or blocked."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from math import inf
from types import FrameType

from ..common.real_time import monotonic
from .conversions import exceptions, kombu_exceptions

CHECK_INTERVAL = 0.1
"""Seconds between checks of the time limit during a wait."""
BLOCKED_TIMEOUT = 20.0
"""The default of the `blocked_timeout` option. Gunicorn ends a request after 30 seconds."""
CLOSE_TIMEOUT = 2.0
"""Seconds to wait for the reply to a close or a cancel, which takes effect even without one."""
_LIBRARIES = frozenset({"amqp", "celery", "kombu", "minibroker"})
SIMPLE_GET = "SimpleBase.get"
_ENDLESS_RETRY = "RPCBackend.on_task_call"
"""Declares the reply queue for `delay()`, and retries after a `TimeoutError` without any limit."""
_PUBLISHES = frozenset({"SharedChannel._publish_and_wait", "Producer.publish", "Celery.send_task"})


class BrokerUnavailable(
    kombu_exceptions.OperationalError,  # type: ignore[misc]  # Kombu has no type hints
    exceptions.IrrecoverableConnectionError,  # type: ignore[misc]  # nor has py-amqp
):
    """The broker is out of memory or disk space, or is stalled.

    Callers of `delay()` catch it as an `OperationalError`, and a worker reconnects as after any
    connection error. It is irrecoverable so that `retry=True` does not repeat the call forever.
    """


@dataclass(slots=True)
class BrokerState:
    """The state of one connection that determines its time limits."""

    blocked_timeout: float | None
    blocked_reason: str | None = None
    is_stalled: bool = False
    """Whether a wait has timed out, and nothing has been received since."""


class Wait:
    """The time limit of one wait for a reply or for room in the socket.

    The first of these applies: `timeout`, the timeout of the enclosing Kombu call, the blocked
    timeout while the connection is blocked, and `default`.
    """

    __slots__ = ("_default", "_expired", "_start", "_state", "_timeout")

    def __init__(self, state: BrokerState, timeout: float | None, default: float | None) -> None:
        self._state = state
        self._timeout = timeout
        self._default = default
        self._start = monotonic()
        self._expired = False

    def next_interval(self) -> float:
        """Return the seconds that the next read may block.

        Raises:
            TimeoutError: The broker did not answer in time.
            BrokerUnavailable: The broker has blocked the connection for `blocked_timeout` seconds.
        """
        state, elapsed = self._state, monotonic() - self._start
        if self._timeout is None:
            if elapsed < CHECK_INTERVAL:
                return CHECK_INTERVAL
            self._timeout = _timeout_of_caller()
        limit = self._timeout
        if limit is None:
            limit = self._default if state.blocked_reason is None else _blocked_timeout(state)
        left = inf if limit is None else limit - elapsed
        if left > 0:
            return min(left, CHECK_INTERVAL)
        if not self._expired:  # read once more, in case this process was the one that stalled
            self._expired = True
            return 0
        state.is_stalled = True
        text = f"timed out: the broker did not answer within {limit:g} seconds"
        if state.blocked_reason is not None:
            text = (
                f"the broker has blocked publishing for {limit:g} seconds "
                f"({state.blocked_reason}): consume or purge messages, or raise the broker's limit"
            )
            if self._timeout is None:
                raise BrokerUnavailable(text)
        raise BrokerUnavailable(text) if is_called_by(_ENDLESS_RETRY) else TimeoutError(text)


def _blocked_timeout(state: BrokerState) -> float | None:
    """Return no limit inside a Celery task: Celery discards a task whose retry cannot be sent."""
    celery = sys.modules.get("celery._state")
    return None if celery and celery.get_current_worker_task() else state.blocked_timeout


def is_called_by(method: str) -> bool:
    """Return whether the current operation is part of a Kombu or Celery method."""
    return any(frame.f_code.co_qualname == method for frame in _library_frames())


def _timeout_of_caller() -> float | None:
    """Return the timeout of the publish or `SimpleQueue.get` that the current operation is part of.

    Kombu does not pass it to the declarations and the `basic.consume` that these calls begin with,
    so the stack is the only source. It is read only once the broker's reply is overdue.
    """
    for frame in _library_frames():
        name = frame.f_code.co_qualname
        if name == SIMPLE_GET and frame.f_locals.get("timeout") is not None:
            # `get` starts its own timeout after the consumer, and `get(False)` ignores it.
            return CHECK_INTERVAL if frame.f_locals.get("block") else None
        if name in _PUBLISHES:
            arguments = frame.f_locals.get("options", frame.f_locals)
            timeout: float | None = arguments.get("timeout") or arguments.get("confirm_timeout")
            if timeout is not None:
                return timeout
    return None


def _library_frames() -> list[FrameType]:
    """Return the frames between this function and the application's call, innermost first."""
    frames = []
    frame = sys._getframe().f_back
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] in _LIBRARIES:
        frames.append(frame)
        frame = frame.f_back
    return frames
