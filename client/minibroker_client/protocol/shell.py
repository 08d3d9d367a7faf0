"""Answers that are still to come, and who waits for them: the owner of a protocol's socket."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Protocol


class PendingAnswer:
    """One answer: `done` once there is a value or an error."""

    __slots__ = ("callback", "convert", "done", "error", "method", "tag", "value")

    def __init__(
        self, method: str, convert: Callable[[Any], Any] | None = None, tag: str = ""
    ) -> None:
        self.method = method
        """What is answered, by its name in AMQP."""
        self.tag = tag
        """The consumer that it names, if any."""
        self.convert = convert
        """Makes the value of the answer, as soon as that is read: what comes behind it in the same
        bytes may depend on it."""
        self.done = False
        self.value: Any = None
        self.error: Exception | None = None
        self.callback: Callable[[], None] | None = None
        """Called once when it is done."""

    def succeed(self, answer: Any) -> None:
        """The answer is there."""
        self.value = answer if self.convert is None else self.convert(answer)
        self._finish()

    def fail(self, error: Exception) -> None:
        """There will be none, because of an error."""
        if not self.done:
            self.error = error
            self._finish()

    def _finish(self) -> None:
        self.done = True
        if self.callback is not None:
            self.callback()

    def result(self) -> Any:
        """The value, once it is done. Raises the error."""
        if self.error is not None:
            raise self.error
        return self.value


def answered(method: str, value: object = None) -> PendingAnswer:
    """What stands for an answer where nothing has to be asked."""
    pending = PendingAnswer(method)
    pending.succeed(value)
    return pending


class Shell(Protocol):
    """What a protocol asks of the owner of its socket."""

    @property
    def guard(self) -> AbstractContextManager[Any]:
        """A lock around what is written and read, if several threads may do that.

        A thread that holds it may take it again: a signal handler may send.
        """
        ...

    def perform(self, pending: PendingAnswer, timeout: float | None = None) -> Any:
        """Wait for an answer: it, or what gives it when it is awaited. `timeout` is in seconds.

        Raises the error of the answer, and TimeoutError.
        """

    def look(self) -> None:
        """Read what has come, without waiting: before a publish, which must not go to a broker that
        has left.
        """

    def push(self, confirmed: bool = False) -> bool:
        """There is something to send: give it to the system, as far as that goes without waiting.

        Under the guard. When it returns False, `written` has to follow, without the guard. With
        `confirmed` the application is told whether it arrived: then it may go a moment later,
        together with what follows.
        """
        ...

    def written(self) -> None:
        """The system has all that is to be sent when this returns.

        Raises what ended the connection.
        """
