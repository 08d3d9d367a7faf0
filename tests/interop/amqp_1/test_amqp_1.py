"""AMQP 1.0 on MiniBroker and on RabbitMQ 4.2, with real clients and frame-level programs."""

from contextlib import closing, contextmanager
from urllib.parse import urlsplit

import pika
import pytest

from minibroker import Broker

from ...support.invariants import check_invariants
from ...support.servers.rabbitmq import RabbitMQServer
from ...support.servers.shared import reserved_server
from .clients import CLIENTS
from .programs import PROGRAMS, Peer


@contextmanager
def setup_channel(url):
    """Yield an AMQP 0-9-1 channel, after declaring queues for the clients that cannot."""
    with pika.BlockingConnection(pika.URLParameters(f"{url}?heartbeat=0")) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name in ("proton 1", "q 1"):
            channel.queue_declare(name, durable=True)
        yield channel


@pytest.fixture
def url():
    with Broker() as broker, broker.listen(port=0) as server:
        yield server.url.replace("//", "//guest:guest@")
        check_invariants(broker)


@pytest.fixture
def rabbitmq():
    with reserved_server("rabbitmq-protocols") as server:
        yield server


@pytest.mark.sample(1)
@pytest.mark.parametrize("client", CLIENTS)
def test_a_client_works(client, url, tmp_path):
    with setup_channel(url):
        client(url, tmp_path)


@pytest.mark.full
def test_the_clients_work_on_rabbitmq(tmp_path, subtests):
    """Use a dedicated node, because the clients leave queues with common names behind."""
    with RabbitMQServer(tmp_path, version="4.2") as server, setup_channel(server.url):
        for client in CLIENTS:
            with subtests.test(client.__name__):
                client(server.url, tmp_path)


def observe(url, channel, number, program, arguments):
    with closing(Peer(urlsplit(url).port, channel, f"q{number}")) as peer:
        return repr(program(peer, *arguments))  # `repr` distinguishes True from 1


def test_rabbitmq_does_the_same(url, rabbitmq, subtests):
    with setup_channel(url) as ours, setup_channel(rabbitmq.url) as theirs:
        for number, (program, arguments) in enumerate(PROGRAMS):
            with subtests.test(f"{program.__name__}{arguments!r:.200}"):
                case = number, program, arguments
                assert observe(url, ours, *case) == observe(rabbitmq.url, theirs, *case)
