"""Detects data in transit on the sockets between a test broker and its clients.

Clients do not wait for a reply to an ack, a nack or a disconnect, so the bytes may still be in a
socket when the client's call returns.

Sent data may not even be readable at the other end yet. For a client in this process, the byte
counts of both ends are compared; see `client_sockets`. The bytes of other clients cannot be
counted: those in another process, with TLS, or in an event loop that bypasses Python's sockets. For
them, a packet of our own follows theirs through the loopback interface, which delivers packets in
order on macOS.
"""

from __future__ import annotations

import os
import select
import socket
import stat
import sys
import threading
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import cast
from weakref import WeakKeyDictionary

from ...common.advice import caller_location, warn_at
from ...common.real_time import monotonic
from ...common.unix_sockets import AF_UNIX
from ...model.connection import Connection
from ...server import HostedServer, Server
from ...server.accepting import Acceptor
from ...server.listener import _Socket
from ..patches.client_sockets import ClientSocket
from ..patches.origins import Origin
from .deadline import Deadline
from .pika_connections import wait_until_sent

QUIET_ITERATIONS = 3
"""Required loop iterations without new data. Data larger than a socket buffer arrives in pieces."""
CHECKS = 3 if sys.platform == "win32" else 1
"""Loop iterations per check. The proactor loop needs two before an accepted client is visible."""
DESCRIPTORS = Path("/dev/fd")
"""The directory that lists a process's file descriptors. It does not exist on Windows."""
CAN_LIST_SOCKETS = sys.platform != "win32"
PEEK_SIZE = 4096
"""The number of bytes to peek at to determine whether there is more than heartbeats."""
READ_TIMEOUT = 1.0
"""Maximum time, in seconds, to wait for a client that sends continuously."""
SERVER_REPLY_TIMEOUT = 2.0
"""Seconds to wait for a server to report its unread data."""

_is_external: WeakKeyDictionary[_Socket, bool] = WeakKeyDictionary()
"""Caches whether each socket's client is in another process."""
ARRIVAL_POLL_INTERVAL = 0.0002
"""Seconds between comparisons of the counts."""


class WatchedSocket(_Socket):
    """The interface of every socket that a test broker serves; see `faults.faulty_socket`."""

    @property
    @abstractmethod
    def half_open(self) -> bool:
        """Whether a fault has stopped all traffic on the socket."""

    @property
    @abstractmethod
    def has_completed_read(self) -> bool:
        """Whether data has left the socket but has not reached the protocol. Only on Windows."""

    @property
    @abstractmethod
    def client(self) -> ClientSocket | None:
        """The other end of the socket, if it is known to be in this process."""

    @property
    @abstractmethod
    def origin(self) -> Origin:
        """The party at the other end. The first access must not hold the broker's lock."""


def _sockets_of(server: Server) -> list[WatchedSocket]:
    return cast("list[WatchedSocket]", list(server.connections))


def clients_of(servers: Iterable[HostedServer]) -> Iterator[WatchedSocket]:
    """Yield the client sockets of these servers. Thread-safe."""
    for server in servers:
        yield from _sockets_of(server._server)


def wait_until_read(
    servers: Iterable[HostedServer], timeout: float = READ_TIMEOUT, quiet: int = QUIET_ITERATIONS
) -> None:
    """Block until the servers have read all data sent to them, for at most `timeout` seconds.

    A server is done after `quiet` event-loop iterations without new data. The end of a message that
    is much larger than the socket buffers may still be in transit. Clients whose reading is paused,
    because of an alarm or because they are slow, are skipped. The timeout also covers a server that
    cannot reply because the caller holds the broker's lock.
    """
    end = monotonic() + timeout
    wait_until_sent(timeout)
    for server in servers:
        iterations = 0
        with suppress(RuntimeError, TimeoutError):  # the server is closed or too busy
            while iterations < quiet and (left := end - monotonic()) > 0:
                iterations = 0 if _is_behind(server, left) else iterations + 1


