"""Reading, writing and waiting on a non-blocking socket."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from minibroker_client.network.nonblocking import (
    READ_SIZE,
    SMALL_READ_SIZE,
    WOULD_BLOCK,
    NonBlockingSocket,
    _Poll,
    _Select,
)

from ...support.platforms import requires
from ...support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def socket_pair() -> Iterator[tuple[NonBlockingSocket, socket.socket]]:
    mine, other = socket.socketpair()
    wire = NonBlockingSocket(mine)
    with other:
        yield wire, other
        wire.close()


def read(wire: NonBlockingSocket) -> list[bytes]:
    received: list[bytes] = []
    wire.read(received)
    return received


def test_reading_never_waits(socket_pair: tuple[NonBlockingSocket, socket.socket]) -> None:
    wire, other = socket_pair
    assert read(wire) == []
    assert not wire.peek()
    assert not wire.wait(0)
    other.sendall(b"hello")
    assert wire.wait(10)
    assert wire.peek()
    assert read(wire) == [b"hello"]
    other.close()
    assert read(wire) == [b""]


def test_writing_sends_as_much_as_fits(
    socket_pair: tuple[NonBlockingSocket, socket.socket],
) -> None:
    wire, other = socket_pair
    data = memoryview(bytes(1 << 20))
    sent = 0
    with suppress(*WOULD_BLOCK):
        while True:
            sent += wire.write(data)
    assert sent > 0
    assert not wire.wait(0)
    received = 0
    while received < sent:
        received += len(other.recv(1 << 20))
    assert wire.wait(10, writing=True)


def test_interrupt_gives_readers_end_of_file(
    socket_pair: tuple[NonBlockingSocket, socket.socket],
) -> None:
    wire, _ = socket_pair
    wire.interrupt()
    assert wire.wait(10)
    assert read(wire) == [b""]
    wire.close()
    wire.interrupt()


@pytest.mark.parametrize("waits", [pytest.param(_Poll, marks=requires("poll")), _Select])
def test_poll_and_select_give_the_same_results(waits: type[_Poll | _Select]) -> None:
    mine, other = socket.socketpair()
    with mine, other:
        reading, socket_pair = waits(mine), waits(mine, writing=True)
        assert not reading.wait(0)
        assert not reading.wait(0.0001)
        assert socket_pair.wait(0)
        other.sendall(b"x")
        assert reading.wait(None)


def test_an_unlimited_wait_returns_periodically_to_notice_a_pending_ctrl_c(
    socket_pair: tuple[NonBlockingSocket, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minibroker_client.network.nonblocking.MAX_WAIT", 0.001)
    wire, _ = socket_pair
    assert not wire.wait(None)
    assert not wire.wait(3600)


def test_closing_gives_a_waiting_thread_end_of_file(
    socket_pair: tuple[NonBlockingSocket, socket.socket],
) -> None:
    wire, other = socket_pair
    found: list[bool] = []
    thread = threading.Thread(target=lambda: found.append(wire.wait(10)))
    thread.start()
    wait_until(lambda: wire._waiting)
    wire.close()
    thread.join(20)
    assert found == [True]
    assert other.recv(1) == b""
    assert wire.wait(10)


def test_the_peer_receives_all_data_and_then_end_of_file(
    socket_pair: tuple[NonBlockingSocket, socket.socket],
) -> None:
    wire, other = socket_pair
    wire.write(b"last")
    assert not wire.finish(0)
    assert (other.recv(10), other.recv(10)) == (b"last", b"")
    other.sendall(b"answer")
    assert wire.wait(10)
    assert read(wire) == [b"answer"]
    other.sendall(b"more")
    other.shutdown(socket.SHUT_WR)
    assert wire.finish(10)


def test_peek_sees_end_of_file_when_another_thread_has_closed(
    socket_pair: tuple[NonBlockingSocket, socket.socket],
) -> None:
    class InUse:
        def is_readable(self) -> bool:
            raise RuntimeError("concurrent poll() invocation")

    wire, _ = socket_pair
    wire._read_waiter = InUse()
    wire.close()
    assert wire.peek()


@pytest.mark.parametrize("by_descriptor", [False, True])
def test_a_closed_socket_counts_as_readable_without_poll(by_descriptor: bool) -> None:
    with socket.socket() as sock:
        waiter = _Select(2**30 if by_descriptor else sock)  # a descriptor that is not open
    assert waiter.is_readable()


def test_only_a_large_read_is_followed_by_a_large_buffer(socket_pair) -> None:
    wire, sizes = socket_pair[0], []
    available = iter([10, SMALL_READ_SIZE, READ_SIZE, 10, 10])
    wire._recv = lambda size: sizes.append(size) or bytes(next(available))
    for _ in range(5):
        read(wire)
    assert sizes == [SMALL_READ_SIZE, SMALL_READ_SIZE, READ_SIZE, READ_SIZE, SMALL_READ_SIZE]
