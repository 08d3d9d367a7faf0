"""`HostedProxy` between real clients and real brokers."""

from __future__ import annotations

import hashlib
import ssl
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from minibroker import Broker
from minibroker.recording import HostedProxy, ProxySettings, Topology
from minibroker.recording.events import (
    Bound,
    Closed,
    Confirmed,
    Consuming,
    Delivered,
    Event,
    Opened,
    Published,
    QueueDeclared,
    Returned,
    Settled,
)

from ..support.installed import require_module
from ..support.servers.base import AmqpServer
from ..support.waiting import wait_until

pika = require_module("pika")
amqp = require_module("amqp")


class Recorded:
    """A proxy in front of a broker, and the events that it has recorded."""

    def __init__(self, url: str, **given: Any) -> None:
        self.events: list[Event] = []
        self.proxy = HostedProxy(url, self.events.append, ProxySettings(**given))

    def of[E: Event](self, kind: type[E]) -> list[E]:
        return [each for each in self.events if isinstance(each, kind)]

    def pika(self, **given: Any) -> Any:
        parameters = pika.URLParameters(self.proxy.url_with_login)
        for name, value in given.items():
            setattr(parameters, name, value)
        return pika.BlockingConnection(parameters)


@pytest.fixture
def recorded(amqp_server: AmqpServer) -> Iterator[Recorded]:
    found = Recorded(amqp_server.url)
    yield found
    found.proxy.close()


@pytest.fixture
def in_process() -> Iterator[Recorded]:
    with Broker() as broker, broker.listen(port=0) as server:
        found = Recorded(server.url)
        yield found
        found.proxy.close()


def test_client_operations_are_recorded(recorded: Recorded, name: Callable[[str], str]) -> None:
    exchange = name("topic")
    with recorded.pika() as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.exchange_declare(exchange, "topic", auto_delete=True)
        channel.queue_bind(queue, exchange, "a.#")
        channel.confirm_delivery()
        properties = pika.BasicProperties("text/plain", headers={"n": 1}, message_id="m")
        channel.basic_publish(exchange, "a.b", b"hello", properties, mandatory=True)
        with pytest.raises(pika.exceptions.UnroutableError):
            channel.basic_publish(exchange, "none", b"lost", mandatory=True)
        method, _, _ = channel.basic_get(queue)
        channel.basic_ack(method.delivery_tag)
        with pytest.raises(pika.exceptions.ChannelClosedByBroker):
            channel.queue_declare("missing-" + queue, passive=True)
    recorded.proxy.close()
    (declared,) = recorded.of(QueueDeclared)
    assert (declared.queue, declared.server_named, declared.exclusive) == (queue, True, True)
    (bound,) = recorded.of(Bound)
    assert (bound.source, bound.destination, bound.routing_key) == (exchange, queue, "a.#")
    first, second = recorded.of(Published)
    assert (first.exchange, first.routing_key, first.body) == (exchange, "a.b", b"hello")
    assert first.properties.headers == {"n": 1}
    assert (first.number, second.number) == (1, 2)
    assert all(each.accepted for each in recorded.of(Confirmed))
    (returned,) = recorded.of(Returned)
    assert (returned.code, returned.routing_key, returned.body) == (312, "none", b"lost")
    (delivered,) = recorded.of(Delivered)
    assert (delivered.queue, delivered.message_id, delivered.body) == (queue, "m", b"hello")
    assert [each.outcome for each in recorded.of(Settled)] == ["ack"]
    codes = [(each.channel, each.code) for each in recorded.of(Closed)]
    assert codes == [(1, 404), (0, 200)]
    assert {each.vhost for each in recorded.events} == {"/"}
    times = [each.at for each in recorded.events]
    assert times == sorted(times)


def test_topology_lists_the_objects_left_to_clean_up(
    recorded: Recorded, amqp_server: AmqpServer, name: Callable[[str], str]
) -> None:
    kept, deleted, exchange = name("kept"), name("deleted"), name("exchange")
    topology = Topology()
    with recorded.pika() as connection:
        channel = connection.channel()
        for queue in (kept, deleted, ""):
            channel.queue_declare(queue, exclusive=not queue)
        channel.exchange_declare(exchange, "fanout")
        channel.queue_bind(kept, exchange)
        channel.queue_delete(deleted)
    recorded.proxy.close()
    for event in recorded.events:
        topology.take(event)
    left = topology.vhosts["/"]
    with pika.BlockingConnection(pika.URLParameters(amqp_server.url)) as connection:
        channel = connection.channel()
        channel.queue_delete(kept)
        channel.exchange_delete(exchange)
    assert (list(left.queues), list(left.exchanges)) == ([kept], [exchange])
    assert [each.destination for each in left.bindings.values()] == [kept]