def read_pending(servers: Iterable[HostedServer]) -> None:
    """Let the servers read the data that is in their sockets now, without waiting for more.

    This takes at most a few event-loop iterations, so a client that sends continuously is not
    drained.
    """
    wait_until_sent(READ_TIMEOUT)
    for server in servers:
        with suppress(RuntimeError, TimeoutError):  # the server is closed or too busy
            for _ in range(0 if server._thread is threading.current_thread() else QUIET_ITERATIONS):
                if not _is_behind(server, SERVER_REPLY_TIMEOUT):
                    break


def _is_behind(server: HostedServer, timeout: float) -> bool:
    return any(server._call_in_loop(has_unread, timeout) for _ in range(CHECKS))


def has_unread(server: Server) -> bool:
    """Return whether a server has unread data, an unflushed write or a client to accept."""
    if any(each.dirty for each in server.connections):
        return True
    if any(isinstance(each, Acceptor) and each.has_pending_setup for each in server._servers):
        return True
    numbers = [sock.fileno() for each in server._servers for sock in each.sockets]
    for transport in [each.transport for each in server.connections]:
        number = transport.get_extra_info("socket").fileno()
        if number < 0 or transport.is_closing():
            if not transport.get_write_buffer_size():
                return True  # the closure is reported in the next loop iteration
        elif transport.is_reading():
            numbers.append(number)
    return bool(readable(numbers)) or any(each.has_completed_read for each in _sockets_of(server))


def readable(numbers: list[int]) -> list[int]:
    """Return the file descriptors in `numbers` that are readable."""
    if not hasattr(select, "poll"):  # Windows
        return list(select.select(numbers, [], [], 0)[0]) if numbers else []
    poll = select.poll()
    for number in numbers:
        poll.register(number, select.POLLIN)
    return [number for number, _ in poll.poll(0)]


def external_connections(servers: Iterable[HostedServer]) -> set[Connection]:
    """Return the connections whose clients are in other processes.

    On Windows, where a process cannot list its own sockets, that includes the clients that bypass
    both Python's sockets and its event loops.
    """
    found = set()
    ours: set[object] | None = None
    for each in clients_of(servers):
        if each.protocol.model is None or each.client is not None:
            continue
        if each not in _is_external:
            ours = set(_own_sockets(lambda own: own.getsockname())) if ours is None else ours
            peer = each.transport.get_extra_info("peername")
            _is_external[each] = bool(peer) and peer not in ours
        if _is_external[each] and (model := each.protocol.model) is not None:
            found.add(model)
    return found


