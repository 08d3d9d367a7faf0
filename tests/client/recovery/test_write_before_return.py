"""`publish` and `ack` hand their data to the operating system before they return."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from typing import TYPE_CHECKING, Any, Self
from urllib.parse import urlsplit

import pytest

from minibroker.server.port_reservations import reserving_automatic_ports
from minibroker_client import Connection, Exchange, Queue, aio, pools

from ...support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker import Broker
    from minibroker.server import HostedServer

connection_errors = Connection.recoverable_connection_errors
NUMBER = 50
ACKED = 25

WORKER = """
import os, signal, sys, multiprocessing
from minibroker_client import Connection, Queue

def work(url):
    connection = Connection(url)
    jobs = Queue("jobs")
    received = []
    def take(body, message):
        received.append(message)
    with connection.Consumer(jobs, callbacks=[take], prefetch_count=50):
        # Receive everything first. A delivery to a dead process would reset the connection, and
        # the kernel would discard the bytes that it has not sent yet.
        while len(received) < 50:
            connection.drain_events(timeout=20)
        for message in received[:25]:
            message.ack()
        producer = connection.Producer()
        for number in range(50):
            producer.publish(number, routing_key="results")
        END

if __name__ == "__main__":
    RUN
"""
EXITS = {
    "os._exit": ("os._exit(0)", "work(sys.argv[1])"),
    "killed": ("os.kill(os.getpid(), signal.SIGKILL)", "work(sys.argv[1])"),
    "terminated": ("signal.raise_signal(signal.SIGTERM)", "work(sys.argv[1])"),
    "child returns": (
        "return",
        "child = multiprocessing.get_context('fork').Process(target=work, args=sys.argv[1:]);"
        "child.start(); child.join()",
    ),
    "replaced": ("os.execv(sys.executable, [sys.executable, '-c', ''])", "work(sys.argv[1])"),
}


@pytest.fixture
def server(real_broker: Broker) -> Iterator[HostedServer]:
    with real_broker.listen(port=0) as server:
        yield server


def url_of(server: HostedServer, scheme: str) -> str:
    return server.url if scheme == "amqp" else server.native_url


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize("end", EXITS)
def test_publishes_and_acks_survive_the_end_of_the_process(
    server: HostedServer, real_broker: Broker, scheme: str, end: str
) -> None:
    with Connection(real_broker) as connection:
        with connection.SimpleQueue(Queue("jobs")) as jobs:
            for number in range(NUMBER):
                jobs.put(number)
        Queue("results")(connection).declare()
        last, run = EXITS[end]
        text = WORKER.replace("END", last).replace("RUN", run)
        subprocess.run(
            [sys.executable, "-c", text, url_of(server, scheme)], timeout=TIMEOUT, check=False
        )
        assert take_payloads(connection, "results", NUMBER) == list(range(NUMBER))
        # The broker requeues the unacked messages when the worker's connection ends.
        wait_until(lambda: len(real_broker.vhosts["/"].connections) <= 1)
        assert take_payloads(connection, "jobs", NUMBER - ACKED) == list(range(ACKED, NUMBER))


def take_payloads(connection: Connection, queue: str, number: int) -> list[Any]:
    with connection.SimpleQueue(Queue(queue)) as messages:
        found = [messages.get(timeout=TIMEOUT) for _ in range(number)]
        for message in found:
            message.ack()
        return [message.payload for message in found]


# -- a broker that restarts while the producer is idle


@pytest.fixture
def restarting(real_broker: Broker, scheme: str) -> Iterator[RestartableServer]:
    with reserving_automatic_ports(), RestartableServer(real_broker, scheme) as restartable:
        yield restartable


def wait_for_messages(broker: Broker, queue: str, number: int) -> None:
    """Wait for unconfirmed publishes, which a restart discards if the server has not read them."""
    wait_until(lambda: broker.vhosts["/"].queues[queue].message_count == number)


class RestartableServer:
    """A server that can be restarted on the same port."""

    def __init__(self, broker: Broker, scheme: str) -> None:
        self.broker = broker
        self.server = broker.listen(port=0)
        self.port = urlsplit(self.server.url).port or 0
        self.url = f"{scheme}://127.0.0.1:{self.port}/"

    def restart(self) -> None:
        self.server.close(0.1)
        self.server = self.broker.listen(port=self.port)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.server.close(0.1)


@pytest.mark.integration
@pytest.mark.parametrize("options", [{}, {"confirm_publish": True}, {"confirm_window": 100}])
def test_an_idle_producers_message_arrives_once_after_a_broker_restart(
    restarting: RestartableServer, real_broker: Broker, options: dict[str, Any]
) -> None:
    with Connection(restarting.url, transport_options=options) as connection:
        producer = connection.Producer()
        producer.publish(0, routing_key="q", declare=[Queue("q")])
        connection.default_channel.declare_queue("q", passive=True)
        restarting.restart()
        for number in range(1, 200):
            producer.publish(number, routing_key="q", retry=True)
    with Connection(real_broker) as connection:
        assert take_payloads(connection, "q", 200) == list(range(200))


@pytest.fixture
def _reset_pools() -> Iterator[None]:
    yield
    pools.reset()


@pytest.mark.integration
@pytest.mark.usefixtures("_reset_pools")
def test_a_pooled_connection_lost_while_idle_reconnects(
    restarting: RestartableServer, real_broker: Broker
) -> None:
    connection = Connection(restarting.url)
    for number in range(3):
        with pools.producers[connection].acquire(block=True) as producer:
            producer.publish(number, routing_key="q", declare=[Queue("q")])
        wait_for_messages(real_broker, "q", number + 1)
        restarting.restart()
    with Connection(real_broker) as own:
        assert take_payloads(own, "q", 3) == [0, 1, 2]


@pytest.mark.integration
def test_a_retried_publish_declares_and_publishes_once_in_order(
    restarting: RestartableServer, real_broker: Broker
) -> None:
    exchange = Exchange("e", "topic")
    queues = [Queue(name, exchange, routing_key="k") for name in "ab"]
    with Connection(restarting.url) as connection:
        producer = connection.Producer(exchange=exchange)
        producer.publish(0, routing_key="k", declare=queues)
        for name in "ab":
            wait_for_messages(real_broker, name, 1)
            real_broker.connect().channel().delete_queue(name)
        restarting.restart()
        for number in range(1, 4):
            producer.publish(number, routing_key="k", declare=queues, retry=True)
    with Connection(real_broker) as own:
        assert [take_payloads(own, name, 3) for name in "ab"] == [[1, 2, 3]] * 2


@pytest.mark.integration
def test_without_retry_the_first_publish_after_a_restart_raises(
    restarting: RestartableServer, real_broker: Broker
) -> None:
    with Connection(restarting.url) as connection:
        producer = connection.Producer()
        producer.publish("before", routing_key="q", declare=[Queue("q")])
        wait_for_messages(real_broker, "q", 1)
        restarting.restart()
        with pytest.raises(connection.recoverable_connection_errors):
            producer.publish("lost", routing_key="q")
    with Connection(real_broker) as connection:
        assert take_payloads(connection, "q", 1) == ["before"]


@pytest.mark.integration
def test_fire_and_forget_warns_about_data_that_may_not_have_arrived(
    restarting: RestartableServer, caplog: pytest.LogCaptureFixture
) -> None:
    connection = Connection(restarting.url, transport_options={"confirm_publish": False})
    producer = connection.Producer()
    producer.publish(0, routing_key="q", declare=[Queue("q")])
    for number in range(4):
        producer.publish(number, routing_key="q")
    restarting.server.close(0.1)
    connection.close()
    [record] = [each for each in caplog.records if each.name.startswith("minibroker_client")]
    assert "messages: 5" in record.getMessage()
    assert str(restarting.port) in record.getMessage()
    assert "without confirms" in record.getMessage()


def test_a_clean_close_logs_nothing(
    restarting: RestartableServer, caplog: pytest.LogCaptureFixture
) -> None:
    with Connection(restarting.url) as connection:
        connection.Producer().publish(0, routing_key="q", declare=[Queue("q")])
    assert not [each for each in caplog.records if each.name.startswith("minibroker_client")]


# -- the asyncio client

LOOP = """
import asyncio, os, sys
from minibroker_client import aio

