"""The test kit does not change the program under test, and loads in any interpreter mode."""

from __future__ import annotations

import os
import socket
import subprocess
import sys

import pika
import pytest

from minibroker.testing import TestBroker
from minibroker.testing.waiting.unread_bytes import unread_by_clients
from minibroker_client.message import Message

from ..support.platforms import requires

pytest_plugins = ["pytester"]


@requires("list of the sockets of a process")
def test_descriptors_stay_blocking_with_a_default_socket_timeout(broker):
    database, peer = socket.socketpair()
    pipe = os.pipe()
    socket.setdefaulttimeout(30)
    try:
        with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
            connection.channel().queue_declare("jobs", durable=True)
            broker.assert_queue("jobs", ready=0)
            assert not unread_by_clients(broker._hosted)
        assert all(map(os.get_blocking, [database.fileno(), peer.fileno(), *pipe]))
    finally:
        socket.setdefaulttimeout(None)
        for number in (database.detach(), peer.detach(), *pipe):
            os.close(number)


def test_ack_methods_are_restored_when_the_last_broker_with_a_crash_closes():
    original = Message.ack
    with TestBroker() as first:
        first.faults.after(ack=1).crash_consumer().optional()
        with TestBroker() as second:
            second.faults.after(ack=1).crash_consumer().optional()
        assert Message.ack is not original
    assert Message.ack is original


@pytest.mark.integration
def test_kit_works_without_docstrings(tmp_path):
    program = (
        "from minibroker.testing import TestBroker, control, fixtures\n"
        "with TestBroker() as broker: print(broker.lint())"
    )
    environment = {**os.environ, "PYTHONPYCACHEPREFIX": str(tmp_path)}
    command = [sys.executable, "-OO", "-c", program]
    assert subprocess.check_output(command, env=environment, text=True) == "[]\n"


@pytest.mark.integration
def test_pytest_does_not_rewrite_the_broker(pytester):
    pytester.makepyfile(
        """
        import sys

        def test_it(broker_connection):
            for name in ("minibroker.broker.broker", "minibroker_client.connection"):
                assert type(sys.modules[name].__loader__).__name__ == "SourceFileLoader"
        """
    )
    pytester.runpytest_subprocess("-p", "no:hypothesispytest").assert_outcomes(passed=1)
