"""The lease behaviour that every backend must provide."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import BasicQos, ExchangeDeclare, QueueBind, QueueDeclare
from minibroker_client import exceptions

from ...support.waiting import TIMEOUT
from ..transport.clients import TransportClient
from .namespaces import SHORT

if TYPE_CHECKING:
    from collections.abc import Callable

    OpenClient = Callable[..., TransportClient]


@pytest.fixture
def open_client(connect_to_each_backend: OpenClient) -> OpenClient:
    return connect_to_each_backend


def stop_renewing(client: TransportClient) -> None:
    """Stop renewing a client's leases, as if its process were suspended."""
    connection: Any = client.connection
    connection.backend.renewer.stop()


def next_delivery(client: TransportClient, seconds: float = TIMEOUT) -> Any:
    """Return the next delivery to the client's consumer."""
    count = len(client.deliveries)
    end = time.monotonic() + seconds
    while len(client.deliveries) == count:
        client.connection.drain(max(0.0, end - time.monotonic()))
    return client.deliveries[-1]


def sleep_past_lease(delivery: Any) -> None:
    """Sleep until the lease expires by the local clock, which decides if the backend cannot."""
    time.sleep(max(0.0, delivery.deadline - time.monotonic()))


def is_quiet(client: TransportClient, seconds: float) -> bool:
    """Return whether no message is delivered within `seconds`."""
    count = len(client.deliveries)
    with suppress(TimeoutError):
        client.connection.drain(seconds)
    return len(client.deliveries) == count


def deaths(delivery: Any) -> list[tuple[str, str]]:
    headers = delivery.message.properties.headers
    return [(death["queue"], death["reason"]) for death in headers["x-death"]]


@pytest.mark.integration
def test_a_dead_consumers_messages_are_redelivered_when_their_leases_expire(
    open_client: OpenClient,
) -> None:
    dead, other = open_client(), open_client()
    dead.channel.call(QueueDeclare("q"))
    dead.publish("q", b"work")
    dead.channel.consume("q", dead.deliveries.append)
    first = next_delivery(dead)
    assert not first.redelivered
    stop_renewing(dead)
    other.channel.consume("q", other.deliveries.append)
    again = next_delivery(other)
    assert (again.message.body, again.redelivered) == (b"work", True)
    sleep_past_lease(first)
    with pytest.raises(exceptions.LeaseLost):
        dead.channel.ack(first.tag)
    other.channel.ack(again.tag)
    other.channel.close()
    assert open_client().channel.call(QueueDeclare("q", passive=True)).message_count == 0


@pytest.mark.integration
def test_a_late_ack_does_not_settle_another_consumers_delivery(open_client: OpenClient) -> None:
    late, other = open_client(), open_client()
    late.channel.call(QueueDeclare("q"))
    late.publish("q", b"work")
    late.channel.consume("q", late.deliveries.append)
    first = next_delivery(late)
    stop_renewing(late)
    other.channel.consume("q", other.deliveries.append)
    again = next_delivery(other)
    sleep_past_lease(first)
    with pytest.raises(exceptions.LeaseLost):
        late.channel.ack(first.tag)
    other.channel.reject(again.tag, requeue=True)
    assert next_delivery(other).message.body == b"work"


@pytest.mark.integration
def test_a_lease_is_renewed_as_long_as_the_work_takes(open_client: OpenClient) -> None:
    worker, other = open_client(), open_client()
    worker.channel.call(QueueDeclare("q"))
    worker.publish("q")
    worker.channel.consume("q", worker.deliveries.append)
    delivery = next_delivery(worker)
    other.channel.consume("q", other.deliveries.append)
    assert is_quiet(other, SHORT * 2)
    worker.channel.ack(delivery.tag)
    assert is_quiet(other, 0)


def test_a_requeued_message_is_redelivered_immediately(open_client: OpenClient) -> None:
    first, other = open_client(60), open_client(60)
    first.channel.call(QueueDeclare("q"))
    first.publish("q")
    first.channel.consume("q", first.deliveries.append, tag="mine")
    delivery = next_delivery(first)
    first.channel.call(BasicQos(prefetch_count=1))
    first.channel.cancel("mine")
    other.channel.consume("q", other.deliveries.append)
    first.channel.nack(delivery.tag)
    assert next_delivery(other).redelivered


