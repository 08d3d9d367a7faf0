"""Detects data that one end of a socket has sent, but that the other end cannot read yet.

For a client in this process, the byte counts of both ends are compared; see `client_sockets`. The
bytes of other clients cannot be counted: those in another process, with TLS, or in an event loop
that bypasses Python's sockets. For them, a packet of our own follows theirs through the loopback
interface, which delivers packets in order on macOS.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress

from ...common.advice import caller_location, warn_at
from ...server import HostedServer
from ...server.listener import _Socket
from ..patches.client_sockets import ClientSocket
from .deadline import Deadline
from .unread_bytes import READ_TIMEOUT, clients_of, is_half_open, readable

POLL_INTERVAL = 0.0002
"""Seconds between comparisons of the counts."""


def _counts_of(served: _Socket) -> ClientSocket | None:
    """Return the client's end of a socket if its counts are comparable with the server's."""
    client: ClientSocket | None = getattr(served, "client", None)
    is_plain = served.transport.get_extra_info("ssl_object") is None
    return client if client is not None and client.sent and is_plain else None


def _is_missing(served: _Socket, sent: int) -> bool:
    """Return whether the server has yet to receive, and would accept, the first `sent` bytes."""
    protocol = served.protocol
    is_open = not (served._lost or protocol.ending or is_half_open(served))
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
        if not deadline.pause(POLL_INTERVAL):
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
        if client is None or is_half_open(each) or each._lost:
            continue
        sock = client.socket()
        number = -1 if sock is None else sock.fileno()
        with suppress(OSError):  # the client has just closed its socket
            is_behind = 0 < client.received < each.protocol.peer.sent
            if is_behind and number >= 0 and not readable([number]):
                return True
    return False
