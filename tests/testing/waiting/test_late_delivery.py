"""The kit does not assume that sent bytes are readable at once, as they are on Linux."""

from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import closing

import amqp
import pika
import pytest

from minibroker.testing import TestBroker
from minibroker.testing.faults.faulty_socket import FaultyTransport
from minibroker_client import Connection

from ...support.platforms import requires

pytestmark = [pytest.mark.integration, requires("way to pass a socket to another process")]

COURIER = """
import socket, sys, time
with socket.socket(fileno=int(sys.argv[1])) as source:
    while (packet := source.recvmsg(1 << 16, socket.CMSG_LEN(4)))[1]:
        time.sleep(0.01)
        with socket.socket(fileno=int.from_bytes(packet[1][0][2], sys.byteorder)) as target:
            try:
                target.send(packet[0])
            except OSError:
                pass
"""


@pytest.fixture
def send_late():
    """Yield a function that writes to a socket 10 ms later, without a thread of our own."""
    ours, theirs = socket.socketpair(type=socket.SOCK_DGRAM)
    command = [sys.executable, "-c", COURIER, str(theirs.fileno())]
    with ours, theirs, subprocess.Popen(command, pass_fds=[theirs.fileno()]) as courier:
        yield lambda sock, data: socket.send_fds(ours, [data], [sock.fileno()])
        courier.kill()


@pytest.fixture
def delay_clients(send_late, monkeypatch):
    """Return a function that delays the writes to all internet sockets of the given types."""

    def delay(*types):
        def late(real):
            def send(self, data, *flags):
                is_late = self.family != socket.AF_UNIX and self.type in types
                return send_late(self, data) if is_late else real(self, data, *flags)

            return send

        for name in ("send", "sendall"):
            monkeypatch.setattr(socket.socket, name, late(getattr(socket.socket, name)))

    return delay


def pika_client(broker):
    connection = pika.BlockingConnection(pika.URLParameters(broker.url))
    channel = connection.channel()
    return connection, lambda key: channel.basic_publish("", key, b"1")


def amqp_client(broker):
    connection = amqp.Connection(f"{broker.host}:{broker.port}")
    connection.connect()
    channel = connection.channel()
    return connection, lambda key: channel.basic_publish(amqp.Message(b"1"), routing_key=key)


def own_client(broker):
    connection = Connection(broker.url)
    producer = connection.Producer()
    return connection, lambda key: producer.publish(b"1", routing_key=key, mandatory=False)


@pytest.mark.parametrize("client", [pika_client, amqp_client, own_client])
def test_publish_that_has_returned_is_seen(delay_clients, broker, client):
    delay_clients(socket.SOCK_STREAM)  # only these, so that no other packet can act as a barrier
    connection, publish = client(broker)
    with closing(connection):
        publish("queried")
        with pytest.raises(AssertionError, match="unexpectedly published"):
            broker.assert_not_published(routing_key="queried")
        publish("before the fault")
        broker.faults.after(publish=1).drop_message()
        publish("dropped")
        assert "'dropped'" in str(broker.faults)
        publish("settled")
        broker.settle()
        assert broker.recorder.publications("/")[-1].routing_key == "settled"


def test_publish_of_a_client_that_is_not_counted_is_seen(delay_clients, broker):
    delay_clients(socket.SOCK_STREAM, socket.SOCK_DGRAM)
    connection, publish = pika_client(broker)
    broker.faults.clients.by_port[broker.port].clear()
    with closing(connection):
        publish("queried")
        broker.assert_published(routing_key="queried")


def test_clock_waits_for_deliveries_and_rejects_in_transit(delay_clients, send_late, monkeypatch):
    delay_clients(socket.SOCK_STREAM)
    monkeypatch.setattr(
        FaultyTransport, "write", lambda self, data: send_late(self.get_extra_info("socket"), data)
    )
    attempts = []

    def reject_all(url):
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            channel = connection.channel()
            for method, _, body in channel.consume("jobs"):
                attempts.append(body)
                channel.basic_reject(method.delivery_tag, requeue=False)

    def to(name):
        return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name}

    with TestBroker() as broker, broker.consumers() as run:
        channel = broker.connect().channel()
        channel.declare_queue("jobs", durable=True, arguments=to("wait"))
        channel.declare_queue(
            "wait", durable=True, arguments={"x-message-ttl": 60_000, **to("jobs")}
        )
        run(reject_all, broker.url)
        channel.publish("", "jobs", b"1")
        broker.clock.advance("5m")
        assert len(attempts) == 6


def test_only_sockets_that_connect_to_the_broker_are_changed(broker):
    with socket.create_server(("127.0.0.1", 0)) as other:
        for address, is_plain in ((broker.host, broker.port), False), (other.getsockname(), True):
            with socket.create_connection(address) as client:
                assert (type(client) is socket.socket) == is_plain
