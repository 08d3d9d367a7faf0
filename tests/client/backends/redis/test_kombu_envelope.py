"""Sharing Redis queues with Kombu and Celery programs."""

from __future__ import annotations

import json
import secrets
import threading
from typing import TYPE_CHECKING, Any

import pytest
import redis

from minibroker.wire.amqp.spec import (
    BasicQos,
    ExchangeDeclare,
    ExchangeDelete,
    QueueBind,
    QueueDeclare,
    QueueDelete,
)
from minibroker_client.backends.redis.kombu_lists import KombuNames

from ....support.installed import require_module
from ....support.servers.shared import shared_server
from ....support.waiting import TIMEOUT
from ..kombu_peers import KombuContract, Peers, is_quiet, next_delivery

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.filterwarnings("default")  # Kombu's and Celery's warnings
celery = require_module("celery")


@pytest.fixture
def peers(third_party_server: None) -> Iterator[Peers]:
    url = shared_server("redis").url
    prefix = {"global_keyprefix": f"t{secrets.token_hex(4)}:"}
    created = Peers(url, url, prefix, prefix)
    yield created
    created.close()


@pytest.fixture
def redis_client(third_party_server: None) -> Iterator[Any]:
    with redis.Redis.from_url(shared_server("redis").url) as created:
        yield created


def keys(redis_client: Any, peers: Peers) -> list[str]:
    """Return the keys in the test's namespace, without the prefix."""
    prefix = peers.ours["global_keyprefix"]
    return sorted(key.decode().removeprefix(prefix) for key in redis_client.keys(f"{prefix}*"))


class TestOnRedis(KombuContract):
    """The Kombu interoperability tests, on Redis."""

    @pytest.mark.parametrize("sender", ["ours", "kombu"])
    @pytest.mark.parametrize("receiver", ["ours", "kombu"])
    def test_the_lowest_priority_comes_first(
        self, peers: Peers, sender: str, receiver: str
    ) -> None:
        client = peers.connect()
        for priority in (9, 0, 4, 200, 3):
            if sender == "ours":
                kind = "text/plain"
                client.publish(peers.queue, b"%d" % priority, priority=priority, content_type=kind)
            else:
                peers.kombu_publish(str(priority), priority=priority)
        assert is_quiet(client)
        if receiver == "ours":
            found = [next_delivery(client, peers.queue).message.body.decode() for _ in range(5)]
        else:
            found = [peers.kombu_receive().payload for _ in range(5)]
        assert found == ["0", "4", "3", "9", "200"]

    def test_kombus_priority_options_are_supported(self, peers: Peers) -> None:
        options = {"priority_steps": list(range(10)), "sep": ":"}
        peers.ours |= options
        peers.theirs |= options
        client = peers.connect()
        for priority in (4, 3, 9):
            peers.kombu_publish(str(priority), priority=priority)
        assert [next_delivery(client, peers.queue).message.body for _ in range(3)] == [
            b"3",
            b"4",
            b"9",
        ]

    @pytest.mark.parametrize("kind", ["direct", "topic"])
    def test_kombu_routes_by_bindings_declared_by_this_client(
        self, peers: Peers, redis_client: Any, kind: str
    ) -> None:
        client = peers.connect()
        name = f"x-{peers.queue}"
        client.channel.call(ExchangeDeclare(name, kind))
        client.channel.call(QueueBind(peers.queue, name, "a.b" if kind == "direct" else "a.*"))
        with peers.kombu() as connection:
            exchange = require_module("kombu").Exchange(name, kind)
            with connection.Producer(exchange=exchange) as producer:
                producer.publish("in vain", routing_key="b")
                producer.publish("hello", routing_key="a.b")
        message = next_delivery(client, peers.queue).message
        assert (message.body, message.exchange, message.routing_key) == (b"hello", name, "a.b")
        assert is_quiet(client)
        assert f"_kombu.binding.{name}" in keys(redis_client, peers)
        client.channel.call(ExchangeDelete(name))
        assert not [key for key in keys(redis_client, peers) if name in key and "binding" in key]

    def test_a_queue_leaves_nothing_behind(self, peers: Peers, redis_client: Any) -> None:
        client = peers.connect()
        for _ in range(2):
            client.publish(peers.queue)
        delivery = next_delivery(client, peers.queue)
        client.channel.ack(delivery.tag)
        client.channel.call(QueueDelete(peers.queue))
        client.connection.close()
        left = [
            key for key in keys(redis_client, peers) if peers.queue in key and ":count:" not in key
        ]
        assert left == []

    def test_a_kombu_consumer_and_this_client_share_a_queue(self, peers: Peers) -> None:
        client = peers.connect()
        client.channel.call(BasicQos(prefetch_count=1))
        for number in range(20):
            peers.kombu_publish(str(number))
        done = []
        for _ in range(10):
            done.append(peers.kombu_receive().payload)
            delivery = next_delivery(client, peers.queue)
            done.append(delivery.message.body.decode())
            client.channel.ack(delivery.tag)
        assert sorted(done, key=int) == [str(number) for number in range(20)]

    def test_a_kombu_message_wakes_a_waiting_consumer(self, peers: Peers) -> None:
        client = peers.connect()
        client.channel.consume(peers.queue, client.deliveries.append)
        assert is_quiet(client, 0.3)
        sender = threading.Thread(target=peers.kombu_publish, args=["hello"])
        sender.start()
        assert next_delivery(client, peers.queue).message.body == b"hello"
        sender.join()


