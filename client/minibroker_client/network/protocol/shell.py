"""Pending replies, and the interface that the owner of a protocol's socket implements."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Protocol

from ...exceptions import NotPublished

PROGRESS_CHECKS = 4
"""How often a shell checks a full socket for progress within one timeout.

The operating system reports a socket as writable only when a large part of its buffer is free,
which can take longer than the timeout on a slow link.
"""


class SendTimeout(TimeoutError):
    """The socket stalled before all of a message was written. The rest is sent when it resumes."""

    def __init__(self, text: str, number: int = 0) -> None:
        super().__init__(text)
        self.number = number
        """The publish sequence number, or 0 outside confirm mode."""


def because_blocked(reason: str | None) -> str:
    """Return the end of a timeout's message, given the reason why publishers are blocked."""
    return "" if reason is None else f"; the broker is blocking publishers: {reason}"


def stall_error(timeout: float, number: int | None, blocked: str | None) -> TimeoutError:
    """Build the error for a stalled publish. `number` is `None` if the message was not queued."""
    text = f"basic.publish: the broker accepted no data for {timeout:g} seconds"
    cause = because_blocked(blocked)
    if number is None:
        return NotPublished(f"{text}; the message was not published{cause}")
    return SendTimeout(f"{text}; the message may still be delivered{cause}", number)


class PendingAnswer:
    """A minimal future for one broker reply. `done` is set once it has a value or an error."""

    __slots__ = "abandoned", "callback", "convert", "done", "error", "method", "tag", "value"

    def __init__(
        self, method: str, convert: Callable[[Any], Any] | None = None, tag: str = ""
    ) -> None:
        self.method = method
        """The AMQP name of the request method."""
        self.tag = tag
        """The consumer tag in the request, if any."""
        self.convert = convert
        """Converts the reply to `value` as soon as it is parsed, because later frames in the same
        read may depend on the conversion's side effects.
        """
        self.done = False
        self.abandoned = False
        """Whether the caller has stopped waiting, so that it cannot receive an error."""
        self.value: Any = None
        self.error: Exception | None = None
        self.callback: Callable[[], None] | None = None
        """Called once, on completion."""

    def succeed(self, answer: Any) -> None:
        """Complete with the broker's reply."""
        self.value = answer if self.convert is None else self.convert(answer)
        self._finish()

    def fail(self, error: Exception) -> None:
        """Complete with an error, unless already done."""
        if not self.done:
            self.error = error
            self._finish()

    def _finish(self) -> None:
        self.done = True
        if self.callback is not None:
            self.callback()

    def result(self) -> Any:
        """Return the value or raise the error. Call this only once `done` is set."""
        if self.error is not None:
            raise self.error
        return self.value


def answered(method: str, value: object = None) -> PendingAnswer:
    """Return an already completed `PendingAnswer`, for a call that needs no round trip."""
    pending = PendingAnswer(method)
    pending.succeed(value)
    return pending


class ProtocolShell(Protocol):
    """The I/O operations that a protocol requires from the owner of its socket."""

    @property
    def guard(self) -> AbstractContextManager[Any]:
        """The lock that protects input and output if several threads use the connection.

        It must be reentrant, because a signal handler may send.
        """
        ...

    def perform(self, pending: PendingAnswer, timeout: float | None = None) -> Any:
        """Wait for a reply; return its value, or an awaitable for it in an asyncio shell.

        `timeout` is in seconds. Raises the reply's error, or `TimeoutError`.
        """

    def read_available(self) -> None:
        """Read any available input without blocking.

        Called before each publish, so that nothing is sent to a broker that has disconnected.
        """

    def push(self, confirmed: bool = False) -> bool:
        """Write as much pending output as possible without blocking. The caller holds the guard.

        If this returns `False`, the caller must release the guard and call `wait_until_sent`.
        `confirmed` means that the application will receive a confirm for this data, so it may be
        delayed briefly and sent together with later output.
        """
        ...

    def wait_until_sent(self) -> None:
        """Return once all pending output has been passed to the operating system.

        Raises the error that ended the connection, if any.
        """

    @property
    def congested(self) -> bool:
        """Whether output is waiting for space in the socket's send buffer."""
        ...

    # -- Only for publishes with a timeout other than 0, which require a blocking shell

    def send_unless_stalled(self, timeout: float) -> bool:
        """Wait like `wait_until_sent`. Return `False` after `timeout` seconds without progress."""
        ...
