"""A socket that is read and written without blocking, and waited for."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from minibroker_client.transport.nonblocking import AGAIN, Wire, _Poll, _Select

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def both() -> Iterator[tuple[Wire, socket.socket]]:
    mine, other = socket.socketpair()
    wire = Wire(mine)
    with other:
        yield wire, other
        wire.close()


def read(wire: Wire) -> list[bytes]:
    came: list[bytes] = []
    wire.read(came)
    return came


def test_reading_never_waits(both: tuple[Wire, socket.socket]) -> None:
    wire, other = both
    assert read(wire) == []
    assert not wire.peek()
    assert not wire.wait(0)
    other.sendall(b"hello")
    assert wire.wait(10)
    assert wire.peek()
    assert read(wire) == [b"hello"]
    other.close()
    assert read(wire) == [b""]


def test_writing_sends_what_goes(both: tuple[Wire, socket.socket]) -> None:
    wire, other = both
    data = memoryview(bytes(1 << 20))
    sent = 0
    with suppress(*AGAIN):
        while True:
            sent += wire.write(data)
    assert sent > 0
    assert not wire.wait(0)
    received = 0
    while received < sent:
        received += len(other.recv(1 << 20))
    assert wire.wait(10, writing=True)


def test_interrupting_ends_it_for_who_reads(both: tuple[Wire, socket.socket]) -> None:
    wire, _ = both
    wire.interrupt()
    assert wire.wait(10)
    assert read(wire) == [b""]
    wire.close()
    wire.interrupt()


@pytest.mark.parametrize("waits", [_Poll, _Select])
def test_either_way_to_wait_finds_the_same(waits: type[_Poll | _Select]) -> None:
    mine, other = socket.socketpair()
    with mine, other:
        reading, both = waits(mine), waits(mine, writing=True)
        assert not reading.wait(0)
        assert not reading.wait(0.0001)
        assert both.wait(0)
        other.sendall(b"x")
        assert reading.wait(None)


def test_a_wait_for_ever_looks_up_now_and_then_for_a_ctrl_c_that_came_just_before(
    both: tuple[Wire, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minibroker_client.transport.nonblocking.LOOK", 0.001)
    wire, _ = both
    assert not wire.wait(None)
    assert not wire.wait(3600)


def test_who_waits_when_it_is_closed_finds_the_end(both: tuple[Wire, socket.socket]) -> None:
    wire, other = both
    found: list[bool] = []
    thread = threading.Thread(target=lambda: found.append(wire.wait(10)))
    thread.start()
    while not wire._waiting:
        pass
    wire.close()
    thread.join(20)
    assert found == [True]
    assert other.recv(1) == b""
    assert wire.wait(10)


def test_the_other_side_gets_everything_and_the_end(both: tuple[Wire, socket.socket]) -> None:
    wire, other = both
    wire.write(b"last")
    assert not wire.finish(0)
    assert (other.recv(10), other.recv(10)) == (b"last", b"")
    other.sendall(b"answer")
    assert wire.wait(10)
    assert read(wire) == [b"answer"]
    other.sendall(b"more")
    other.shutdown(socket.SHUT_WR)
    assert wire.finish(10)


def test_a_look_finds_the_end_when_one_thread_looks_and_another_has_closed(
    both: tuple[Wire, socket.socket],
) -> None:
    class InUse:
        def look(self) -> bool:
            raise RuntimeError("concurrent poll() invocation")

    wire, _ = both
    wire._fast = InUse()
    wire.close()
    assert wire.peek()
