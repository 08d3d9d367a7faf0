"""`FaultyTransport` on real sockets: split writes and frozen transports."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import pytest

from minibroker.testing.faults.faulty_socket import FaultyTransport, Split


class RemoteEnd:
    """The remote end of a socket pair, which reads once per event-loop iteration."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock
        sock.setblocking(False)

    def read(self) -> bytes | None:
        """Return the available bytes, or None if there are none yet."""
        try:
            return self.socket.recv(1000)
        except BlockingIOError:
            return None

    async def pieces(self, count: int) -> list[bytes]:
        """Read `count` bytes, and return the chunk received in each event-loop iteration."""
        found: list[bytes] = []
        while sum(map(len, found)) < count:
            found += [each] if (each := self.read()) is not None else []
            await asyncio.sleep(0)
        return found


class RecordingProtocol(asyncio.Protocol):
    """A protocol that stores the bytes that it receives."""

    def __init__(self) -> None:
        self.received = b""
        self.lost = asyncio.Event()

    def data_received(self, data: bytes) -> None:
        self.received += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set()


@asynccontextmanager
async def connected_transport(
    split: Split | None = None,
) -> AsyncIterator[tuple[FaultyTransport, RecordingProtocol, RemoteEnd]]:
    local, remote = socket.socketpair()
    loop = asyncio.get_running_loop()
    inner, protocol = await loop.connect_accepted_socket(RecordingProtocol, local)
    with remote:
        yield FaultyTransport(inner, loop, 1, lambda: split), protocol, RemoteEnd(remote)
        inner.abort()
        await protocol.lost.wait()


def test_pieces_have_a_fixed_or_seeded_random_size() -> None:
    data = bytes(range(100))
    assert list(Split(3, None).pieces(b"12345678", Random(0))) == [b"123", b"456", b"78"]
    pieces = list(Split(None, 7).pieces(data, Random(7)))
    assert b"".join(pieces) == data
    assert len(pieces) > 2
    assert pieces == list(Split(None, 7).pieces(data, Random(7)))
    assert pieces != list(Split(None, 7).pieces(data, Random(8)))


async def written(split: Split | None, *some: bytes) -> list[bytes]:
    async with connected_transport(split) as (wire, _, remote):
        for each in some:
            wire.write(each)
        return await remote.pieces(sum(map(len, some)))


def test_each_piece_is_sent_in_its_own_loop_iteration() -> None:
    assert asyncio.run(written(None, b"one", b"two")) in ([b"onetwo"], [b"one", b"two"])
    assert asyncio.run(written(Split(2, None), b"one", b"two")) == [b"on", b"e", b"tw", b"o"]


def test_close_sends_pending_pieces_first() -> None:
    async def closed() -> None:
        async with connected_transport(Split(1, None)) as (wire, local, remote):
            wire.writelines([b"good", b"bye"])
            wire.close()
            assert wire.is_closing()
            assert wire.get_write_buffer_size() == 6
            assert b"".join(await remote.pieces(7)) == b"goodbye"
            await local.lost.wait()
            assert remote.read() == b""

    asyncio.run(closed())


def test_frozen_transport_passes_nothing_and_stays_open() -> None:
    async def dead() -> None:
        async with connected_transport() as (wire, local, remote):
            wire.freeze()
            await asyncio.sleep(0)
            remote.socket.send(b"in")
            wire.write(b"out")
            wire.resume_reading()
            wire.close()
            for _ in range(5):
                await asyncio.sleep(0)
            assert (local.received, remote.read()) == (b"", None)
            wire.abort()
            await local.lost.wait()

    asyncio.run(dead())


def test_freeze_or_abort_discards_unsent_pieces(monkeypatch) -> None:
    async def forgotten(end: str) -> None:
        async with connected_transport(Split(1, None)) as (wire, _, remote):
            wire.write(b"123456")
            assert await remote.pieces(2) == [b"1", b"2"]
            getattr(wire, end)()
            for _ in range(3):
                await asyncio.sleep(0)
            assert wire.get_write_buffer_size() == 0
            monkeypatch.setattr(wire, "_send", pytest.fail)  # the send loop must have stopped
            for _ in range(3):
                await asyncio.sleep(0)

    asyncio.run(forgotten("freeze"))
    asyncio.run(forgotten("abort"))


def test_pieces_for_a_disconnected_client_are_discarded() -> None:
    async def gone() -> None:
        async with connected_transport(Split(1, None)) as (wire, local, remote):
            wire.write(bytes(100_000))
            remote.socket.close()
            await local.lost.wait()
            await asyncio.sleep(0)
            assert wire.get_write_buffer_size() == 0

    asyncio.run(gone())
