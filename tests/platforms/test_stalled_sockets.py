"""Waits on a stalled socket, on systems that report less about it than Linux."""

import socket
import threading
from contextlib import closing

from minibroker_client.network.nonblocking import NonBlockingSocket

from ..support.waiting import TIMEOUT, wait_until


def test_interrupting_a_socket_ends_a_wait_that_has_no_timeout():
    ours, peer = socket.socketpair()
    wakeup, unused = socket.socketpair()
    with closing(NonBlockingSocket(ours)) as wire, peer, wakeup, unused:
        thread = threading.Thread(target=wire.wait_for_input, args=[wakeup.fileno()], daemon=True)
        thread.start()
        wait_until(lambda: wire._waiting)
        wire.interrupt()
        thread.join(TIMEOUT)
        assert not thread.is_alive()