def test_prefetched_messages_are_requeued_when_the_connection_closes(
    open_client: OpenClient,
) -> None:
    first, other = open_client(60), open_client(60)
    first.channel.call(QueueDeclare("q"))
    for number in range(3):
        first.publish("q", b"%d" % number)
    first.channel.consume("q", first.deliveries.append)
    next_delivery(first)
    first.connection.close()
    other.channel.consume("q", other.deliveries.append)
    bodies = {next_delivery(other).message.body for _ in range(3)}
    assert bodies == {b"0", b"1", b"2"}


def test_a_rejected_message_is_dead_lettered_with_its_history(open_client: OpenClient) -> None:
    client = open_client()
    client.channel.call(ExchangeDeclare("dead", "topic"))
    client.channel.call(QueueDeclare("graves"))
    client.channel.call(QueueBind("graves", "dead", "#"))
    client.channel.call(QueueDeclare("q", arguments={"x-dead-letter-exchange": "dead"}))
    client.publish("q", b"bad", headers={"mine": 1})
    client.channel.consume("q", client.deliveries.append)
    client.channel.reject(next_delivery(client).tag, requeue=False)
    client.channel.consume("graves", client.deliveries.append)
    grave = next_delivery(client)
    assert deaths(grave) == [("q", "rejected")]
    assert grave.message.properties.headers["mine"] == 1
    assert (grave.message.exchange, grave.message.routing_key) == ("dead", "q")


def test_a_message_that_expired_is_dead_lettered_and_not_delivered(open_client: OpenClient) -> None:
    client = open_client()
    client.channel.call(QueueDeclare("graves"))
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "graves"}
    client.channel.call(QueueDeclare("q", arguments={**arguments, "x-message-ttl": 3_600_000}))
    client.publish("q", b"soon", expiration="1")
    client.publish("q", b"later", expiration="60000")
    client.channel.consume("q", client.deliveries.append)
    client.channel.consume("graves", client.deliveries.append)
    found = {next_delivery(client).message.body, next_delivery(client).message.body}
    assert found == {b"soon", b"later"}
    [grave] = [each for each in client.deliveries if each.message.body == b"soon"]
    assert deaths(grave) == [("q", "expired")]


@pytest.mark.integration
def test_a_delayed_message_is_delivered_when_due(open_client: OpenClient) -> None:
    client = open_client()
    arguments = {"x-delayed-type": "fanout"}
    client.channel.call(ExchangeDeclare("later", "x-delayed-message", arguments=arguments))
    client.channel.call(QueueDeclare("q"))
    client.channel.call(QueueBind("q", "later"))
    long, short = (client.channel.properties({"headers": {"x-delay": ms}}) for ms in (600_000, 600))
    client.channel.consume("q", client.deliveries.append)
    client.channel.publish("later", "", b"overtaken", long)
    client.publish("q", b"at once")
    assert next_delivery(client).message.body == b"at once"
    start_time = time.monotonic()
    client.channel.publish("later", "", b"delayed", short)
    assert next_delivery(client).message.body == b"delayed"
    assert time.monotonic() - start_time >= 0.5


def test_higher_priorities_come_first(open_client: OpenClient) -> None:
    client = open_client()
    assert client.transport.capabilities.priority
    client.channel.call(QueueDeclare("q", arguments={"x-max-priority": 9}))
    for priority in (0, 9, 5, 200):
        client.publish("q", b"%d" % priority, priority=priority)
    found = []
    for _ in range(4):
        got = client.channel.get("q", no_ack=True)
        assert got is not None
        found.append(got.delivery.message.body)
    assert found == [b"9", b"200", b"5", b"0"]


