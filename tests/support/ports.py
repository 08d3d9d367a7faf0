"""Ports for tests that stop a server and start it again on the same port."""

import socket
from contextlib import closing, contextmanager

from minibroker.server.port_reservations import CAN_LISTEN_ON_RESERVED_PORT, PortReservations


@contextmanager
def reserving(*ports):
    """Keep parallel tests from getting ports that have no listener now. A server can use them."""
    with closing(PortReservations()) as reservations:
        for port in ports if CAN_LISTEN_ON_RESERVED_PORT else ():
            reservations.add(("127.0.0.1", port), socket.AF_INET)
            reservations.add(("::1", port), socket.AF_INET6)
        yield
