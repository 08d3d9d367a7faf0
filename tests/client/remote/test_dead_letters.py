"""Expiry, delivery limits and dead-lettering, including in queues without consumers."""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete
from minibroker_client import exceptions
from minibroker_client.remote.expiry import MAX_SWEEP_INTERVAL, sweep
from minibroker_client.settings.parameters import Parameters
from minibroker_client.transport import get_transport

from ..transport.side import Side
from .places import howto_driver

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from .fake import Clock, FakeBackend, FakeSide

    Opened = Callable[..., FakeSide]

DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "graves"}
STEP = {"x-message-ttl": 50, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "after"}


def deaths(side: FakeSide, queue: str) -> list[tuple[str, str]]:
    [kept] = side.driver.system.queues[queue]
    headers: Any = kept.outgoing.message.headers
    return [(each["queue"], each["reason"]) for each in headers["x-death"]]


def declare_dying(side: FakeSide, **arguments: Any) -> None:
    side.channel.call(QueueDeclare("graves"))
    side.channel.call(QueueDeclare("dying", durable=True, arguments={**DEAD, **arguments}))


@pytest.fixture
def on_sqlite(tmp_path: Path) -> Any:
    url = f"{howto_driver()}:///{tmp_path}/queues.db"
    side = Side(get_transport("sqlite"), Parameters().with_url(url).address({}))
    side.channel.call(QueueDeclare("after"))
    side.channel.call(QueueDeclare("step", arguments=STEP))
    yield side
    side.connection.close()


def bodies(side: Side) -> list[bytes]:
    return [delivery.message.body for delivery in side.deliveries]


def test_an_expired_message_is_dead_lettered_and_not_delivered(
    side: FakeSide, clock: Clock, system: FakeBackend
) -> None:
    declare_dying(side, **{"x-message-ttl": 1000})
    side.publish("dying", b"old")
    clock.seconds += 1
    side.publish("dying", b"new")
    side.consume("dying")
    assert side.drain_all() == [b"new"]
    assert system.bodies("graves") == [b"old"]
    assert deaths(side, "graves") == [("dying", "expired")]


def test_the_shorter_ttl_applies(side: FakeSide, clock: Clock, system: FakeBackend) -> None:
    declare_dying(side, **{"x-message-ttl": 5000})
    begun = clock.time_ns() // 1_000_000
    side.publish("dying", expiration="2000")
    side.publish("dying", expiration="9000")
    expires = [each.outgoing.expires for each in system.queues["dying"]]
    assert expires == [begun + 2000, begun + 5000]


def test_a_message_over_the_delivery_limit_is_dead_lettered(
    side: FakeSide, system: FakeBackend
) -> None:
    declare_dying(side, **{"x-queue-type": "quorum", "x-delivery-limit": 1})
    side.publish("dying", b"bad")
    side.consume("dying")
    for count in (None, 1):
        [body] = side.drain_all()
        headers = side.deliveries[-1].message.properties.headers or {}
        assert (body, headers.get("x-delivery-count")) == (b"bad", count)
        side.channel.nack(side.deliveries[-1].tag)
    assert side.drain_all() == []
    assert deaths(side, "graves") == [("dying", "delivery_limit")]
    message = system.queues["graves"][0].outgoing.message
    assert "x-delivery-count" not in message.headers


def test_get_skips_overdue_messages(side: FakeSide, clock: Clock, system: FakeBackend) -> None:
    declare_dying(side)
    side.publish("dying", b"old", expiration="1")
    side.publish("dying", b"new")
    clock.seconds += 1
    got = side.channel.get("dying", no_ack=True)
    assert got is not None
    assert (got.delivery.message.body, got.message_count) == (b"new", 0)
    assert system.bodies("graves") == [b"old"]
    assert system.queues["dying"] == []
    assert side.channel.get("dying") is None


def test_a_dead_letter_is_stored_in_its_target_before_it_leaves_its_source(side: FakeSide) -> None:
    side.channel.call(QueueDeclare("graves"))
    side.channel.call(QueueDeclare("dying", arguments=DEAD))
    side.publish("dying", b"bad")
    side.consume("dying")
    side.drain_all()
    side.driver.calls.clear()
    side.channel.reject(1, requeue=False)
    put, ack = side.driver.taken("put", "ack")
    assert (put, ack) == (("put", ("graves", b"bad")), ("ack", b"bad"))


def test_a_dead_letter_that_cannot_be_put_stays_in_its_source_queue(side: FakeSide) -> None:
    side.channel.call(QueueDeclare("graves"))
    side.channel.call(QueueDeclare("dying", arguments=DEAD))
    side.publish("dying", b"bad")
    side.consume("dying")
    side.drain_all()
    side.driver.fails.add("put")
    with pytest.raises(exceptions.ConnectionForced):
        side.channel.reject(1, requeue=False)
    system = side.driver.system
    assert side.driver.taken("ack") == []
    system.lose_leases()
    assert system.bodies("dying") == [b"bad"]


def test_a_dead_letter_stays_in_its_source_queue_if_the_backend_is_full(side: FakeSide) -> None:
    side.channel.declare_queue("graves")
    side.channel.declare_queue("dying", arguments=DEAD)
    side.publish("dying", b"bad")
    side.consume("dying")
    side.drain_all()
    side.driver.refuses, side.driver.is_full = {b"bad"}, True
    with pytest.raises(exceptions.ConnectionForced, match="b'bad' is refused"):
        side.channel.reject(1, requeue=False)
    assert side.driver.taken("ack") == []