def test_a_message_over_the_delivery_limit_is_dead_lettered(open_client: OpenClient) -> None:
    client = open_client()
    assert client.transport.capabilities.delivery_count
    client.channel.call(QueueDeclare("graves"))
    arguments = {
        "x-queue-type": "quorum",
        "x-delivery-limit": 2,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "graves",
    }
    client.channel.call(QueueDeclare("q", durable=True, arguments=arguments))
    client.publish("q")
    client.channel.consume("q", client.deliveries.append)
    counts = []
    for _ in range(3):
        delivery = next_delivery(client)
        counts.append((delivery.message.properties.headers or {}).get("x-delivery-count"))
        client.channel.nack(delivery.tag)
    assert counts == [None, 1, 2]
    client.channel.consume("graves", client.deliveries.append)
    assert deaths(next_delivery(client)) == [("q", "delivery_limit")]


def test_a_fanout_reaches_queues_bound_by_any_client(open_client: OpenClient) -> None:
    producer, consumer = open_client(), open_client()
    producer.channel.call(ExchangeDeclare("news", "fanout"))
    for queue in ("one", "two"):
        consumer.channel.call(QueueDeclare(queue))
        consumer.channel.call(QueueBind(queue, "news"))
        consumer.channel.consume(queue, consumer.deliveries.append)
    producer.channel.publish("news", "", b"hello", producer.channel.properties({}))
    assert [next_delivery(consumer).message.body for _ in range(2)] == [b"hello", b"hello"]


def test_headers_and_topics_route_as_in_the_broker(open_client: OpenClient) -> None:
    client = open_client()
    channel = client.channel
    channel.call(ExchangeDeclare("h", "headers"))
    channel.call(ExchangeDeclare("t", "topic"))
    channel.call(QueueDeclare("matched"))
    channel.call(
        QueueBind("matched", "h", "", arguments={"x-match": "all", "kind": "a", "size": 3})
    )
    channel.call(QueueBind("matched", "t", "*.done.#"))
    record = channel.properties
    channel.publish("h", "", b"h1", record({"headers": {"kind": "a", "size": 3}}))
    channel.publish("h", "", b"h2", record({"headers": {"kind": "a", "size": 4}}))
    channel.publish("t", "x.done.a.b", b"t1", record({}))
    channel.publish("t", "x.y.done", b"t2", record({}))
    channel.consume("matched", client.deliveries.append)
    assert {next_delivery(client).message.body, next_delivery(client).message.body} == {
        b"h1",
        b"t1",
    }
    assert is_quiet(client, 0)


def test_all_properties_and_any_body_round_trip(open_client: OpenClient) -> None:
    client = open_client()
    client.channel.call(QueueDeclare("q"))
    values = {
        "content_type": "text/plain", "content_encoding": "utf-8", "delivery_mode": 2,
        "priority": 7, "correlation_id": "c", "reply_to": "r", "expiration": "60000",
        "message_id": "m", "timestamp": 1_700_000_000, "type": "t", "user_id": "guest",
        "app_id": "a", "cluster_id": "cl",
        "headers": {
            "text": "gr\u00fc\u00df\n", "list": [1, {"a": None}], "bytes": b"\x00\xff", "x": 1.5
        },
    }  # fmt: skip
    bodies = [b"", b"text", bytes(range(256)), "\u00fc\ufffe".encode()]
    for body in bodies:
        client.publish("q", body, **values)
    client.channel.consume("q", client.deliveries.append)
    found = [next_delivery(client).message for _ in bodies]
    assert {message.body for message in found} == set(bodies)
    for message in found:
        for name, value in values.items():
            sent = getattr(message.properties, name)
            assert (sent.timestamp() if name == "timestamp" else sent) == value


def test_a_lost_connections_messages_are_requeued_by_its_replacement(
    open_client: OpenClient,
) -> None:
    first, second = open_client(60), open_client(60)
    first.channel.call(QueueDeclare("q"))
    first.publish("q")
    first.channel.consume("q", first.deliveries.append)
    delivery = next_delivery(first)
    lost: Any = first.connection
    lost.backend.on_backend_lost(RuntimeError("the cable was cut"))
    second.channel.continue_delivery_tags(first.channel)
    with pytest.raises(exceptions.LeaseLost):
        second.channel.ack(delivery.tag)
    second.channel.consume("q", second.deliveries.append)
    assert next_delivery(second, 70).redelivered
