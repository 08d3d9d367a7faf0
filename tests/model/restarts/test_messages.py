"""Messages across a restart, and the guarantees of a confirm (rules 72, 125 to 127)."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock, Message, Properties
from minibroker.events import Confirmed
from minibroker.model.queues import Entry, Queue
from minibroker.model.queues.entry import ExtendedEntry

from ...broker.restarts import PERSISTENT, RestartableBroker, persistent
from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from minibroker.model.channel import Channel
    from minibroker.model.queues.paged import PageOrEntry
    from minibroker.wire.fields import FieldValue

if TYPE_CHECKING:
    Restart = Callable[[], Broker]
KINDS = pytest.mark.parametrize("kind", ["classic", "quorum"])


def declared(world: RestartableBroker, kind: str = "classic", **arguments: Any) -> Channel:
    """Declare the durable queue `q` and return the channel."""
    channel = world.channel()
    given = {name.replace("_", "-"): value for name, value in arguments.items()}
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind, **given})
    return channel


def publish(channel: Channel, *bodies: str, queue: str = "q") -> None:
    for body in bodies:
        channel.publish("", queue, body.encode(), PERSISTENT)


def got(world: RestartableBroker, queue: str = "q") -> list[tuple[str, bool]]:
    """Consume all ready messages, and return each body with its redelivered flag."""
    channel = world.channel()
    found = []
    while (answer := channel.get(queue, no_ack=True)) is not None:
        found.append((answer.entry.message.body.decode(), answer.entry.redelivered))
    return found


def confirms(channel: Channel) -> list[tuple[int, bool]]:
    """Return the tag and `multiple` flag of each confirm received so far."""
    outbox = channel.connection.delivery_queue
    events = [event for event in outbox if isinstance(event, Confirmed)]
    assert all(event.ok for event in events)
    return [(event.tag, event.multiple) for event in events]


# -- 125: persistence


@pytest.mark.semantics(125)
def test_only_persistent_messages_survive_in_a_durable_classic_queue(
    world: RestartableBroker, restart: Restart
) -> None:
    channel = declared(world)
    for mode in (2, 1, None, 2):
        channel.publish("", "q", str(mode).encode(), Properties(delivery_mode=mode))
    restart()
    assert world.drained("q") == ["2", "2"]


@pytest.mark.semantics(125)
def test_quorum_queues_and_streams_keep_transient_messages_too(
    world: RestartableBroker, restart: Restart
) -> None:
    channel = declared(world, "quorum")
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    for queue in ("q", "s"):
        channel.publish("", queue, b"m")
    restart()
    assert (world.drained("q"), world.count("s")) == (["m"], 1)


@KINDS
@pytest.mark.semantics(72, 125)
def test_unacked_messages_come_first_as_redelivered_and_the_rest_in_order(
    world: RestartableBroker, restart: Restart, kind: str
) -> None:
    channel = declared(world, kind)
    publish(channel, *"abcd")
    channel.qos(2)
    channel.consume("q")
    restart()
    assert got(world) == [("a", True), ("b", True), ("c", False), ("d", False)]


@pytest.mark.semantics(72, 125)
def test_a_requeued_message_stays_redelivered(world: RestartableBroker, restart: Restart) -> None:
    channel = declared(world)
    publish(channel, *"ab")
    answer = channel.get("q")
    assert answer is not None
    channel.nack(answer.entry.tag)
    restart()
    restart()
    assert got(world) == [("a", True), ("b", False)]


@KINDS
@pytest.mark.semantics(125)
def test_acked_fetched_purged_and_dropped_messages_are_not_restored(
    world: RestartableBroker, restart: Restart, kind: str
) -> None:
    channel = declared(world, kind)
    publish(channel, *"abc")
    channel.consume("q", tag="t")
    channel.ack(1)
    channel.reject(2, requeue=False)
    channel.cancel("t")
    publish(channel, "d")
    assert channel.get("q", no_ack=True) is not None
    publish(channel, "e")
    assert channel.purge_queue("q") == 1
    publish(channel, "f")
    restart()
    assert got(world) == [("c", True), ("f", False)]


@pytest.mark.semantics(125)
def test_a_message_in_several_queues_is_kept_where_it_was_not_acked(
    world: RestartableBroker, restart: Restart
) -> None:
    channel = world.channel()
    for queue in ("a", "b", "c"):
        channel.declare_queue(queue, durable=True)
        channel.bind_queue(queue, "amq.fanout")
    for body in (b"1", b"2"):
        channel.publish("amq.fanout", "", body, PERSISTENT)
    world.broker.sync()
    assert channel.get("a", no_ack=True) is not None
    channel.delete_queue("b")
    restart()
    assert (world.drained("a"), world.drained("c")) == (["2"], ["1", "2"])


@pytest.mark.semantics(125)
def test_messages_of_a_queue_that_was_deleted_and_declared_again_are_gone(
    world: RestartableBroker, restart: Restart
) -> None:
    publish(declared(world), "old")
    channel = world.channel()
    channel.delete_queue("q")
    publish(declared(world), "new")
    restart()
    assert world.drained("q") == ["new"]


@pytest.mark.semantics(125)
def test_the_order_is_kept_over_many_restarts(world: RestartableBroker, restart: Restart) -> None:
    declared(world)
    for number in range(6):
        publish(world.channel(), *(f"{number}.{part}" for part in range(40)))
        channel = world.channel()
        for _ in range(20):
            assert channel.get("q", no_ack=True) is not None
        restart()
    expected = [f"{number}.{part}" for number in range(6) for part in range(40)]
    assert world.drained("q") == expected[120:]


@pytest.mark.semantics(125)
def test_a_crash_leaves_a_directory_that_opens_as_it_was_after_the_last_commit(
    tmp_path: Path, clock: ManualClock
) -> None:
    with Broker(data=tmp_path / "a", clock=clock) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)
        publish(channel, "kept")
        broker.sync()
        publish(channel, "lost")
        shutil.copytree(tmp_path / "a", tmp_path / "b")
    with Broker(data=tmp_path / "b", clock=clock) as broker:
        answer = broker.connect().channel().get("q")
        assert answer is not None
        assert (answer.entry.message.body, answer.message_count) == (b"kept", 0)


EVERY_TYPE = {
    "none": None,
    "true": True,
    "small": -1,
    "large": 2**62,
    "float": 1.5,
    "decimal": Decimal("12.34"),
    "text": "süß",
    "bytes": b"\x00\xff",
    "time": datetime(2026, 5, 4, 3, 2, 1, tzinfo=UTC),
    "list": [1, "two", [3], {"four": 4}],
    "table": {"a": {"b": [None]}},
}


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
@pytest.mark.semantics(125)
def test_every_property_and_every_type_of_header_is_delivered_as_it_was_published(
    world: RestartableBroker, restart: Restart, kind: str
) -> None:
    channel = declared(world, kind)
    properties = persistent(
        content_type="text/plain",
        content_encoding="utf-8",
        headers=EVERY_TYPE,
        priority=7,
        correlation_id="c",
        reply_to="r",
        expiration="60000",
        message_id="m",
        timestamp=datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC),
        type="t",
        user_id="guest",
        app_id="a",
        cluster_id="east",
    )
    channel.publish("", "q", b"\x00body", properties)
    restart()
    channel = world.channel()
    channel.qos(1)
    first = {"x-stream-offset": "first"} if kind == "stream" else {}
    channel.consume("q", arguments=first)
    (delivery,) = channel.connection.delivery_queue
    assert isinstance(delivery, Entry)
    found = delivery.message.properties
    headers = dict(delivery.message.headers)
    headers.pop("x-stream-offset", None)
    assert found.replace(headers=headers) == properties
    assert delivery.message.body == b"\x00body"
    assert (delivery.message.exchange, delivery.message.routing_key) == ("", "q")


# -- transactions


@pytest.mark.semantics(125)
def test_committed_transactions_survive_and_uncommitted_ones_do_not(
    world: RestartableBroker, restart: Restart
) -> None:
    channel = declared(world)
    publish(channel, *"abc")
    channel.tx_select()
    for tag, end in ((1, channel.tx_commit), (2, channel.tx_rollback), (2, None)):
        if tag == 1 or end is not None:
            assert channel.get("q") is not None
        channel.ack(tag)
        publish(channel, f"with {tag}")
        if end is not None:
            end()
    restart()
    assert got(world) == [("b", True), ("c", False), ("with 1", False)]


@pytest.mark.semantics(126)
def test_a_transaction_is_on_the_disk_when_its_commit_returns(world: RestartableBroker) -> None:
    channel = declared(world)
    publish(channel, "a")
    channel.tx_select()
    assert channel.get("q") is not None
    channel.ack(1)
    publish(channel, "b")
    channel.tx_commit()
    world.crash(power=3)
    assert got(world) == [("b", False)]


# -- 126 and 127: confirms


@pytest.mark.semantics(62, 126)
@pytest.mark.parametrize("fsync", ["always", "interval:1h", "never"])
def test_a_persistent_message_is_confirmed_when_it_was_committed_and_not_before(
    clock: ManualClock, fsync: str
) -> None:
    world = RestartableBroker(clock, fsync=fsync)
    channel = declared(world)
    channel.confirm_select()
    publish(channel, "a")
    assert confirms(channel) == []
    world.broker.sync()
    assert confirms(channel) == [(1, True)]
    world.crash(power=5 if fsync == "always" else None)
    assert world.drained("q") == ["a"]
    world.close()


@pytest.mark.semantics(126)
def test_with_fsync_always_confirmed_messages_survive_any_power_cut(clock: ManualClock) -> None:
    for seed in range(20):
        world = RestartableBroker(clock)
        declared(world)
        connection = world.broker.connect()
        channel = connection.channel()
        channel.confirm_select()
        publish(channel, *"abc")
        assert connection.drain(0) == Confirmed(channel, 3, True, True)
        publish(channel, *"de")
        world.crash(power=seed)
        assert world.drained("q")[:3] == ["a", "b", "c"]
        world.close()


@pytest.mark.semantics(62, 126)
def test_a_message_that_is_not_persisted_is_confirmed_immediately(world: RestartableBroker) -> None:
    channel = declared(world)
    channel.declare_queue("transient")
    channel.confirm_select()
    channel.publish("", "q", b"a transient message")
    channel.publish("", "transient", b"a persistent message", PERSISTENT)
    channel.publish("", "nowhere", b"no queue", PERSISTENT)
    assert confirms(channel) == [(1, False), (2, False), (3, False)]


@pytest.mark.semantics(126)
def test_an_ack_not_committed_before_a_crash_causes_a_redelivery(
    world: RestartableBroker,
) -> None:
    channel = declared(world)
    publish(channel, "a")
    channel.consume("q")
    world.broker.sync()
    channel.ack(1)
    world.crash()
    assert got(world) == [("a", True)]


@pytest.mark.semantics(65, 127)
def test_one_sync_confirms_all_earlier_publishes(world: RestartableBroker) -> None:
    first, second = declared(world), world.channel()
    world.broker.sync()
    for channel in (first, second):
        channel.confirm_select()
        publish(channel, *"abc")
    before = syncs(world)
    world.broker.sync()
    assert syncs(world) == before + 1
    assert confirms(first) == confirms(second) == [(3, True)]


def syncs(world: RestartableBroker) -> int:
    """Count the sync operations on the disk."""
    return sum(each.startswith("sync") for each in world.files.history)


# -- restoring a queue's entries


@pytest.fixture
def make(make_broker: Callable[..., Broker], tmp_path: Path) -> Callable[..., Queue]:
    """Return a factory for an empty durable queue."""
    broker = make_broker(data=tmp_path)

    def make_queue(**arguments: FieldValue) -> Queue:
        named = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
        broker.connect().channel().declare_queue("q", durable=True, arguments=named)
        queue = broker.vhosts["/"].queues["q"]
        assert isinstance(queue, Queue)
        return queue

    return make_queue


def entry(queue: Queue, seq: int, priority: int | None = None) -> Entry:
    return Entry(queue, Message("", "q", Properties(priority=priority), b"%d" % seq), seq)


def taken(queue: Queue) -> list[int]:
    found = []
    while (head := queue.get()) is not None:
        found.append(head.seq)
    return found


def test_restore_puts_requeued_entries_first_and_continues_the_sequence(
    make: Callable[..., Queue],
) -> None:
    queue = make()
    back = ExtendedEntry(queue, Message("", "q", Properties(), b"3"), 3, redelivered=True)
    pieces: list[PageOrEntry] = [entry(queue, 4), entry(queue, 7)]
    queue.restore({0: pieces}, [back], 9, expiring=False)
    queue.push(Message("", "q", Properties(), b"new"))
    check_invariants(queue)
    assert queue.message_count == 4
    assert taken(queue) == [3, 4, 7, 10]


def test_restore_keeps_priority_levels_and_skips_empty_ones(make: Callable[..., Queue]) -> None:
    queue = make(max_priority=5)
    levels: dict[int, list[PageOrEntry]] = {
        0: [entry(queue, 1)],
        3: [],
        5: [entry(queue, 2, 5), entry(queue, 3, 9)],
    }
    queue.restore(levels, [], 3, expiring=False)
    check_invariants(queue)
    assert taken(queue) == [2, 3, 1]


def test_restore_recounts_body_sizes_if_a_byte_limit_applies(
    make: Callable[..., Queue],
) -> None:
    queue = make(max_length_bytes=100)
    queue.restore({0: [entry(queue, 1), entry(queue, 22)]}, [], 22, expiring=False)
    assert queue.ready_bytes == 3
    check_invariants(queue)


def test_restore_schedules_the_next_expiry(make: Callable[..., Queue], clock: ManualClock) -> None:
    queue = make()
    due = ExtendedEntry(queue, Message("", "q", Properties(), b"x"), 1, clock.now() + 1000, True)
    queue.restore({}, [due], 1, expiring=False)
    check_invariants(queue)
    clock.advance("1s")
    assert queue.message_count == 0


def test_an_in_memory_queue_can_be_refilled_from_another(
    make_broker: Callable[..., Broker], clock: ManualClock
) -> None:
    broker = make_broker()
    channel = broker.connect().channel()
    channel.declare_queue("q", arguments={"x-max-priority": 5, "x-max-length-bytes": 50})
    queue = broker.vhosts["/"].queues["q"]
    assert isinstance(queue, Queue)
    message = Message("", "q", Properties(), b"back")
    back = ExtendedEntry(queue, message, 2, clock.now() + 500, redelivered=True)
    queue.refill({0: [entry(queue, 4)], 3: [entry(queue, 5, 3)]}, [back], 8)
    assert (queue.seq, queue.message_count, queue.ready_bytes) == (8, 3, 6)
    assert broker._next_deadline() is None
    assert taken(queue) == [5, 2, 4]


def test_an_explicit_head_timer_fires_at_the_given_time(
    make_broker: Callable[..., Broker], clock: ManualClock
) -> None:
    broker = make_broker()
    channel = broker.connect().channel()
    channel.declare_queue("q", arguments={"x-max-priority": 5})
    queue = broker.vhosts["/"].queues["q"]
    assert isinstance(queue, Queue)
    channel.publish("", "q", b"stays")
    channel.publish("", "q", b"expires", Properties(priority=1, expiration="100"))
    queue.set_head_timer(clock.now() + 300)
    clock.advance("200ms")
    assert queue.message_count == 2
    clock.advance("100ms")
    assert queue.message_count == 1
    queue.set_head_timer(clock.now() + 100)
    assert broker._next_deadline() == clock.now() + 100
