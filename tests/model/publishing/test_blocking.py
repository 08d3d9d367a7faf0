"""Flow control and the memory alarm."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, Message
from minibroker.errors import PublisherBlocked
from minibroker.events import Blocked
from minibroker.model.alarm import MemoryAlarm
from minibroker.model.flow_control import DISK, LOG_BEHIND, MEMORY, FlowControl
from minibroker.model.message_size import ENTRY_BYTES
from minibroker.model.queues import Entry
from minibroker.wire.properties import PLAIN

from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.model.queues import BaseQueue


class FlowRecorder:
    """A `FlowControl` whose notifications and failures are recorded."""

    def __init__(self) -> None:
        self.notifications: list[str | None] = []
        self.failures: list[str] = []
        self.interrupts = 0
        self.gate = FlowControl(self.notifications.append, self._failed, unblocked=self)

    def _failed(self, what: str, error: Exception) -> None:
        self.failures.append(f"{what}: {error}")

    def wait_for(self, predicate: Callable[[], bool], timeout: float | None = None) -> bool:
        return predicate()

    def notify_all(self) -> None:
        self.interrupts += 1


@pytest.fixture
def recorder() -> FlowRecorder:
    return FlowRecorder()


def test_flow_control_blocks_while_any_reason_is_set(recorder: FlowRecorder) -> None:
    gate = recorder.gate
    assert not gate.blocked
    gate.block(MEMORY, lambda: "much")
    gate.block(DISK, lambda: "little")
    gate.unblock(MEMORY)
    assert gate.blocked
    check_invariants(gate)
    gate.unblock(DISK)
    assert not gate.blocked
    check_invariants(gate)
    assert recorder.interrupts == 1


def test_connections_are_notified_once_per_change_of_reason(recorder: FlowRecorder) -> None:
    gate = recorder.gate
    gate.block(MEMORY, lambda: "a")
    gate.block(MEMORY, lambda: "b")
    gate.block(DISK, lambda: "c")
    gate.unblock(MEMORY)
    gate.unblock(DISK)
    assert recorder.notifications == ["low on memory", "low on memory & disk", "low on disk", None]


def test_a_lagging_log_blocks_publishers_without_a_notification(
    recorder: FlowRecorder,
) -> None:
    gate = recorder.gate
    gate.block(LOG_BEHIND, lambda: "4 bytes wait")
    assert (gate.blocked, gate.blocked_reason, gate.detail) == (True, None, "4 bytes wait")
    gate.unblock(LOG_BEHIND)
    assert (recorder.notifications, recorder.interrupts) == ([], 1)


def test_clearing_an_unset_reason_changes_nothing(recorder: FlowRecorder) -> None:
    recorder.gate.block(DISK, lambda: "full")
    recorder.gate.unblock(MEMORY)
    assert recorder.gate.blocked
    assert (recorder.notifications, recorder.interrupts) == (["low on disk"], 0)


def test_the_detail_is_computed_when_it_is_read(recorder: FlowRecorder) -> None:
    gate = recorder.gate
    used = [1]
    gate.block(MEMORY, lambda: f"{used[0]} bytes")
    gate.block(LOG_BEHIND, lambda: "behind")
    used[0] = 2
    assert gate.detail == "low on memory: 2 bytes; behind"


def test_default_flow_control_neither_notifies_nor_waits() -> None:
    gate = FlowControl()
    gate.block(DISK, lambda: "full")
    gate.wait(None, lambda: False)
    gate.unblock(DISK)
    assert not gate.blocked


# -- publishers that cannot block a thread


def test_a_callback_runs_once_when_publishing_resumes(recorder: FlowRecorder) -> None:
    gate = recorder.gate
    called: list[str] = []
    gate.block(MEMORY, lambda: "")
    gate.block(LOG_BEHIND, lambda: "")
    gate.call_when_unblocked(lambda: called.append("one"))
    gate.call_when_unblocked(lambda: called.append("other"))
    gate.unblock(MEMORY)
    assert called == []
    gate.unblock(LOG_BEHIND)
    assert called == ["one", "other"]
    gate.block(MEMORY, lambda: "")
    gate.unblock(MEMORY)
    assert called == ["one", "other"]


def test_a_duplicate_callback_runs_once_and_a_removed_one_never(recorder: FlowRecorder) -> None:
    gate = recorder.gate
    called: list[str] = []

    def twice() -> None:
        called.append("twice")

    def gone() -> None:
        called.append("gone")

    gate.block(DISK, lambda: "")
    gate.call_when_unblocked(twice)
    gate.call_when_unblocked(gone)
    gate.call_when_unblocked(twice)
    gate.remove_callback(gone)
    gate.remove_callback(gone)
    gate.unblock(DISK)
    assert called == ["twice"]


def test_a_callback_may_block_again_and_re_register(recorder: FlowRecorder) -> None:
    gate = recorder.gate
    called: list[bool] = []

    def publishes() -> None:
        called.append(gate.blocked)
        if len(called) < 3:
            gate.block(MEMORY, lambda: "")
            gate.call_when_unblocked(publishes)

    gate.block(MEMORY, lambda: "")
    gate.call_when_unblocked(publishes)
    for _ in range(5):
        gate.unblock(MEMORY)
    assert called == [False] * 3
    check_invariants(gate)


def test_publishers_do_not_wait_for_a_permanent_reason(recorder: FlowRecorder) -> None:
    gate, woken = recorder.gate, list[str]()
    gate.block(MEMORY, lambda: "a")
    assert gate.should_wait
    gate.call_when_unblocked(lambda: woken.append("woken"))
    gate.block(DISK, lambda: "b", permanent=True)
    check_invariants(gate)
    assert (gate.blocked, gate.should_wait, woken, recorder.interrupts) == (
        True,
        False,
        ["woken"],
        1,
    )
    gate.block(DISK, lambda: "c")  # the reason is now temporary
    assert gate.should_wait
    gate.block(DISK, lambda: "b", permanent=True)
    gate.unblock(DISK)
    assert (gate.blocked, gate.should_wait) == (True, True)
    gate.unblock(MEMORY)
    assert (gate.blocked, gate.should_wait) == (False, False)
    check_invariants(gate)


def test_a_failing_callback_does_not_affect_other_publishers(recorder: FlowRecorder) -> None:
    def fail() -> None:
        raise ZeroDivisionError("on purpose")

    gate, notifications = recorder.gate, recorder.failures
    gate.block(MEMORY, lambda: "")
    gate.call_when_unblocked(fail)
    gate.call_when_unblocked(lambda: notifications.append("another one"))
    gate.unblock(MEMORY)
    assert notifications == ["resuming a blocked publisher: on purpose", "another one"]


# -- the memory alarm


class AlarmRecorder:
    """A `MemoryAlarm` whose notifications are recorded."""

    def __init__(self, limit: int) -> None:
        self.notifications: list[bool] = []
        self.alarm = MemoryAlarm(limit, self.notifications.append)


def entries(broker: Broker, body: bytes, count: int) -> list[Entry]:
    """Return the entries of one message in several new queues."""
    channel = broker.connect().channel()
    message = Message("", "", PLAIN, body)
    names = [channel.declare_queue().queue for _ in range(count)]
    queues: list[BaseQueue] = [broker.vhosts["/"].queues[name] for name in names]
    return [Entry(queue, message, 1) for queue in queues]


def test_a_body_counts_once_however_many_queues_hold_it(broker: Broker) -> None:
    alarm = AlarmRecorder(10**6).alarm
    three = entries(broker, bytes(1000), 3)
    for entry in three:
        alarm.on_enqueue(entry)
    assert alarm.used == 1000 + 3 * ENTRY_BYTES
    alarm.on_remove(three[0])
    assert alarm.used == 1000 + 2 * ENTRY_BYTES
    check_invariants(alarm)
    alarm.on_remove(three[1])
    alarm.on_remove(three[2])
    assert alarm.used == 0
    assert not alarm.refcounts
    check_invariants(alarm)


def test_the_alarm_is_raised_above_the_limit_and_cleared_at_it(broker: Broker) -> None:
    limit = 100 + ENTRY_BYTES
    publishers = AlarmRecorder(limit)
    (first,) = entries(broker, bytes(100), 1)
    (second,) = entries(broker, b"", 1)
    publishers.alarm.on_enqueue(first)
    assert publishers.notifications == []
    publishers.alarm.on_enqueue(second)
    assert publishers.notifications == [True]
    check_invariants(publishers.alarm)
    publishers.alarm.on_remove(second)
    assert publishers.notifications == [True, False]
    assert not publishers.alarm.active
    check_invariants(publishers.alarm)


def test_the_alarm_notifies_once_however_far_above_the_limit(broker: Broker) -> None:
    publishers = AlarmRecorder(0)
    several = entries(broker, bytes(10), 3)
    for entry in several:
        publishers.alarm.on_enqueue(entry)
    for entry in several:
        publishers.alarm.on_remove(entry)
    assert publishers.notifications == [True, False]


def test_a_broker_tracks_memory_as_messages_enter_and_leave(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker(memory_limit=10**6)
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("q", arguments={"x-max-length": 2})
    channel.declare_queue("r")
    channel.declare_exchange("both", "fanout")
    channel.bind_queue("q", "both")
    channel.bind_queue("r", "both")
    for _ in range(3):
        channel.publish("both", "", bytes(1000))
    assert broker.memory_used == 3 * 1000 + 5 * ENTRY_BYTES
    got = channel.get("r")
    assert got is not None
    channel.nack(got.entry.tag)
    channel.purge_queue("r")
    assert broker.memory_used == 2 * 1000 + 2 * ENTRY_BYTES
    channel.consume("q", no_ack=True)
    assert broker.memory_used == 0


def test_a_publisher_waits_while_the_broker_is_over_its_limit(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker(memory_limit=1000, blocked_timeout=0)
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("q")
    channel.publish("", "q", bytes(1000))
    assert list(connection.delivery_queue) == [Blocked("low on memory")]
    for timeout in (None, 0):
        with pytest.raises(PublisherBlocked):
            channel.publish("", "q", b"", timeout=timeout)
    channel.purge_queue("q")
    channel.publish("", "q", b"")
    assert channel.declare_queue("q", passive=True).message_count == 1
