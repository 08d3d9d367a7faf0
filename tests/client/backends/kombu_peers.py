"""Base test class for Kombu and MiniBroker clients that share the queues of a backend."""

from __future__ import annotations

import json
import secrets
import time
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import BasicQos, ExchangeDeclare, QueueBind, QueueDeclare
from minibroker_client import exceptions
from minibroker_client.settings.parameters import Parameters
from minibroker_client.transport import get_transport

from ...support.installed import require_module
from ...support.waiting import TIMEOUT
from ..transport.clients import TransportClient

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["SHORT", "KombuContract", "Peers", "is_quiet", "next_delivery", "stop_renewing"]

kombu = require_module("kombu")
SHORT = 1
"""The duration, in seconds, of a lease that a test lets expire."""


class Peers:
    """Kombu and MiniBroker clients in one namespace. `theirs` and `ours` are transport options."""

    def __init__(
        self, url: str, kombu_url: str, ours: Mapping[str, Any], theirs: Mapping[str, Any]
    ) -> None:
        self.url = url
        self.kombu_url = kombu_url
        self.ours = dict(ours)
        self.theirs = dict(theirs)
        self.queue = f"q{secrets.token_hex(6)}"
        self._stack = ExitStack()

    def connect(self, **options: Any) -> TransportClient:
        """Connect a MiniBroker client that uses Kombu's envelope, and declare the queue."""
        given = {"envelope": "kombu", **self.ours, **options}
        address = Parameters().with_url(self.url).address(given)
        client = TransportClient(get_transport(address.transport), address)
        self._stack.callback(client.connection.close)
        client.channel.call(QueueDeclare(self.queue))
        return client

    def kombu(self) -> Any:
        """Return a new Kombu connection."""
        connection = kombu.Connection(self.kombu_url, transport_options=dict(self.theirs))
        self._stack.callback(connection.release)
        return connection

    def kombu_queue(self) -> Any:
        """Return the queue as a Kombu program declares it, bound to an exchange of its name."""
        exchange = kombu.Exchange(self.queue, "direct")
        return kombu.Queue(self.queue, exchange, routing_key=self.queue)

    def kombu_publish(self, body: Any, **values: Any) -> None:
        """Publish a message with Kombu."""
        queue = self.kombu_queue()
        with self.kombu() as connection, connection.Producer() as producer:
            producer.publish(
                body, exchange=queue.exchange, routing_key=self.queue, declare=[queue], **values
            )

    def kombu_receive(self, action: str = "ack", seconds: float = TIMEOUT) -> Any:
        """Receive the next message with Kombu, and settle it with the method named by `action`."""
        found: list[Any] = []
        with self.kombu() as connection:
            channel = connection.channel()
            queues, callbacks = [self.kombu_queue()], [lambda _, message: found.append(message)]
            with connection.Consumer(queues, channel=channel, callbacks=callbacks):
                channel.basic_qos(0, 1, False)
                while not found:
                    connection.drain_events(timeout=seconds)
                getattr(found[0], action)()
        return found[0]

    def close(self) -> None:
        """Close all connections."""
        self._stack.close()


def stop_renewing(client: TransportClient) -> None:
    """Stop renewing a client's leases, as if its process were suspended."""
    connection: Any = client.connection
    connection.backend.renewer.stop()


def next_delivery(client: TransportClient, queue: str) -> Any:
    """Return the next delivery from a queue, starting a consumer if none has arrived yet."""
    count = len(client.deliveries)
    if not count:
        client.channel.consume(queue, client.deliveries.append)
    end = time.monotonic() + TIMEOUT
    while len(client.deliveries) == count:
        client.connection.drain(max(0.0, end - time.monotonic()))
    return client.deliveries[count]


def is_quiet(client: TransportClient, seconds: float = 0.0) -> bool:
    """Return whether no further message is delivered within `seconds`."""
    count = len(client.deliveries)
    with suppress(TimeoutError):
        client.connection.drain(seconds)
    return len(client.deliveries) == count


