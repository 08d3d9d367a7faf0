"""A Redis server at `maxmemory` without eviction rejects new messages but can still be drained."""

from __future__ import annotations

import secrets
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection, Exchange, JobClient, Queue, Worker, exceptions
from minibroker_client.backends.core.topology import entity_key
from minibroker_client.backends.redis import RedisDriver
from minibroker_client.remote.driver import QueueInfo
from minibroker_client.settings.parameters import Parameters

from ....support.servers.backends import RedisServer
from ....support.servers.kinds import create_server
from ....support.waiting import TIMEOUT, wait_until
from ..drivers import bodies, outgoing, put
from .conftest import lease

if TYPE_CHECKING:
    from collections.abc import Iterator

KINDS: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "stream": ({}, {}),
    "sorted": ({}, {"x-max-priority": 5}),
    "kombu": ({"envelope": "kombu"}, {}),
}
"""The transport options and queue arguments that select each layout."""


@pytest.fixture(scope="module", params=["redis", "valkey"])
def server(third_party_server, tmp_path_factory, request):
    with create_server(request.param, tmp_path_factory.mktemp("full")) as server:
        if server.service:
            pytest.skip("a real service is not filled")
        yield server


@pytest.fixture(params=KINDS)
def driver(server: RedisServer, request: pytest.FixtureRequest) -> Iterator[RedisDriver]:
    options, arguments = KINDS[request.param]
    address = Parameters().with_url(server.url).address({"prefix": secrets.token_hex(4), **options})
    driver = RedisDriver(address)
    for queue in ("q", "empty", "later"):
        driver.register_queue(QueueInfo(queue, arguments))
        driver.declare(QueueInfo(queue, arguments))
    yield driver
    driver.client.flushdb()
    driver.close()


@contextmanager
def full(client: Any) -> Iterator[None]:
    client.config_set("maxmemory", 1)
    try:
        yield
    finally:
        client.config_set("maxmemory", 0)


def test_stored_messages_can_be_leased_requeued_and_deleted(driver: RedisDriver) -> None:
    put(driver, b"1", b"2", b"3", b"4")
    driver.put([outgoing(b"later", delay=1)._replace(queue="later")])
    with full(driver.client):
        assert driver.lease([("empty", 1)], 0.01) == []
        wait_until(lambda: driver.lease([("later", 1)], 1))
        first = lease(driver, 2)
        assert driver.renew(first) == []
        driver.nack(first)
        driver.nack(lease(driver, 1), 1)
        driver.interrupt()
        taken: list[bytes] = []
        while len(taken) < 3:
            some = lease(driver, 1)
            taken += bodies(some)
            assert driver.ack(some) == []
        assert driver.size("q") == driver.purge("q") == 1
        driver.delete("q")


def test_acks_are_not_reported_as_lost_if_keys_with_a_ttl_are_evicted(driver, monkeypatch):
    monkeypatch.setattr("minibroker_client.backends.redis.acks.REPORT_INTERVAL", 3600)
    put(driver, *[b"x"] * 5)
    leased = lease(driver)
    driver.client.config_set("maxmemory-policy", "volatile-lru")
    with full(driver.client):
        lost = [found for each in leased for found in driver.write_ack([each])] + driver.ack([])
    driver.client.config_set("maxmemory-policy", "noeviction")
    assert lost == []


def test_a_consumer_can_redeclare_its_queue_and_register(driver: RedisDriver) -> None:
    with full(driver.client):
        driver.declare(QueueInfo("q", {}))
        driver.registry.register("a", "value", 60)
        assert driver.registry.load() == {"a": "value"}
        driver.registry.unregister("a")


def test_declarations_can_be_removed(driver: RedisDriver) -> None:
    key = entity_key("q", "q")
    driver.topology.add(key, "{}")
    before = driver.topology.version()
    with full(driver.client):
        driver.topology.remove([key])
    assert driver.topology.load() == {}
    assert driver.topology.version() != before


def test_a_put_is_rejected_and_nothing_else_is_lost(driver: RedisDriver) -> None:
    put(driver, b"1")
    with full(driver.client):
        for count in (1, 2):
            refused = driver.put([outgoing() for _ in range(count)]).refused
            assert [each.place for each in refused] == list(range(count))
            assert "Redis is full" in refused[0].reason
    assert bodies(lease(driver)) == [b"1"]


def test_the_publisher_gets_an_error_and_its_consumer_continues(server: RedisServer) -> None:
    with Connection(server.url) as connection:
        queue = connection.SimpleQueue("q")
        queue.put("first")
        message = queue.get(timeout=10)
        with full(_client(server)):
            with pytest.raises(exceptions.MessageNacked, match="Redis is full"):
                connection.Producer(connection.channel()).publish("second", routing_key="q")
            message.ack()


@pytest.fixture(params=KINDS)
def kind(request):
    """Return the transport options of a new namespace, and the queue arguments."""
    options, arguments = KINDS[request.param]
    prefix = secrets.token_hex(4)
    kombu = {"global_keyprefix": prefix} if options else {}
    return {"prefix": prefix, **kombu, **options}, arguments


def test_a_new_consumer_can_declare_and_dead_letter(server, kind):
    options, arguments = kind
    dying = {"x-dead-letter-exchange": "graves", "x-dead-letter-routing-key": "dead", **arguments}
    with Connection(server.url, transport_options=options) as producer:
        queue = producer.SimpleQueue("q", queue_args=dying)
        queue.put("expired", expiration=0)
        queue.put("rejected")
    with full(_client(server)), Connection(server.url, transport_options=options) as connection:
        graves = Queue("dead", Exchange("graves"), "dead", queue_arguments=arguments)
        dead = connection.SimpleQueue(graves)
        connection.SimpleQueue("q", queue_args=dying).get(timeout=TIMEOUT).reject()
        letters = [dead.get(timeout=TIMEOUT) for _ in range(2)]
        assert [each.payload for each in letters] == ["expired", "rejected"]
        with pytest.raises(exceptions.MessageNacked, match="Redis is full"):
            dead.put("new", headers=letters[0].headers)


def test_a_new_worker_can_retry_dead_letter_and_reply(server, kind):
    options, arguments = kind
    attempts = []
    worker = Worker(server.url, transport_options=options)
    with Connection(server.url, transport_options=options) as connection:
        queue = connection.SimpleQueue("q", queue_args=arguments)
        replies = connection.SimpleQueue("replies")
        queue.put("poison")
        queue.put("good", reply_to="replies")

        @worker.handler("q", retries=1, backoff=0.01)
        def handle(body):
            attempts.append(body)
            return {"good": "done"}[body]

        with full(_client(server)), worker:
            assert replies.get(timeout=TIMEOUT).payload == "done"
            dead = connection.SimpleQueue(Queue("q.dead", no_declare=True))
            assert dead.get(timeout=TIMEOUT).payload == "poison"
            with (
                JobClient(server.url, transport_options=options) as client,
                pytest.raises(exceptions.MessageNacked, match="Redis is full"),
            ):
                client.send("q", "new")
    assert sorted(attempts) == ["good", "poison", "poison"]


def _client(server: RedisServer) -> Any:
    redis = pytest.importorskip("redis")
    return redis.Redis(host=server.host, port=server.port)
