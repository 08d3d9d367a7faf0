"""Ports for tests that stop a server and start it again on the same port."""

import os
import socket
from contextlib import closing, contextmanager
from itertools import count, islice

from minibroker.server.port_reservations import (
    CAN_LISTEN_ON_RESERVED_PORT,
    CAN_RESERVE_PORTS,
    PortReservations,
)

FIRST_PORT, PORTS = 20_000, 12_000
"""A range below the ephemeral ports, so that the system does not assign one during a restart."""
STRIDE = 60
"""Each process uses every 60th port, so processes with nearby IDs have no port in common."""
_offsets = count(os.getpid(), STRIDE)


def free_ports(number):
    """Return `number` distinct unused loopback ports."""
    ports = (FIRST_PORT + next(_offsets) % PORTS for _ in range(PORTS // STRIDE))
    return list(islice(filter(_is_free, ports), number))


def _is_free(port):
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


@contextmanager
def refusing_port():
    """Yield a loopback port that refuses connections."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))  # keeps the servers of parallel tests from getting the port
        yield bound.getsockname()[1] if CAN_RESERVE_PORTS else free_ports(1)[0]


@contextmanager
def reserving(*ports):
    """Keep parallel tests from getting ports that have no listener now. A server can use them."""
    with closing(PortReservations()) as reservations:
        for port in ports if CAN_LISTEN_ON_RESERVED_PORT else ():
            reservations.add(("127.0.0.1", port), socket.AF_INET)
            reservations.add(("::1", port), socket.AF_INET6)
        yield