class KombuContract:
    """Tests for every backend. The subclass's module provides the `peers` fixture."""

    def test_a_kombu_message_is_received_with_its_properties(self, peers: Peers) -> None:
        client = peers.connect()
        values = {"correlation_id": "c", "reply_to": "r", "expiration": 60, "priority": 3}
        peers.kombu_publish({"a": [1, "grün"]}, headers={"h": 1}, **values)
        delivery = next_delivery(client, peers.queue)
        message, found = delivery.message, delivery.message.properties
        assert json.loads(message.body) == {"a": [1, "grün"]}
        assert (message.exchange, message.routing_key) == (peers.queue, peers.queue)
        assert (found.content_type, found.content_encoding) == ("application/json", "utf-8")
        assert (found.correlation_id, found.reply_to, found.priority) == ("c", "r", 3)
        assert (found.headers, found.expiration, found.delivery_mode) == ({"h": 1}, "60000", 2)
        assert not delivery.redelivered
        client.channel.ack(delivery.tag)
        assert is_quiet(client)
        assert client.channel.call(QueueDeclare(peers.queue, passive=True)).message_count == 0

    def test_a_binary_kombu_body_is_received_unchanged(self, peers: Peers) -> None:
        client = peers.connect()
        body = bytes(range(256))
        peers.kombu_publish(body, content_type="application/data", content_encoding="binary")
        assert next_delivery(client, peers.queue).message.body == body

    def test_kombu_receives_a_published_message(self, peers: Peers) -> None:
        client = peers.connect()
        values = {"correlation_id": "c", "reply_to": "r", "priority": 3, "headers": {"h": [1]}}
        json_text = {"content_type": "application/json", "content_encoding": "utf-8"}
        client.publish(peers.queue, b'{"a": 1}', **json_text, **values)
        assert is_quiet(client)  # flushes the publish
        message = peers.kombu_receive()
        assert message.payload == {"a": 1}
        assert message.headers == {"h": [1]}
        assert (message.properties["correlation_id"], message.properties["reply_to"]) == ("c", "r")
        assert message.properties["priority"] == 3
        assert client.channel.call(QueueDeclare(peers.queue, passive=True)).message_count == 0

    def test_a_publish_reaches_a_queue_that_only_kombu_uses(self, peers: Peers) -> None:
        client = peers.connect()
        peers.queue += "-reply"
        peers.kombu_publish("first")
        peers.kombu_receive()
        client.publish(peers.queue, b"reply", content_type="text/plain")
        assert peers.kombu_receive().payload == "reply"

    def test_kombu_receives_a_requeued_message(self, peers: Peers) -> None:
        client = peers.connect()
        client.publish(peers.queue, b"work", content_type="text/plain")
        delivery = next_delivery(client, peers.queue)
        client.channel.call(BasicQos(prefetch_count=1))
        client.channel.close()
        assert not delivery.redelivered
        assert peers.kombu_receive().payload == "work"

    def test_a_message_requeued_by_kombu_is_marked_redelivered(self, peers: Peers) -> None:
        client = peers.connect()
        peers.kombu_publish("work")
        peers.kombu_receive("requeue")
        delivery = next_delivery(client, peers.queue)
        assert (delivery.message.body, delivery.redelivered) == (b"work", True)

    def test_a_lease_hides_a_message_from_kombu_until_it_ends(self, peers: Peers) -> None:
        dead, other = peers.connect(lease=3), peers.connect(lease=3)  # outlasts Kombu's attempt
        peers.kombu_publish("work")
        first = next_delivery(dead, peers.queue)
        stop_renewing(dead)
        with pytest.raises(TimeoutError):
            peers.kombu_receive(seconds=0.2)
        again = next_delivery(other, peers.queue)
        assert (again.message.body, again.redelivered) == (first.message.body, True)
        with pytest.raises(exceptions.LeaseLost):
            dead.channel.ack(first.tag)
        other.channel.ack(again.tag)
        assert is_quiet(other)

    def test_a_delayed_message_is_delivered_when_due(self, peers: Peers) -> None:
        client = peers.connect()
        name = f"later-{peers.queue}"
        arguments = {"x-delayed-type": "fanout"}
        client.channel.call(ExchangeDeclare(name, "x-delayed-message", arguments=arguments))
        client.channel.call(QueueBind(peers.queue, name))
        long, short = (
            client.channel.properties({"headers": {"x-delay": ms}}) for ms in (600_000, 500)
        )
        client.channel.publish(name, "", b"overtaken", long)
        client.publish(peers.queue, b"at once")
        assert next_delivery(client, peers.queue).message.body == b"at once"
        start_time = time.monotonic()
        client.channel.publish(name, "", b"delayed", short)
        assert next_delivery(client, peers.queue).message.body == b"delayed"
        assert time.monotonic() - start_time >= 0.4