def test_a_rejected_dead_letter_is_logged_and_does_not_fail_the_consumer(
    side: FakeSide, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    side.channel.call(QueueDeclare("graves"))
    side.channel.call(QueueDeclare("dying", arguments=DEAD))
    side.publish("dying", b"bad", expiration="1")
    side.publish("dying", b"good")
    clock.seconds += 1
    side.driver.refuses = {b"bad"}
    side.consume("dying")
    with caplog.at_level(logging.WARNING):
        assert side.drain_all() == [b"good"]
    assert [each.getMessage() for each in caplog.records] == [
        "queue 'graves' rejected a dead letter (b'bad' is refused): it stays in queue 'dying'"
    ]
    assert side.driver.system.bodies("dying") == [b"bad"]


def test_a_late_dead_letter_is_not_acked_in_its_queue(
    side: FakeSide, clock: Clock, system: FakeBackend
) -> None:
    side.hold(1)
    clock.seconds += side.driver.lease_seconds + 1
    with pytest.raises(exceptions.LeaseLost):
        side.channel.reject(1, requeue=False)
    assert side.driver.taken("ack", "nack") == []
    assert len(system.queues["q"]) == 1


def test_a_connection_that_consumes_elsewhere_sweeps_queues_without_consumers(
    on_sqlite: Side,
) -> None:
    side = on_sqlite
    for number in range(5):
        side.publish("step", b"%d" % number)
    side.channel.consume("after", side.deliveries.append)
    side.drain_until(lambda: len(side.deliveries) == 5)
    assert bodies(side) == [b"0", b"1", b"2", b"3", b"4"]
    death = side.deliveries[0].message.properties.headers["x-death"][0]  # type: ignore[index]  # not None
    assert (death["queue"], death["reason"]) == ("step", "expired")


def test_an_unexpired_message_keeps_its_position_and_is_swept_when_it_expires(
    on_sqlite: Side,
) -> None:
    side = on_sqlite
    arguments = {**STEP, "x-message-ttl": 60_000}
    side.channel.call(QueueDeclare("long", arguments=arguments))
    for body in (b"1", b"2"):
        side.publish("long", body)
    remote: Any = side.connection
    queues = remote.remote.vhost.queues
    before = time.monotonic()
    assert sweep(remote.remote.vhost.expiring) <= MAX_SWEEP_INTERVAL
    assert queues["long"].next_sweep - before == pytest.approx(MAX_SWEEP_INTERVAL, abs=1)
    got = side.channel.get("long")
    assert got is not None
    assert got.delivery.message.body == b"1"


def test_only_queues_with_a_ttl_and_a_dead_letter_exchange_are_swept(side: FakeSide) -> None:
    declare_dying(side)
    side.channel.call(QueueDeclare("step", arguments=STEP))
    assert [queue.name for queue in side.remote.vhost.expiring] == ["step"]
    side.channel.call(QueueDelete("step"))
    assert not side.remote.vhost.expiring


def test_a_queue_with_a_consumer_is_not_swept(on_sqlite: Side) -> None:
    side = on_sqlite
    side.channel.consume("step", side.deliveries.append)
    remote: Any = side.connection
    queues = remote.remote.vhost.queues
    sweep(remote.remote.vhost.expiring)
    assert queues["step"].next_sweep == 0


def test_expired_messages_are_dead_lettered_under_the_lock(
    on_sqlite: Side, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The lease renewal thread may flush pending work at any moment."""
    on_sqlite.publish("step", b"1")
    connection: Any = on_sqlite.connection
    remote, locked = connection.remote, []

    def drop_if_overdue(entry: Any) -> bool:
        locked.append(remote.lock._is_owned())
        return False

    monkeypatch.setattr(remote.vhost.queues["step"], "drop_if_overdue", drop_if_overdue)
    sweep(remote.vhost.expiring)
    assert locked == [True]


@pytest.mark.parametrize("consumes", [False, True])
def test_a_dead_letter_reaches_a_queue_just_declared_by_another_client(
    opened: Opened, consumes: bool
) -> None:
    side, other = opened(), opened()
    side.channel.call(QueueDeclare("q", arguments=DEAD))
    side.publish("q", b"dead")
    if consumes:
        side.consume()
        side.drain_all()
    else:
        side.channel.get("q")
    other.channel.call(QueueDeclare("graves"))
    side.channel.reject(1, requeue=False)
    assert side.driver.system.bodies("graves") == [b"dead"]


def test_get_refreshes_the_topology_before_dead_lettering(opened: Opened, clock: Clock) -> None:
    side, other = opened(), opened()
    side.channel.call(QueueDeclare("q", arguments=DEAD))
    side.publish("q", b"dead", expiration="500")
    other.channel.call(QueueDeclare("graves"))
    clock.seconds += 1
    assert side.channel.get("q") is None
    assert side.driver.system.bodies("graves") == [b"dead"]


def test_a_dead_letters_route_is_checked_under_the_lock(
    opened: Opened, monkeypatch: pytest.MonkeyPatch
) -> None:
    side = opened()
    side.channel.call(QueueDeclare("q", arguments=DEAD))
    side.publish("q")
    side.channel.get("q")
    remote, locked = side.connection.remote, []
    monkeypatch.setattr(remote, "routes", lambda _: locked.append(remote.lock._is_owned()))
    side.channel.reject(1, requeue=False)
    assert locked == [True]