async def main():
    connection = await aio.connect(sys.argv[1])
    channel = await connection.channel(confirm=False)
    for number in range(10):
        message = await channel.get("jobs")
        message.ack()
    for number in range(50):
        await channel.publish("", "results", b"%6d" % number + bytes(int(sys.argv[2])))
    os._exit(0)

asyncio.run(main())
"""


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("size", [10, 300_000], ids=["small", "more than the socket takes"])
def test_awaited_publishes_without_confirms_survive_the_end_of_the_process(
    server: HostedServer, real_broker: Broker, scheme: str, size: int
) -> None:
    channel = real_broker.connect().channel()
    for queue in ("jobs", "results"):
        channel.declare_queue(queue, durable=True)
    for number in range(NUMBER):
        channel.publish("", "jobs", b"%d" % number)
    program = [sys.executable, "-c", LOOP, url_of(server, scheme), str(size)]
    subprocess.run(program, timeout=TIMEOUT, check=True)
    with Connection(real_broker) as connection:
        results = take_payloads(connection, "results", NUMBER)
        assert [int(each[:6]) for each in results] == list(range(NUMBER))
        jobs = take_payloads(connection, "jobs", NUMBER - 10)
        assert [int(each) for each in jobs] == list(range(10, NUMBER))


@pytest.mark.integration
def test_an_event_loop_notices_a_restart_before_it_publishes(
    restarting: RestartableServer, real_broker: Broker
) -> None:
    async def test() -> None:
        async with aio.connect(restarting.url) as connection:
            channel = await connection.channel(confirm=False)
            await channel.declare_queue("q", durable=True)
            restarting.restart()  # blocks the event loop
            with pytest.raises(connection_errors):
                await channel.publish("", "q", b"lost")

    asyncio.run(test())
    assert real_broker.connect().channel().declare_queue("q", durable=True).message_count == 0
