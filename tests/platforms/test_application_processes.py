"""An application's processes are found, killed and started again on every operating system."""

from __future__ import annotations

import socket
import sys
from contextlib import suppress

import pytest

from minibroker.testing import TestBroker

from ..support.order_service import COMMAND, charged
from ..support.platforms import needs_socket_owners
from ..support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.integration


WRAPPER = [sys.executable, "-S", "-c", "import subprocess, sys; subprocess.run(sys.argv[1:])"]


def test_kill_ends_the_children_of_a_command():
    with socket.create_server(("127.0.0.1", 0)) as server, TestBroker() as broker:
        program = f"import socket; socket.create_connection({server.getsockname()}).recv(1)"
        with broker.consumers() as run:
            process = run.process([*WRAPPER, sys.executable, "-S", "-c", program], consumes=False)
            with server.accept()[0] as child:
                process.kill()
                with suppress(ConnectionResetError):
                    assert child.recv(1) == b""
            assert not process.is_alive()


@needs_socket_owners
def test_a_fault_kills_an_application_behind_a_wrapper_and_starts_it_again(tmp_path):
    with TestBroker() as broker, broker.consumers() as run:
        process = run.process([*WRAPPER, *COMMAND, "memory"], cwd=tmp_path, timeout=TIMEOUT)
        broker.faults.after(ack=1).lose_ack().crash_consumer()
        broker.connect().channel().publish("", "orders", b"7")
        wait_until(lambda: charged(tmp_path) == ["7", "7"])
        broker.settle(TIMEOUT)
        assert process.output.split() == ["consuming", "consuming"]
        process.kill()
        assert not broker.vhosts["/"].queues["orders"].consumers