@pytest.fixture
def application(peers: Peers) -> Iterator[Any]:
    def leaves_logging_alone(**_: Any) -> None:
        pass

    signal = require_module("celery.signals").setup_logging
    signal.connect(leaves_logging_alone)
    created = celery.Celery("tests", broker=peers.kombu_url, backend="cache+memory://")
    created.conf.update(
        broker_transport_options=peers.theirs,
        task_default_queue=peers.queue,
        broker_connection_retry_on_startup=False,
        worker_hijack_root_logger=False,
    )
    yield created
    created.close()
    signal.disconnect(leaves_logging_alone)
    require_module("kombu.pools").reset()


def test_a_celery_task_is_received(peers: Peers, application: Any) -> None:
    client = peers.connect()
    sent = application.send_task("add", [1, 2], {"word": "grün"}, countdown=0)
    delivery = next_delivery(client, peers.queue)
    headers = delivery.message.properties.headers
    assert (headers["task"], headers["id"]) == ("add", sent.id)
    arguments, named, _ = json.loads(delivery.message.body)
    assert (arguments, named) == ([1, 2], {"word": "grün"})
    client.channel.ack(delivery.tag)
    assert is_quiet(client)
    assert client.channel.call(QueueDeclare(peers.queue, passive=True)).message_count == 0


def test_celery_runs_a_task_published_by_this_client(peers: Peers, application: Any) -> None:
    done = threading.Event()
    calls: list[Any] = []

    def add(*arguments: int) -> None:
        calls.append(arguments)
        done.set()

    application.task(name="add", shared=False)(add)
    client = peers.connect()
    # Celery's message protocol, version 2.
    number = secrets.token_hex(8)
    headers = {"lang": "py", "task": "add", "id": number, "root_id": number, "parent_id": None}
    values = {"correlation_id": number, "content_encoding": "utf-8"}
    body = json.dumps([[1, 2], {}, {"callbacks": None}]).encode()
    kind = "application/json"
    client.publish(peers.queue, body, headers=headers, content_type=kind, **values)
    client.connection.close()
    start_worker = require_module("celery.contrib.testing.worker").start_worker
    with start_worker(application, pool="solo", perform_ping_check=False, shutdown_timeout=TIMEOUT):
        assert done.wait(TIMEOUT)
    assert calls == [(1, 2)]


def test_key_names_follow_kombus_options() -> None:
    assert KombuNames.from_options({}) is None
    names = KombuNames.from_options({"envelope": "kombu"})
    assert names is not None
    assert names.list_keys("q") == ["q", "q\x06\x163", "q\x06\x166", "q\x06\x169"]
    assert [names.list_index(each) for each in (None, 0, 2, 3, 5, 8, 9, 255)] == [
        0,
        0,
        0,
        1,
        1,
        2,
        3,
        3,
    ]
    options = {"priority_steps": [5, 0], "sep": ":", "global_keyprefix": "p."}
    names = KombuNames.from_options({"envelope": "kombu", **options})
    assert names is not None
    assert names.list_keys("q") == ["p.q", "p.q:5"]
    assert names.private_prefix("mine") == "p.mine-kombu"
    with pytest.raises(ValueError, match="priority_steps"):
        KombuNames.from_options({"envelope": "kombu", "priority_steps": [1]})