def unread_by_clients(servers: Iterable[HostedServer]) -> set[Connection]:
    """Return the connections whose clients are in this process and have unread data.

    Heartbeats do not count.
    """
    clients = {
        each.transport.get_extra_info("peername"): each.protocol
        for each in clients_of(servers)
        if each.protocol.model is not None
    }

    def unread(own: socket.SocketType) -> Connection | None:
        client = clients.get(own.getsockname())
        if client is None or not readable([own.fileno()]):
            return None
        pending = own.recv(PEEK_SIZE, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        return client.model if pending.replace(client.heartbeat_frame, b"") else None

    return {client for client in _own_sockets(unread) if client is not None}


def _own_sockets[T](inspect_socket: Callable[[socket.SocketType], T]) -> Iterator[T]:
    """Yield the result of `inspect_socket` for each socket of this process."""
    try:
        numbers = [int(each.name) for each in DESCRIPTORS.iterdir()] if CAN_LIST_SOCKETS else []
    except OSError:
        return
    for number in numbers:
        with suppress(OSError):  # already closed
            # Closing the duplicate of a regular file would release the process's locks on it.
            if stat.S_ISSOCK(os.fstat(number).st_mode):
                yield _inspect_duplicate(number, inspect_socket)


def _inspect_duplicate[T](number: int, inspect_socket: Callable[[socket.SocketType], T]) -> T:
    """Call `inspect_socket` with a duplicate of a descriptor, without changing its blocking mode.

    After `socket.setdefaulttimeout`, creating a socket object for a descriptor makes it
    non-blocking. The object is therefore created first, and its descriptor is then replaced.
    """
    with closing(socket.SocketType(AF_UNIX or 0)) as duplicate:  # has the longest addresses
        duplicate.settimeout(None)
        os.dup2(number, duplicate.fileno(), inheritable=False)
        return inspect_socket(duplicate)


def unread_by(servers: Iterable[HostedServer]) -> list[str]:
    """Describe the data that is in transit on the sockets of these servers, one line each."""
    found: list[str] = []
    for server in servers:
        with suppress(RuntimeError):  # the server is closed
            try:
                found += server._call_in_loop(_unread, SERVER_REPLY_TIMEOUT)
            except TimeoutError:
                found.append(
                    f"the server on {server.url} is not responding: it may be waiting for a lock"
                )
    return found


def _unread(server: Server) -> list[str]:
    found: list[str] = []
    sockets = {}
    for each in _sockets_of(server):
        if each.half_open:
            continue
        sock = each.transport.get_extra_info("socket")
        if sock is not None and sock.fileno() >= 0:
            sockets[sock.fileno()] = each
        if each.dirty:
            found.append(f"the server is about to write to {each.name}")
        waiting = each.transport.get_write_buffer_size()
        if waiting:
            found.append(
                f"{each.name} is not reading: {waiting} bytes are waiting to be sent to it"
            )
        if not each.protocol.reading:
            found.append(f"{each.name} sent more data than the broker currently accepts")
    with_data = set(readable(list(sockets)))
    found += [
        f"{each.name} sent data that has not been read yet"
        for number, each in sockets.items()
        if number in with_data or each.has_completed_read
    ]
    return found


def _counts_of(served: WatchedSocket) -> ClientSocket | None:
    """Return the client's end of a socket if its counts are comparable with the server's."""
    client = served.client
    is_plain = served.transport.get_extra_info("ssl_object") is None
    return client if client is not None and client.sent and is_plain else None


def _is_missing(served: WatchedSocket, sent: int) -> bool:
    """Return whether the server has yet to receive, and would accept, the first `sent` bytes."""
    protocol = served.protocol
    is_open = not (served._lost or protocol.ending or served.half_open)
    return protocol.peer.received < sent and is_open and protocol.reading


def wait_until_arrived(servers: Iterable[HostedServer]) -> bool:
    """Block until the data that clients have sent so far has reached the servers.

    Emits a warning after the default timeout. Do not call with the broker's lock held.

    Returns:
        Whether any data may have arrived during the call.
    """
    counts = {each: _counts_of(each) for each in clients_of(servers)}
    sent = {each: client.sent for each, client in counts.items() if client is not None}
    waited = len(sent) < len(counts)
    if waited:
        _follow_earlier_packets()
    deadline = Deadline(None)
    while missing := [each for each in sent if _is_missing(each, sent[each])]:
        waited = True
        if not deadline.pause(ARRIVAL_POLL_INTERVAL):
            text = f"data from {missing[0].name} has not reached the broker"
            warn_at(f"{text} within {deadline.seconds:g} seconds", caller_location())
            break
    return waited


def _follow_earlier_packets() -> None:
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.settimeout(READ_TIMEOUT)
        probe.bind(("127.0.0.1", 0))
        probe.connect(probe.getsockname())
        probe.send(b"\0")
        probe.recv(1)


def in_transit_to_servers(servers: Iterable[HostedServer]) -> list[str]:
    """Describe each client whose data has not reached its server yet."""
    return [
        f"{each.name} sent data that has not arrived yet"
        for each in clients_of(servers)
        if (client := _counts_of(each)) and _is_missing(each, client.sent)
    ]


def received_by_clients(servers: Iterable[HostedServer]) -> int:
    """Return the number of bytes that the clients in this process have read."""
    return sum(client.received for each in clients_of(servers) if (client := _counts_of(each)))


def is_in_transit_to_clients(servers: Iterable[HostedServer]) -> bool:
    """Return whether a client in this process cannot read some of the data sent to it yet."""
    for each in clients_of(servers):
        client = _counts_of(each)
        if client is None or each.half_open or each._lost:
            continue
        sock = client.socket()
        number = -1 if sock is None else sock.fileno()
        with suppress(OSError):  # the client has just closed its socket
            is_behind = 0 < client.received < each.protocol.peer.sent
            if is_behind and number >= 0 and not readable([number]):
                return True
    return False
