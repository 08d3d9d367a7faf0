"""The effect of flow control and the memory limit on publishers and connections.

For many blocked threads, see `test_threads`.
"""

from __future__ import annotations

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import PublisherBlocked
from minibroker.events import Blocked, Unblocked
from minibroker.model.flow_control import DISK, LOG_BEHIND, MEMORY, FlowControl
from minibroker.model.queues import Entry

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker, ManualClock


def test_blocked_publish_raises_after_its_timeout_and_publishes_nothing(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker(memory_limit=1000, blocked_timeout=0)
    channel = broker.connect().channel()
    channel.declare_queue("q")
    channel.publish("", "q", bytes(2000))
    with pytest.raises(PublisherBlocked) as caught:
        channel.publish("", "q", b"more", timeout=0)
    assert "the limit is 1000" in str(caught.value)
    assert "low on memory" in str(caught.value)
    assert channel.declare_queue("q", passive=True).message_count == 1


def test_blocked_timeout_applies_if_publish_has_no_timeout(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker(memory_limit=0, blocked_timeout=0)
    channel = broker.connect().channel()
    channel.declare_queue("q")
    channel.publish("", "q", b"")
    with pytest.raises(PublisherBlocked, match="still blocked after 0 seconds"):
        channel.publish("", "q", b"")


def test_publishing_resumes_when_memory_is_freed(make_broker: Callable[..., Broker]) -> None:
    broker = make_broker(memory_limit=1000, blocked_timeout=0)
    channel = broker.connect().channel()
    channel.declare_queue("q")
    channel.publish("", "q", bytes(2000))
    channel.purge_queue("q")
    channel.publish("", "q", b"more")
    assert channel.declare_queue("q", passive=True).message_count == 1


def test_connections_in_every_vhost_are_notified_once(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker(memory_limit=1000, blocked_timeout=0)
    broker.add_vhost("other")
    here, there = broker.connect(), broker.connect("other")
    channel = here.channel()
    channel.declare_queue("q")
    channel.publish("", "q", bytes(2000))
    channel.purge_queue("q")
    for connection in (here, there):
        assert list(connection.delivery_queue) == [Blocked("low on memory"), Unblocked()]


def test_settling_messages_frees_their_memory(make_broker: Callable[..., Broker]) -> None:
    broker = make_broker(memory_limit=1000, blocked_timeout=0)
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("q")
    channel.publish("", "q", bytes(2000))
    channel.consume("q")
    deliveries = [item for item in connection.delivery_queue if isinstance(item, Entry)]
    with pytest.raises(PublisherBlocked):
        channel.publish("", "q", b"")
    channel.ack(deliveries[0].tag)
    channel.publish("", "q", b"")


def test_without_a_limit_nothing_is_counted(broker: Broker) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("q")
    channel.publish("", "q", bytes(2000))
    assert broker.memory_used is None


def test_negative_limit_is_rejected(make_broker: Callable[..., Broker]) -> None:
    with pytest.raises(ValueError, match="memory_limit must not be negative: -1"):
        make_broker(memory_limit=-1)


def test_no_new_blocked_notification_within_rabbitmqs_monitor_interval(
    make_broker: Callable[..., Broker], clock: ManualClock
) -> None:
    broker = make_broker()
    connection = broker.connect()
    gate = broker._model.flow_control
    with broker._model.lock:
        for _ in range(1000):
            gate.block(MEMORY, lambda: "")
            gate.unblock(MEMORY)
        gate.block(MEMORY, lambda: "")
    events = [Blocked("low on memory"), Unblocked()]
    assert list(connection.delivery_queue) == events
    clock.advance(2.4)
    assert list(connection.delivery_queue) == events
    clock.advance(0.1)
    assert list(connection.delivery_queue) == [*events, Blocked("low on memory")]


def test_publisher_may_clear_the_block_itself_before_waiting() -> None:
    lock = threading.RLock()
    assisted: list[str] = []

    def assist() -> None:
        assisted.append("once")
        gate.unblock(LOG_BEHIND)

    gate = FlowControl(unblocked=threading.Condition(lock), make_room=assist)
    gate.block(LOG_BEHIND, lambda: "much is waiting")
    with lock:
        gate.wait(None, lambda: False)
    assert (assisted, gate.blocked) == (["once"], False)


@pytest.mark.parametrize("timeout", [float("inf"), sys.maxsize])
def test_timeout_longer_than_a_lock_supports_waits_indefinitely(timeout: float) -> None:
    waiting = threading.Condition()
    gate = FlowControl(unblocked=waiting)
    gate.block(MEMORY, lambda: "it is full")

    def make_room() -> None:
        with waiting:  # acquired only once the other thread waits
            gate.unblock(MEMORY)

    with ThreadPoolExecutor() as threads, waiting:
        threads.submit(make_room)
        gate.wait(timeout, lambda: False)
    assert not gate.blocked


def test_error_message_lists_all_blocking_reasons() -> None:
    lock = threading.RLock()
    gate = FlowControl(unblocked=threading.Condition(lock), timeout=60)
    gate.block(LOG_BEHIND, lambda: "5 bytes wait")
    gate.block(DISK, lambda: "it is full")
    with (
        lock,
        pytest.raises(PublisherBlocked, match="^low on disk: 5 bytes wait; it is full; publishing"),
    ):
        gate.wait(0, lambda: False)


def test_blocked_publisher_wakes_when_unblocked_or_its_channel_closes() -> None:
    lock = threading.RLock()
    gate = FlowControl(unblocked=threading.Condition(lock))
    gate.block(DISK, lambda: "it is full")
    ended = [False]
    done: list[int] = []

    def wait(number: int) -> None:
        with lock:
            gate.wait(None, lambda: ended[0] and number == 1)
            done.append(number)

    threads = [threading.Thread(target=wait, args=(number,)) for number in (1, 2)]
    for thread in threads:
        thread.start()
    with lock:
        ended[0] = True
        gate.interrupt()
    threads[0].join(60)
    assert done == [1]
    with lock:
        gate.unblock(DISK)
    threads[1].join(60)
    assert done == [1, 2]
