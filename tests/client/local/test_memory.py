"""`memory://`: in-process brokers shared by name."""

from __future__ import annotations

import threading
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock
from minibroker.wire.amqp.spec import ConfirmSelect, QueueDeclare, QueueDelete, QueuePurge
from minibroker_client import exceptions
from minibroker_client.local.memory import brokers, transport
from minibroker_client.local.model_channel import MemoryChannel
from minibroker_client.local.model_connection import MemoryConnection
from minibroker_client.local.shared_brokers import NamedBrokers
from minibroker_client.transport.base import Address, Listener

from ...support.waiting import wait_until

if TYPE_CHECKING:
    from minibroker_client.transport.base import Returned


def ignore(_: Any) -> None:
    pass


def connect(broker: Broker, **options: Any) -> MemoryConnection:
    return transport.connect(Address("memory", broker=broker, options=options))


def open_channel(connection: MemoryConnection) -> MemoryChannel:
    return connection.channel(Listener(ignore, ignore))


def test_a_named_broker_is_shared_and_gone_when_its_last_connection_closes() -> None:
    one, two = (transport.connect(Address("memory", hostname="shared")) for _ in range(2))
    other = transport.connect(Address("memory"))
    assert brokers.names() == ["", "shared"]
    channel = open_channel(one)
    channel.call(QueueDeclare("q"))
    assert open_channel(two).call(QueueDeclare("q", passive=True)) == ("q", 0, 0)
    with pytest.raises(exceptions.NotFound):
        open_channel(other).call(QueueDeclare("q", passive=True))
    for connection in (one, one, two, other):
        connection.close()
    assert brokers.names() == []
    again = transport.connect(Address("memory", hostname="shared"))
    with pytest.raises(exceptions.NotFound):
        open_channel(again).call(QueueDeclare("q", passive=True))
    again.close()


def test_a_failed_connection_does_not_keep_a_named_broker() -> None:
    with pytest.raises(exceptions.NotAllowed, match=r"connection.open: \(530\).*vhost x"):
        transport.connect(Address("memory", hostname="shared", virtual_host="x"))
    assert brokers.names() == []


def test_a_given_broker_stays_open(broker: Broker) -> None:
    connect(broker).close()
    assert not broker.closed


def test_a_closed_broker_cannot_be_connected_to() -> None:
    broker = Broker(clock=ManualClock())
    broker.close()
    with pytest.raises(exceptions.ConnectionForced, match="the broker is closed"):
        connect(broker)


def test_closing_a_broker_closes_its_connections() -> None:
    broker = Broker(clock=ManualClock())
    connection = connect(broker)
    channel = open_channel(connection)
    broker.close()
    assert connection.closed
    with pytest.raises(exceptions.RecoverableConnectionError, match="connection is closed"):
        channel.publish("", "q", b"", channel.properties({}))
    with pytest.raises(exceptions.RecoverableConnectionError):
        connection.drain(0)
    connection.close()


def test_the_virtual_host_and_the_user_are_passed_to_the_broker(broker: Broker) -> None:
    broker.add_vhost("other")
    broker.add_user("me")
    broker.set_permissions("me", "other")
    address = Address("memory", userid="me", virtual_host="other", broker=broker)
    connection = transport.connect(address)
    assert (connection.inner.user, connection.inner.vhost.name) == ("me", "other")
    connection.close()
    with pytest.raises(exceptions.NotAllowed):
        connect(broker)


@pytest.mark.semantics(87)
def test_drain_raises_the_reason_when_the_broker_closes_a_channel(
    broker: Broker, clock: ManualClock
) -> None:
    connection = connect(broker)
    channel = open_channel(connection)
    channel.call(QueueDeclare("q"))
    channel.publish("", "q", b"", channel.properties({}))
    assert channel.get("q") is not None
    clock.advance("61m")
    with pytest.raises(exceptions.PreconditionFailed, match="timed out"):
        connection.drain(0)
    assert channel.closed
    assert not connection.closed
    connection.close()


