"""Writing to a socket while signal handlers interrupt at every possible point."""

from __future__ import annotations

import os
import signal
import sys
import threading
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.network.protocol.output import OutputBuffer
from minibroker_client.network.socket_writer import SocketWriter

from ...support.tracing import run_profiled

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class ProtocolShell:
    guard = threading.RLock()


class Sink:
    """Accepts at most `most` bytes per write, and blocks once `room` is used up."""

    def __init__(self, most: int = 1 << 30) -> None:
        self.most = most
        self.room = 1 << 30
        self.taken = b""

    def write(self, data: bytes | memoryview) -> int:
        if not self.room:
            raise BlockingIOError
        piece = bytes(data[: min(self.most, self.room)])
        self.taken += piece
        self.room -= len(piece)
        return len(piece)


def create_sender(sink: Sink) -> tuple[OutputBuffer, SocketWriter]:
    output = OutputBuffer(ProtocolShell())  # type: ignore[arg-type]  # a stub
    return output, SocketWriter(output, sink.write)


@pytest.mark.integration
def test_all_data_is_sent_in_order_across_partial_writes() -> None:
    sink = Sink(most=3)
    output, sender = create_sender(sink)
    for data in (b"one", b"twotwo", bytes(100_000), b"three"):
        output.put(data)
    assert not sender.idle
    assert sender.push()
    assert sender.idle
    assert sink.taken == b"onetwotwo" + bytes(100_000) + b"three"


def test_blocked_data_is_sent_later_before_newer_data() -> None:
    sink = Sink()
    output, sender = create_sender(sink)
    sink.room = 4
    output.put(b"first")
    assert not sender.push()
    output.put(b"second")
    assert not sender.push()
    sink.room = 100
    assert sender.push()
    assert sink.taken == b"firstsecond"


def test_discarded_data_is_not_sent() -> None:
    sink = Sink()
    output, sender = create_sender(sink)
    sink.room = 1
    output.put(b"first")
    sender.push()
    output.put(b"second")
    sender.discard()
    sink.room = 100
    assert sender.push()
    assert sink.taken == b"f"


@pytest.fixture
def interrupting() -> Iterator[Callable[[Callable[[], Any]], None]]:
    """Yield a function that installs a handler for SIGUSR1."""
    old = signal.getsignal(signal.SIGUSR1)
    yield lambda handler: signal.signal(signal.SIGUSR1, lambda *_: handler()) and None
    signal.signal(signal.SIGUSR1, old)


class Interrupted(BaseException):
    """The exception that a handler raises."""


class Pipe:
    """A stand-in for a socket: each write is one system call, which may be partial."""

    def __init__(self) -> None:
        self._read, write = os.pipe()
        os.set_blocking(self._read, False)
        os.set_blocking(write, False)
        self._files = self._read, write
        self.write = partial(os.write, write)
        self._taken: list[bytes] = []

    def empty(self) -> None:
        with suppress(BlockingIOError):
            while True:  # read and store in one call, because a handler may interrupt
                self._taken.extend(map(partial(os.read, self._read), (1 << 20,)))

    @property
    def taken(self) -> bytes:
        return b"".join(self._taken)

    def send_all(self, sender: SocketWriter) -> None:
        while not sender.push():
            self.empty()

    def close(self) -> None:
        for each in self._files:
            os.close(each)


def send_each(output, sender, pipe, frames) -> None:
    for frame in frames:
        output.put(frame)
        pipe.send_all(sender)


SIGNAL_EVENTS = "call", "return", "c_return", "c_exception"
"""The profile events at which Python may run a signal handler."""


@pytest.mark.integration
@pytest.mark.skipif(sys.platform == "win32", reason="Windows cannot send itself such a signal")
@pytest.mark.parametrize("raises", [False, True])
@pytest.mark.parametrize("size", [1, 50_000], ids=["whole", "partly"])
def test_a_handler_may_send_or_raise_at_any_point(
    interrupting: Callable[[Callable[[], Any]], None], raises: bool, size: int
) -> None:
    first, second, third = (letter * size for letter in (b"1", b"2", b"h"))
    for moment in range(1, 500):
        pipe = Pipe()
        output = OutputBuffer(ProtocolShell())  # type: ignore[arg-type]  # a stub
        sender = SocketWriter(output, pipe.write)
        seen = 0

        def handler(
            output: OutputBuffer = output, sender: SocketWriter = sender, pipe: Pipe = pipe
        ) -> None:
            output.put(third)
            pipe.send_all(sender)
            if raises:
                raise Interrupted

        def watch(_: object, event: str, __: object, moment: int = moment) -> None:
            nonlocal seen
            if event in SIGNAL_EVENTS:
                seen += 1
                if seen == moment:
                    signal.raise_signal(signal.SIGUSR1)

        interrupting(handler)
        with suppress(Interrupted):
            run_profiled(watch, send_each, output, sender, pipe, (first, second))
        pipe.send_all(sender)
        pipe.empty()
        pipe.close()
        if seen < moment:
            assert moment > 20
            return
        assert pipe.taken.count(third) == 1
        rest = pipe.taken.replace(third, b"")
        assert rest in ({b"", first, first + second} if raises else {first + second})
    pytest.fail("sending has more interruption points than expected")
