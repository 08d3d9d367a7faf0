"""A queue that is missing in the backend, or forbidden, is reported and does not look idle."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete, QueuePurge
from minibroker_client import Connection, Worker, aio, exceptions
from minibroker_client.backends import redis
from minibroker_client.backends.core.expiry import MAX_SWEEP_INTERVAL, sweep
from minibroker_client.backends.core.missing_queues import MissingQueues
from minibroker_client.remote import RemoteTransport
from minibroker_client.remote.driver import QueueForbidden, QueueMissing

from .fake import FEATURES, FakeBackend, FakeDriver

MISSING, FORBIDDEN = QueueMissing("shop-q is missing"), QueueForbidden("shop-q is forbidden")
EXPIRING = {"x-message-ttl": 1000, "x-dead-letter-exchange": ""}


def reject(driver, method, error):
    def fail(*_):
        driver.calls.append((method,))
        raise error

    setattr(driver, method, fail)


@pytest.mark.parametrize("error", [MISSING, FORBIDDEN])
def test_declaring_publishing_and_receiving_need_no_count(client, error, caplog):
    reject(client.driver, "size", error)
    client.channel.call(QueueDeclare("q"))
    client.publish("q", b"first")
    client.publish("q", b"second")
    assert client.channel.get("q").delivery.message.body == b"first"
    client.consume()
    assert client.drain_all() == [b"second"]
    assert not caplog.records


def test_a_forbidden_count_is_requested_and_reported_once(client, caplog):
    reject(client.driver, "size", FORBIDDEN)
    for _ in range(2):
        assert client.channel.call(QueueDeclare("q", passive=True)).message_count == 0
    assert len(client.driver.pop_calls("size")) == 1
    assert caplog.messages == ["queue 'q' is reported with 0 messages: shop-q is forbidden"]


def test_receiving_does_not_count_by_downloading_messages(client):
    client.driver.features = replace(FEATURES, size_is_expensive=True)
    client.publish("q", b"job")
    assert client.channel.get("q") is not None
    client.consume()
    assert client.driver.pop_calls("size") == []


@pytest.mark.parametrize(
    ("method", "error", "operation", "raised"),
    [
        ("size", MISSING, QueueDeclare("q", passive=True), exceptions.NotFound),
        ("purge", MISSING, QueuePurge("q"), exceptions.NotFound),
        ("purge", FORBIDDEN, QueuePurge("q"), exceptions.AccessRefused),
        ("size", FORBIDDEN, QueueDelete("q", if_empty=True), exceptions.AccessRefused),
    ],
)
def test_an_operation_fails_with_the_queues_real_name(client, method, error, operation, raised):
    reject(client.driver, method, error)
    with pytest.raises(raised, match="shop-q"):
        client.channel.call(operation)
    assert not client.connection.closed


@pytest.mark.parametrize(
    ("method", "operation"),
    [
        ("put", lambda client: client.publish("q")),
        ("lease", lambda client: client.channel.get("q")),
        ("lease", lambda client: client.hold(0)),
    ],
)
def test_forbidden_traffic_ends_the_connection_so_that_a_key_can_be_replaced(
    client, method, operation
):
    reject(client.driver, method, FORBIDDEN)
    with pytest.raises(exceptions.ConnectionForced, match="shop-q is forbidden"):
        operation(client)


@pytest.mark.parametrize(("error", "warnings"), [(MISSING, 0), (FORBIDDEN, 1)])
def test_the_expiry_sweep_skips_a_queue_that_it_cannot_read(client, error, warnings, caplog):
    client.channel.call(QueueDeclare("step", arguments=EXPIRING))
    reject(client.driver, "lease_expired", error)
    assert sweep(client.backend.vhost.expiring) == MAX_SWEEP_INTERVAL
    assert len(caplog.records) == warnings


@pytest.fixture
def driver(monkeypatch):
    """Return the driver that `redis://` connects to."""
    driver = FakeDriver(FakeBackend())
    monkeypatch.setattr(redis, "transport", RemoteTransport(lambda _: driver, FEATURES))
    return driver


def test_qsize_raises_instead_of_reporting_a_forbidden_count_as_zero(driver):
    reject(driver, "size", FORBIDDEN)
    with Connection("redis://") as connection:
        orders = connection.SimpleQueue("q")
        with pytest.raises(exceptions.AccessRefused, match="shop-q is forbidden"):
            orders.qsize()


@pytest.mark.parametrize("options", [{}, {"confirm_window": 10}])
def test_a_nack_has_the_backends_reason(driver, options):
    driver.rejected_bodies.add(b"job")

    def publish_and_wait(connection):
        connection.SimpleQueue("q").put(b"job")
        connection.default_channel.wait_for_confirms()

    with (
        Connection(
            "redis://", transport_options={"confirm_publish": True, **options}
        ) as connection,
        pytest.raises(exceptions.MessageNacked, match="b'job' is refused"),
    ):
        publish_and_wait(connection)


def test_an_asyncio_nack_has_the_backends_reason(driver):
    driver.rejected_bodies.add(b"job")

    async def publish():
        async with await aio.connect("redis://") as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            await channel.default_exchange.publish(b"job", "q")

    with pytest.raises(exceptions.MessageNacked, match="b'job' is refused"):
        asyncio.run(publish())


def test_a_worker_warns_at_its_start_if_the_dead_letter_queue_is_missing(driver, caplog):
    reject(driver, "size", MISSING)
    worker = Worker("redis://")
    worker.handler("q")(str)
    with worker:
        assert "failed messages cannot be moved to 'q.dead': shop-q is missing" in caplog.messages


def test_a_missing_queue_is_logged_once_after_the_grace_period(clock, caplog):
    missing = MissingQueues(10)
    for seconds, logged in [(0, 0), (9, 0), (1, 1), (100, 1)]:
        clock.sleep(seconds)
        missing.report("q", "shop-q is missing")
        assert len(caplog.records) == logged