def test_another_client_library_produces_the_same_events(
    recorded: Recorded, name: Callable[[str], str]
) -> None:
    queue = name("queue")
    with amqp.Connection(f"127.0.0.1:{recorded.proxy.port}") as connection:
        channel = connection.channel()
        channel.queue_declare(queue, auto_delete=True)
        got: list[bytes] = []
        channel.basic_consume(queue, "tag", callback=lambda message: got.append(message.body))
        channel.basic_publish(amqp.Message(b"x", priority=3), "", queue)
        while not got:
            connection.drain_events(timeout=100)
    recorded.proxy.close()
    (published,) = recorded.of(Published)
    assert (published.routing_key, published.properties.priority) == (queue, 3)
    (consuming,) = recorded.of(Consuming)
    assert (consuming.queue, consuming.consumer_tag) == (queue, "tag")
    (delivered,) = recorded.of(Delivered)
    assert (delivered.queue, delivered.consumer_tag) == (queue, "tag")


@pytest.mark.integration
def test_body_of_3_megabytes_is_forwarded_and_recorded_intact(recorded: Recorded) -> None:
    body = bytes(range(256)) * 12_000
    with recorded.pika() as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_publish("", queue, body)
        fetched = wait_until(lambda: channel.basic_get(queue, auto_ack=True)[2])
    recorded.proxy.close()
    digest = hashlib.sha256(body).digest()
    assert hashlib.sha256(fetched).digest() == digest
    (published,) = recorded.of(Published)
    (delivered,) = recorded.of(Delivered)
    assert published.body == delivered.body == body


@pytest.mark.integration
def test_many_connections_at_once_are_kept_apart(in_process: Recorded) -> None:
    def work(number: int) -> None:
        with in_process.pika() as connection:
            channel = connection.channel()
            for _ in range(50):
                channel.basic_publish("amq.fanout", str(number), b"x")

    threads = [threading.Thread(target=work, args=(number,)) for number in range(5)]
    for each in threads:
        each.start()
    for each in threads:
        each.join()
    in_process.proxy.close()
    by_connection: dict[int, list[str]] = {}
    for event in in_process.of(Published):
        by_connection.setdefault(event.connection, []).append(event.routing_key)
    assert sorted(by_connection) == [1, 2, 3, 4, 5]
    assert all(len(keys) == 50 and len(set(keys)) == 1 for keys in by_connection.values())


def test_wrong_password_is_rejected_by_the_broker_and_never_recorded(
    recorded: Recorded,
) -> None:
    wrong = pika.PlainCredentials("guest", "dontwritethis")
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        recorded.pika(credentials=wrong)
    recorded.proxy.close()
    assert recorded.of(Opened) == []
    (closed,) = recorded.of(Closed)
    assert (closed.code, closed.sender) == (403, "server")
    assert "dontwritethis" not in repr(recorded.events)


@pytest.mark.integration
def test_plain_clients_reach_a_tls_broker(tmp_path: Path) -> None:
    authority = require_module("trustme").CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("localhost").configure_cert(context)
    trusting = ssl.create_default_context()
    authority.configure_trust(trusting)
    with Broker() as broker, broker.listen("localhost", 0, tls=context) as server:
        url = server.url.replace("127.0.0.1", "localhost")
        assert url.startswith("amqps://localhost:")
        with pytest.raises(OSError, match="certificate verify failed"):
            HostedProxy(url, print)
        found = Recorded(url.replace("//", "//guest:guest@"), tls=trusting)
        with found.pika() as connection:
            connection.channel().basic_publish("amq.fanout", "k", b"x")
        found.proxy.close()
        assert [each.body for each in found.of(Published)] == [b"x"]


def test_proxy_does_not_start_without_a_broker() -> None:
    with pytest.raises(OSError, match="amqp://127.0.0.1:1 cannot be reached"):
        HostedProxy("amqp://guest:guest@127.0.0.1:1", print)
    with pytest.raises(ValueError, match="must have the form amqp://host"):
        HostedProxy("http://host", print)


def test_proxy_has_a_repr_and_closing_twice_does_nothing() -> None:
    with Broker() as broker, broker.listen(port=0) as server:
        with HostedProxy(server.url, print) as proxy:
            assert repr(proxy) == f"<HostedProxy {proxy.url} for {server.url}>"
        proxy.close()