def test_a_publisher_that_has_to_wait_too_long_gets_publisher_blocked() -> None:
    events: list[str] = []
    with Broker(clock=ManualClock(), memory_limit=100) as broker:
        connection = connect(
            broker, on_blocked=events.append, on_unblocked=lambda: events.append("unblocked")
        )
        channel = open_channel(connection)
        channel.call(QueueDeclare("q"))
        plain = channel.properties({})
        channel.publish("", "q", bytes(200), plain)
        with pytest.raises(exceptions.PublisherBlocked, match="low on memory"):
            channel.publish("", "q", b"", plain, timeout=0)
        assert not channel.closed
        connection.drain(0)
        channel.call(QueuePurge("q"))
        connection.drain(0)
        assert events == ["low on memory", "unblocked"]
        connection.close()


def test_blocked_callbacks_are_optional() -> None:
    with Broker(clock=ManualClock(), memory_limit=100) as broker:
        connection = connect(broker)
        channel = open_channel(connection)
        channel.call(QueueDeclare("q"))
        channel.publish("", "q", bytes(200), channel.properties({}))
        channel.call(QueuePurge("q"))
        connection.drain(0)
        connection.drain(0)
        connection.close()


def test_events_for_a_closed_channel_are_dropped(broker: Broker) -> None:
    connection = connect(broker)
    returned: list[Returned] = []
    channel = connection.channel(Listener(returned.append, ignore))
    channel.publish("", "nowhere", b"", channel.properties({}), mandatory=True)
    channel.close()
    connection.drain(0)
    assert returned == []
    connection.close()


def test_waiting_for_a_confirm_ends_with_its_timeout(broker: Broker) -> None:
    connection = connect(broker)
    channel = open_channel(connection)
    channel.publish_tracker.published(1)
    with pytest.raises(TimeoutError):
        channel.confirmed(1, timeout=0)
    connection.close()


def test_a_timestamp_may_be_seconds(broker: Broker) -> None:
    connection = connect(broker)
    channel = open_channel(connection)
    when = datetime(2026, 11, 24, tzinfo=UTC)
    assert channel.properties({"timestamp": int(when.timestamp())}).timestamp == when
    assert channel.properties({"timestamp": when}).timestamp == when
    connection.close()


def test_a_confirm_read_by_another_thread_wakes_its_waiter(
    broker: Broker,
) -> None:
    connection = connect(broker)
    channel = open_channel(connection)
    channel.call(ConfirmSelect())
    number = channel.publish("", "q", b"1", channel.properties({}), mandatory=True)
    read: Any = connection.inner.delivery_queue.pop()  # it follows the return
    answers: list[bool] = []
    waiting = threading.Thread(
        target=lambda: answers.append(channel.confirmed(number)), daemon=True
    )
    waiting.start()
    wait_until(lambda: connection.inner._waiting)
    connection._dispatch(read)
    waiting.join(10)
    assert answers == [True]


def confirming(broker: Broker, listener: Listener) -> tuple[MemoryConnection, MemoryChannel]:
    connection = connect(broker)
    channel = connection.channel(listener)
    channel.call(ConfirmSelect())
    channel.call(QueueDeclare("q"))
    return connection, channel


def test_a_confirm_read_by_another_thread_before_publish_returns_is_kept(
    broker: Broker,
) -> None:
    connection, channel = confirming(broker, Listener())
    publish, reader = channel._publish, threading.Thread(target=connection.drain, args=(10,))

    def read_at_once(*arguments: Any) -> int:
        number = publish(*arguments)
        reader.start()
        reader.join(0.05)
        return number

    channel._publish = read_at_once
    number = channel.publish("", "q", b"1", channel.properties({}), mandatory=True)
    reader.join(10)
    assert channel.answer(number) is True


