"""Sharing MongoDB queues with Kombu programs."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

import pymongo
import pytest

from minibroker.wire.amqp.spec import (
    BasicQos,
    ExchangeDeclare,
    ExchangeDelete,
    QueueBind,
    QueueDelete,
    QueuePurge,
)
from minibroker_client.backends.mongodb.documents import hidden_queue_name

from ....support.installed import require_module
from ....support.servers.shared import shared_server
from ..kombu_peers import KombuContract, Peers, is_quiet, next_delivery

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.filterwarnings("default")  # Kombu's warnings


@pytest.fixture
def peers(third_party_server: None, kombu_clients: None) -> Iterator[Peers]:
    server = shared_server("mongodb")
    url = f"mongodb://{server.host}:{server.port}/t{secrets.token_hex(6)}"
    created = Peers(url, url, {}, {"polling_interval": 0.02})
    yield created
    created.close()


@pytest.fixture
def database(peers: Peers) -> Iterator[Any]:
    with pymongo.MongoClient[Any](peers.url) as client:
        yield client[peers.url.rpartition("/")[2]]


class TestOnMongoDB(KombuContract):
    """The Kombu interoperability tests, on MongoDB."""

    def test_the_highest_priority_comes_first(self, peers: Peers) -> None:
        client = peers.connect()
        for priority in (0, 9, 4, 200):
            kind = "text/plain"
            client.publish(peers.queue, b"%d" % priority, priority=priority, content_type=kind)
        assert is_quiet(client)
        assert [peers.kombu_receive().payload for _ in range(2)] == ["9", "200"]
        assert [next_delivery(client, peers.queue).message.body for _ in range(2)] == [b"4", b"0"]

    def test_documents_use_kombus_format(self, peers: Peers, database: Any) -> None:
        client = peers.connect()
        client.publish(peers.queue, priority=2)
        assert is_quiet(client)
        [found] = database.messages.find()
        assert set(found) == {"_id", "payload", "queue", "priority"}
        assert (found["queue"], found["priority"]) == (peers.queue, 7)

    def test_a_leased_document_has_a_hidden_queue_name(self, peers: Peers, database: Any) -> None:
        client = peers.connect()
        peers.kombu_publish("work")
        delivery = next_delivery(client, peers.queue)
        assert [each["queue"] for each in database.messages.find()] == [
            hidden_queue_name(peers.queue)
        ]
        client.channel.nack(delivery.tag)
        assert next_delivery(client, peers.queue).redelivered
        client.channel.call(QueueDelete(peers.queue))
        assert database.messages.count_documents({}) == 0

    @pytest.mark.parametrize("kind", ["direct", "topic"])
    def test_kombu_routes_by_bindings_declared_by_this_client(
        self, peers: Peers, database: Any, kind: str
    ) -> None:
        client = peers.connect()
        name = f"x-{peers.queue}"
        client.channel.call(ExchangeDeclare(name, kind))
        for _ in range(2):
            client.channel.call(QueueBind(peers.queue, name, "a.b" if kind == "direct" else "a.*"))
        with peers.kombu() as connection:
            exchange = require_module("kombu").Exchange(name, kind)
            with connection.Producer(exchange=exchange) as producer:
                producer.publish("in vain", routing_key="b")
                producer.publish("hello", routing_key="a.b")
        message = next_delivery(client, peers.queue).message
        assert (message.body, message.exchange, message.routing_key) == (b"hello", name, "a.b")
        assert is_quiet(client)
        assert database.messages.routing.count_documents({"exchange": name}) == 1
        client.channel.call(ExchangeDelete(name))
        assert database.messages.routing.count_documents({"exchange": name}) == 0

    def test_purge_deletes_ready_messages_and_keeps_leased_ones(
        self, peers: Peers, database: Any
    ) -> None:
        client = peers.connect()
        client.channel.call(BasicQos(prefetch_count=1))
        for _ in range(3):
            client.publish(peers.queue)
        delivery = next_delivery(client, peers.queue)
        assert client.channel.call(QueuePurge(peers.queue)).message_count == 2
        client.channel.ack(delivery.tag)
        assert is_quiet(client)
        assert database.messages.count_documents({}) == 0

    def test_a_payload_without_an_envelope_is_read_as_a_foreign_message(
        self, peers: Peers, database: Any
    ) -> None:
        client = peers.connect()
        for payload in ("text", b"\xff", 5):
            row = {"queue": peers.queue, "payload": payload, "priority": 9}
            database.messages.insert_one(row)
        found = {next_delivery(client, peers.queue).message.body for _ in range(3)}
        assert found == {b"text", b"\xff", b"5"}
