"""`empty()`: clearing a broker while an application stays connected."""

from __future__ import annotations

import pytest

from minibroker import Properties
from minibroker.core.local import LocalConnection
from minibroker.testing import NotSettled, TestBroker

from ..support.invariants import check_invariants
from .vhosts import new_vhost

DEAD_LETTER_TO_JOBS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}


@pytest.fixture
def application(broker: TestBroker) -> LocalConnection:
    """Return a long-lived connection that has declared its topology and consumes from `jobs`."""
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("jobs")
    channel.declare_queue("wait", arguments={"x-message-ttl": 60_000, **DEAD_LETTER_TO_JOBS})
    channel.declare_queue("log", durable=True, arguments={"x-queue-type": "stream"})
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.bind_queue("jobs", "later", "")
    channel.bind_queue("jobs", "amq.topic", "#")
    channel.consume("jobs")
    return connection


def test_messages_and_history_are_removed(broker: TestBroker, application: LocalConnection) -> None:
    channel = application.channel()
    for queue in ("wait", "log"):
        channel.publish("", queue, b"1")
    channel.publish("later", "", b"2", Properties(headers={"x-delay": 1000}))
    broker.empty()
    assert broker.published() == []
    for queue in ("wait", "log"):
        broker.assert_queue(queue, ready=0)
    broker.clock.advance("1h")
    broker.assert_queue("jobs", ready=0, unacked=0)
    check_invariants(broker)


def test_clients_keep_consuming(broker: TestBroker, application: LocalConnection) -> None:
    broker.empty()
    assert not application.closed
    with broker.connect() as test:
        test.channel().publish("amq.topic", "a.b", b"3")
    assert application.drain(0).message.body == b"3"
    broker.assert_queue("jobs", unacked=1, consumers=1)


def test_timeout_names_the_unfinished_consumer(
    broker: TestBroker, application: LocalConnection
) -> None:
    with broker.connect() as test:
        test.channel().publish("", "jobs", b"4")
    with pytest.raises(NotSettled, match="holds 1 unacked from queue 'jobs': b'4'"):
        broker.empty(timeout=0.01)


def test_other_virtual_hosts_are_not_affected(broker: TestBroker) -> None:
    with (
        new_vhost(broker, "shop") as shop,
        broker.connect() as in_default,
        shop.connect() as in_shop,
    ):
        for connection in (in_default, in_shop):
            channel = connection.channel()
            channel.declare_queue("q")
            channel.publish("", "q", b"5")
        shop.empty()
        shop.assert_queue("q", ready=0)
        shop.assert_not_published()
        broker.assert_queue("q", ready=1)
        broker.assert_published(times=1)


def test_faults_are_removed(broker: TestBroker, application: LocalConnection) -> None:
    broker.faults.on("publish").nack()
    with pytest.raises(AssertionError, match="never fired"):
        broker.empty()
    with broker.connect() as test:
        test.channel().publish("", "wait", b"6")
    broker.assert_queue("wait", ready=1)
    assert broker.faults.happened == []


def test_history_is_cleared_with_the_broker_lock_held(broker, monkeypatch) -> None:
    held = []
    holds = broker._activity.holds_lock
    monkeypatch.setattr(broker.recorder, "forget", lambda _: held.append(holds()))
    broker.empty()
    new_vhost(broker, "other").close()
    assert held == [True, True]


def test_fault_history_of_other_virtual_hosts_is_kept(broker: TestBroker) -> None:
    broker.faults.on("publish").nack()
    with (
        new_vhost(broker, "shop") as shop,
        broker.connect() as in_default,
        shop.connect() as in_shop,
    ):
        in_default.channel().publish("", "here", b"7")
        in_shop.channel().publish("", "there", b"7")
        broker.faults.now(in_default).abort()
        shop.empty()
        assert [each.what for each in broker.faults.happened] == ["nack", "abort"]
        assert "there" not in str(broker.faults)
        assert "earlier records omitted" not in str(broker.faults)
