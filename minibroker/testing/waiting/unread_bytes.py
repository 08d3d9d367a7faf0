"""What is on its way through the sockets between a broker under test and its clients.

A nack, an ack or a goodbye has no answer that its client would wait for: right after the call its
bytes may still lie in a socket.
"""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TypeVar
from weakref import WeakKeyDictionary

from ...common.real_time import monotonic
from ...model.connection import Connection
from ...server import HostedServer, Server
from ...server.listener import _Socket
from .pika_connections import wait_until_sent

T = TypeVar("T")

QUIET = 3
"""Turns of a server's loop without anything new: more than a socket holds comes in pieces."""
DESCRIPTORS = Path("/dev/fd")
"""Where a process finds its own, but on Windows."""
HEARTBEAT = b"\x08\0\0\0\0\0\0\xce"
PEEK = 4096
"""Bytes that are looked at to know whether there is more than heartbeats."""
PATIENCE = 1.0
"""Seconds after which a client that sends all the time is not listened to any longer."""
ANSWER = 2.0
"""Seconds that a server has to say what it has not read."""

_is_outside: WeakKeyDictionary[_Socket, bool] = WeakKeyDictionary()
"""Whether the client of a socket is in another process, once that is known."""


def clients_of(servers: Iterable[HostedServer]) -> Iterator[_Socket]:
    """The sockets of the clients of these servers. By any thread."""
    for server in servers:
        yield from list(server._server.connections)


def is_half_open(client: _Socket) -> bool:
    """Whether a fault has stopped everything that goes through a socket."""
    return getattr(client, "half_open", False)


def wait_until_read(
    servers: Iterable[HostedServer], patience: float = PATIENCE, quiet: int = QUIET
) -> None:
    """Return when servers have read what had been sent to them; after `patience` in any case.

    They have when for `quiet` turns of their loop nothing was new.

    The end of a message of many megabytes, more than sockets hold, may still be on its way.
    Clients that are not read from for now, as the broker is full or they are slow, are passed over.
    A server that cannot answer, as the caller holds the lock of its broker, is not waited for any
    longer than that either.
    """
    end = monotonic() + patience
    wait_until_sent(patience)
    for server in servers:
        turns = 0
        with suppress(RuntimeError, TimeoutError):  # it is closed, or busy for too long
            while turns < quiet and (left := end - monotonic()) > 0:
                turns = 0 if server.ask(has_unread, left) else turns + 1


def take_in(servers: Iterable[HostedServer]) -> None:
    """Return when servers have read what lies in their sockets now; what follows is not waited for.

    As far as a few turns of their loops go: a client that sends all the time stays in the middle.
    """
    wait_until_sent(PATIENCE)
    for server in servers:
        with suppress(RuntimeError, TimeoutError):  # it is closed, or busy for too long
            for _ in range(0 if server._thread is threading.current_thread() else QUIET):
                if not server.ask(has_unread, ANSWER):
                    break


def has_unread(server: Server) -> bool:
    """Whether something lies in a socket, or waits for the end of a turn; so does a new client."""
    if any(each.marked for each in server.connections):
        return True
    if any(getattr(each, "is_greeting", False) for each in server._servers):
        return True
    numbers = [made.fileno() for each in server._servers for made in each.sockets]
    for transport in [each.transport for each in server.connections]:
        number = transport.get_extra_info("socket").fileno()
        if number < 0 or transport.is_closing():
            if not transport.get_write_buffer_size():
                return True  # it says one turn later that it is gone
        elif transport.is_reading():
            numbers.append(number)
    return bool(readable(numbers))


def readable(numbers: list[int]) -> list[int]:
    """Those of these sockets, by their descriptors, in which something lies."""
    if not hasattr(select, "poll"):  # Windows
        return list(select.select(numbers, [], [], 0)[0]) if numbers else []
    poll = select.poll()
    for number in numbers:
        poll.register(number, select.POLLIN)
    return [number for number, _ in poll.poll(0)]


def outsiders(servers: Iterable[HostedServer]) -> set[Connection]:
    """The connections to these servers whose clients are in other processes.

    Where a process cannot list its own, nobody is outside.
    """
    found = set()
    ours: set[object] | None = None
    for each in clients_of(servers):
        if each not in _is_outside:
            ours = set(_own_sockets(lambda own: own.getsockname())) if ours is None else ours
            peer = each.transport.get_extra_info("peername")
            _is_outside[each] = bool(peer) and bool(ours) and peer not in ours
        if _is_outside[each] and each.protocol.model is not None:
            found.add(each.protocol.model)
    return found


def unread_by_clients(servers: Iterable[HostedServer]) -> set[Connection]:
    """The connections to these servers whose clients, in this process, have not read all yet.

    Heartbeats do not count.
    """
    clients = {
        each.transport.get_extra_info("peername"): each.protocol.model
        for each in clients_of(servers)
        if each.protocol.model is not None
    }

    def unread(own: socket.SocketType) -> Connection | None:
        client = clients.get(own.getsockname())
        if client is None or not readable([own.fileno()]):
            return None
        there = own.recv(PEEK, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        return client if there.replace(HEARTBEAT, b"") else None

    return {client for client in _own_sockets(unread) if client is not None}


def _own_sockets(look: Callable[[socket.SocketType], T]) -> Iterator[T]:
    """What `look` says of each socket of this process."""
    try:
        numbers = [int(each.name) for each in DESCRIPTORS.iterdir()]
    except OSError:
        return
    for number in numbers:
        with suppress(OSError):  # it is no socket, or closed by now
            borrowed = socket.SocketType(fileno=number)
            try:
                seen = look(borrowed)
            finally:
                borrowed.detach()
            yield seen


def unread_by(servers: Iterable[HostedServer]) -> list[str]:
    """What is on its way through the sockets of these servers, each in a sentence."""
    found: list[str] = []
    for server in servers:
        with suppress(RuntimeError):  # it is closed
            try:
                found += server.ask(_unread, ANSWER)
            except TimeoutError:
                found.append(f"the server on {server.url} does not answer: it may wait for a lock")
    return found


def _unread(server: Server) -> list[str]:
    found: list[str] = []
    sockets = {}
    for each in server.connections:
        if is_half_open(each):
            continue
        made = each.transport.get_extra_info("socket")
        if made is not None and made.fileno() >= 0:
            sockets[made.fileno()] = each
        if each.marked:
            found.append(f"the server is about to write to {each.name}")
        waiting = each.transport.get_write_buffer_size()
        if waiting:
            found.append(f"{each.name} does not take {waiting} bytes that are written to it")
        if not each.protocol.reading:
            found.append(f"{each.name} sent more than the broker takes now")
    found += [f"{sockets[number].name} sent something" for number in readable(list(sockets))]
    return found