def test_a_confirm_does_not_overtake_a_return_read_by_another_thread(broker: Broker) -> None:
    events: list[str] = []

    def wait() -> None:
        channel.confirmed(number, 10)
        events.append("confirmed")

    def returned(_: Returned) -> None:
        publisher.start()
        publisher.join(0.05)
        events.append("returned")

    publisher = threading.Thread(target=wait)
    connection, channel = confirming(broker, Listener(returned))
    number = channel.publish("", "nowhere", b"1", channel.properties({}), mandatory=True)
    connection.drain(0)
    publisher.join(10)
    assert events == ["returned", "confirmed"]


def test_deliveries_keep_their_order_while_another_thread_waits_for_a_confirm(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection, channel = confirming(broker, Listener())
    channel.call(QueueDeclare("mine"))
    received: list[bytes] = []
    channel.consume("mine", lambda delivery: received.append(delivery.message.body))
    answered = channel.on_confirm

    def drained_meanwhile(event: Any) -> None:
        monkeypatch.setattr(channel, "on_confirm", answered)
        channel.publish("", "mine", b"2", channel.properties({}))
        connection.drain(0)
        answered(event)

    monkeypatch.setattr(channel, "on_confirm", drained_meanwhile)
    channel.publish("", "mine", b"1", channel.properties({}))
    number = channel.publish("", "nobody", b"", channel.properties({}), mandatory=True)
    assert channel.confirmed(number)
    connection.drain(0)
    assert received == [b"1", b"2"]


@pytest.mark.parametrize("timeout", [None, 600])
def test_a_signal_handler_that_closes_just_before_the_wait_ends_it(
    broker: Broker, monkeypatch: pytest.MonkeyPatch, timeout: float | None
) -> None:
    connection = connect(broker)
    arrived = connection.inner._arrived
    wait = arrived.wait

    def signalled(seconds: float | None) -> bool:
        connection.close()
        assert (seconds or 600) < 10, "this wait would never be interrupted"
        return wait(0)

    monkeypatch.setattr(arrived, "wait", signalled)
    with pytest.raises(exceptions.RecoverableConnectionError):
        connection.drain(timeout)


class Resource:
    def __init__(self) -> None:
        self.closed = 0

    def close(self) -> None:
        self.closed += 1


def test_a_name_is_shared_and_gone_with_its_last_user() -> None:
    named = NamedBrokers[Resource]()
    one, release = named.acquire("a", Resource)
    same, release_again = named.acquire("a", Resource)
    assert same is one
    assert named.acquire("b", Resource)[0] is not one
    assert named.names() == ["a", "b"]
    release()
    assert one.closed == 0
    release_again()
    assert one.closed == 1
    assert named.names() == ["b"]
    assert named.acquire("a", Resource)[0] is not one


def test_the_garbage_collector_may_release_a_broker_while_another_is_created() -> None:
    named = NamedBrokers[Resource]()
    forgotten, release = named.acquire("a", Resource)

    def make() -> Resource:
        release()
        return Resource()

    thread = threading.Thread(target=named.acquire, args=("b", make), daemon=True)
    thread.start()
    thread.join(10)
    assert forgotten.closed == 1


def test_references_from_many_threads_are_counted_correctly() -> None:
    created: list[Resource] = []

    def make() -> Resource:
        created.append(Resource())
        return created[-1]

    named = NamedBrokers[Resource]()
    start = threading.Barrier(8)

    def use() -> None:
        start.wait()
        for _ in range(200):
            named.acquire("a", make)[1]()

    threads = [threading.Thread(target=use) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert named.names() == []
    assert all(resource.closed == 1 for resource in created)


def test_a_consumers_cancellation_does_not_affect_a_new_consumer_with_its_tag(
    broker: Broker,
) -> None:
    connection = connect(broker)
    cancelled: list[str] = []
    channel = connection.channel(Listener(cancelled=cancelled.append))
    channel.call(QueueDeclare("q"))
    channel.consume("q", ignore, tag="mine")
    channel.call(QueueDelete("q"))
    channel.call(QueueDeclare("q"))
    channel.consume("q", ignore, tag="mine")
    connection.drain(0)
    assert cancelled == []
