"""The records that queues contribute to the next batch, and loading paged-out entries."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Properties
from minibroker.errors import InternalError
from minibroker.events import Confirmed
from minibroker.model.queues.paged import Page
from minibroker.storage.journal import kinds
from minibroker.storage.journal.journal_records import STORE_ID, decode_values
from minibroker.storage.journal.messages import decode
from minibroker.storage.segments import record
from minibroker.storage.segments.record import from_bytes

from ...broker.durable_state import assert_usage_counts
from ...broker.restarts import PERSISTENT, RestartableBroker, persistent
from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from minibroker.model.channel import Channel

TRANSIENT = Properties(delivery_mode=1)


def batch(world: RestartableBroker) -> list[tuple[int, Any]]:
    """Commit the next batch, and return the kind and contents of each record.

    Time records, which accompany messages with a TTL or an age, are omitted.
    """
    taken: list[tuple[int, Any]] = []
    before = world.committer.log.append

    def append(parts: Any, large: Any) -> None:
        for _, kind, payload in record.scan(b"".join(parts)):
            if kind != kinds.TIME:
                taken.append((kind, contents(kind, payload)))
        before(parts, large)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world.committer.log, "append", append)  # captures the written records
        world.broker.sync()
    return taken


def contents(kind: int, payload: bytes) -> Any:
    if kind in {kinds.SETTLED, kinds.DELIVERED}:
        return list(from_bytes(payload, STORE_ID.size))
    return payload if kind == kinds.MESSAGE else decode_values(kind, payload)


@pytest.fixture
def channel(world: RestartableBroker) -> Channel:
    """Declare a queue of each type, sync, and return the channel."""
    channel = world.channel()
    for name, kind in {"c": "classic", "q": "quorum", "s": "stream"}.items():
        channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
        channel.bind_queue(name, "amq.fanout")
    world.broker.sync()
    return channel


def taken(channel: Channel, queue: str) -> int:
    """Get a message and return its delivery tag."""
    answer = channel.get(queue)
    assert answer is not None
    return answer.entry.tag


# -- classic queues


def test_changes_between_commits_are_merged_into_few_records(
    world: RestartableBroker, channel: Channel
) -> None:
    for number in range(6):
        channel.publish("", "c", b"%d" % number, PERSISTENT)
    assert [kind for kind, _ in batch(world)] == [kinds.MESSAGE] * 6
    tags = [taken(channel, "c") for _ in range(5)]
    channel.ack(tags[0])
    channel.ack(tags[2])
    channel.nack(tags[4])
    assert batch(world) == [(kinds.DELIVERED, [2, 4, 5]), (kinds.SETTLED, [1, 3])]
    channel.purge_queue("c")
    assert batch(world) == [(kinds.SETTLED, [5, 6])]
    assert batch(world) == []


def test_message_consumed_before_the_commit_is_written_and_settled(
    world: RestartableBroker, channel: Channel
) -> None:
    channel.publish("", "c", b"m", PERSISTENT)
    channel.ack(taken(channel, "c"))
    assert [kind for kind, _ in batch(world)] == [kinds.MESSAGE, kinds.SETTLED]
    assert_usage_counts(world.broker)


def test_classic_queue_does_not_record_transient_messages(
    world: RestartableBroker, channel: Channel
) -> None:
    for _ in range(3):
        channel.publish("", "c", b"m", TRANSIENT)
    channel.ack(taken(channel, "c"))
    channel.nack(taken(channel, "c"))
    channel.purge_queue("c")
    assert batch(world) == []


@pytest.mark.parametrize("queue", ["q", "s"])
def test_classic_queue_does_not_persist_a_transient_message_that_another_queue_stores(
    world: RestartableBroker, channel: Channel, queue: str
) -> None:
    for _ in range(400):  # not so many that the classic queue spills them
        channel.publish("amq.fanout", "", b"m", TRANSIENT)
    world.broker.sync()
    assert_usage_counts(world.broker)
    channel.ack(taken(channel, "c"))
    while channel.get("c", no_ack=True) is not None:
        pass
    assert batch(world) == []
    assert_usage_counts(world.broker)
    channel.publish("amq.fanout", "", b"m", TRANSIENT)
    world.restart()
    assert (world.count("c"), world.count(queue)) == (0, 401)


def test_persisted_transient_message_is_confirmed_by_the_commit(
    world: RestartableBroker, channel: Channel
) -> None:
    channel.confirm_select()
    for queue in ("c", "q", "s"):
        channel.publish("", queue, b"m", TRANSIENT)
    assert list(channel.connection.delivery_queue) == [Confirmed(channel, 1, False, True)]
    world.broker.sync()
    assert list(channel.connection.delivery_queue)[1:] == [Confirmed(channel, 3, True, True)]


# -- quorum queues


def test_quorum_requeue_is_recorded_with_its_counts(
    world: RestartableBroker, channel: Channel
) -> None:
    channel.publish("", "q", b"m", PERSISTENT)
    world.broker.sync()
    tag = taken(channel, "q")
    assert batch(world) == [(kinds.DELIVERED, [1])]
    channel.reject(tag)
    ((kind, (store, ((old, new, _, share, *counts),))),) = batch(world)
    assert (kind, old, new, counts) == (kinds.RETURNED, 1, 2, [1, 1, None, False])
    assert share > 0
    channel.ack(taken(channel, "q"))
    assert batch(world) == [(kinds.SETTLED, [2])]
    assert store == world.broker.vhosts["/"].queues["q"].store.store_id  # type: ignore[union-attr]  # any queue type


def test_message_delivered_before_the_commit_is_written_as_published(
    world: RestartableBroker, channel: Channel
) -> None:
    channel.publish("", "q", b"m", PERSISTENT)
    channel.reject(taken(channel, "q"))
    taken(channel, "q")
    (kind, payload), *rest = batch(world)
    message, _ = decode(payload, 1)
    assert (kind, message.headers) == (kinds.MESSAGE, {})
    assert [kind for kind, _ in rest] == [kinds.RETURNED, kinds.DELIVERED]
    assert_usage_counts(world.broker)
    channel.ack(2)
    world.broker.sync()
    assert_usage_counts(world.broker)


def test_quorum_queue_persists_a_message_shared_with_another_queue(
    world: RestartableBroker, channel: Channel
) -> None:
    channel.publish("amq.fanout", "", b"m", PERSISTENT)
    assert [kind for kind, _ in batch(world)] == [kinds.MESSAGE]
    channel.ack(taken(channel, "q"))
    channel.ack(taken(channel, "c"))
    assert sorted(batch(world)) == [(kinds.SETTLED, [1]), (kinds.SETTLED, [1])]
    assert_usage_counts(world.broker)


# -- streams


def test_stream_records_its_first_offset_after_retention(
    world: RestartableBroker, channel: Channel
) -> None:
    channel.publish("", "s", b"four")
    channel.publish("", "s", b"five!")
    assert [kind for kind, _ in batch(world)] == [kinds.MESSAGE] * 2
    world.broker.set_policy("p", "s", {"max-length-bytes": 6})
    ((policy, _), (kind, (_, first, size))) = batch(world)
    assert (policy, kind, first, size) == (kinds.POLICY_SET, kinds.STREAM, 1, 5)
    assert_usage_counts(world.broker)


def test_reading_a_stream_is_not_recorded(world: RestartableBroker, channel: Channel) -> None:
    channel.publish("", "s", b"m")
    world.broker.sync()
    channel.qos(10)
    channel.consume("s", arguments={"x-stream-offset": "first"})
    channel.ack(1)
    assert batch(world) == []


def test_deleted_stream_releases_its_pages(world: RestartableBroker, channel: Channel) -> None:
    for _ in range(2000):
        channel.publish("", "s", b"m")
    world.broker.sync()
    channel.delete_queue("s")
    world.broker.sync()
    assert_usage_counts(world.broker)
    assert not any(segment.live_entries for segment in world.committer.log.segments)


# -- delayed exchanges


def test_delayed_exchange_records_held_and_released_messages(
    world: RestartableBroker, channel: Channel
) -> None:
    delayed = {"x-delayed-type": "fanout"}
    channel.declare_exchange("d", "x-delayed-message", durable=True, arguments=delayed)
    assert [kind for kind, _ in batch(world)] == [kinds.EXCHANGE_ADDED]
    properties = persistent(headers={"x-delay": 1000})
    for mode in (2, 1, 2):
        channel.publish("d", "", b"m", properties.replace(delivery_mode=mode))
    assert [kind for kind, _ in batch(world)] == [kinds.MESSAGE] * 2
    assert_usage_counts(world.broker)
    world.clock.advance(1)
    assert batch(world) == [(kinds.SETTLED, [1, 3])]
    assert_usage_counts(world.broker)


# -- pages


def page_of(world: RestartableBroker, queue: str = "c") -> tuple[Any, Page]:
    """Return a queue's store and its first page."""
    found = world.broker.vhosts["/"].queues[queue]
    pieces = found.offsets.pieces() if queue == "s" else (p for *_, p in found.ready.pieces())  # type: ignore[attr-defined]  # any queue type
    return found.store, next(piece for piece in pieces if isinstance(piece, Page))


@pytest.mark.parametrize("queue", ["c", "q", "s"])
def test_loaded_page_restores_its_entries_completely(
    world: RestartableBroker, channel: Channel, queue: str
) -> None:
    for number in range(1000):
        channel.publish("", queue, b"%d" % number, persistent(expiration="5000"))
    world.broker.sync()
    store, page = page_of(world, queue)
    entries = store.load(page)
    assert [entry.seq for entry in entries] == list(page.seqs)
    first = int(entries[0].message.body)
    assert [int(entry.message.body) for entry in entries] == list(range(first, first + len(page)))
    expected = world.clock.now() + (0 if queue == "s" else 5000)
    assert {entry.expires for entry in entries} == {expected}
    assert [entry.message.position for entry in entries] == list(page.positions)


def test_corrupt_record_error_names_the_queue_file_and_offset(
    world: RestartableBroker, channel: Channel
) -> None:
    for _ in range(1000):
        channel.publish("", "c", bytes(10), PERSISTENT)
    world.broker.sync()
    store, page = page_of(world)
    segment = world.committer.log.find(page.positions[0])
    offset = segment.offset(page.positions[0])
    assert offset is not None
    file = world.files.open(segment.name)
    whole = file.read(offset + 30, 2)
    file.write(offset + 30, b"\xff\xff")
    with pytest.raises(InternalError, match=rf"'c'.*{segment.name}, offset {offset}: the record"):
        store.load(page)
    file.write(offset + 30, whole)
    assert len(store.load(page)) == len(page)
    file.close()


@pytest.mark.integration
def test_memory_alarm_counts_only_entries_in_memory(world: RestartableBroker) -> None:
    world.options["memory_limit"] = 1 << 30
    channel = world.channel()
    channel.declare_queue("c", durable=True)
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    for _ in range(2000):
        channel.publish("", "c", bytes(1000), PERSISTENT)
        channel.publish("", "s", bytes(1000), PERSISTENT)
    world.broker.sync()
    held = world.broker.memory_used
    assert held is not None
    assert held < 2000 * 1000
    world.broker.set_policy("p", "c", {"max-length-bytes": 1 << 30})  # scans every entry
    channel.qos(5000)
    channel.consume("s", tag="t", arguments={"x-stream-offset": "first"})  # reads every entry
    channel.cancel("t")
    channel.ack(0, multiple=True)
    assert world.broker.memory_used == held
    while channel.get("c", no_ack=True) is not None:
        pass
    world.broker.set_policy("q", "s", {"max-length-bytes": 1})
    channel.delete_queue("s")
    assert world.broker.memory_used == 0


def test_memory_alarm_counts_entries_restored_at_startup(world: RestartableBroker) -> None:
    world.options["memory_limit"] = 1 << 30
    for name, kind in {"c": "classic", "q": "quorum"}.items():
        channel = world.channel()
        channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
        for _ in range(3):
            channel.publish("", name, bytes(1000), PERSISTENT)
        taken(channel, name)
        channel.reject(taken(channel, name))
    world.broker.sync()
    world.crash()
    check_invariants(world.broker)
    assert world.drained("c")
    assert world.drained("q")
    assert world.broker.memory_used == 0


@pytest.mark.parametrize(
    "passes_on", [{"x-max-length": 0}, {"x-queue-type": "quorum", "x-message-ttl": 0}]
)
def test_message_passing_through_queues_is_written_only_for_the_last(
    world: RestartableBroker, channel: Channel, passes_on: dict[str, object]
) -> None:
    for each in range(5):
        letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": str(each + 1)}
        channel.declare_queue(str(each), durable=True, arguments=passes_on | letters)
    channel.declare_queue("5", durable=True)
    batch(world)
    channel.confirm_select()
    channel.publish("", "0", b"m", PERSISTENT)
    assert not channel.connection.delivery_queue  # it is confirmed when it is on the disk
    assert [kind for kind, _ in batch(world)] == [kinds.MESSAGE]


def test_pending_size_includes_the_death_headers(
    world: RestartableBroker, channel: Channel
) -> None:
    hops = 40
    for each in range(hops + 1):
        letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": str(each + 1)}
        channel.declare_queue(str(each), durable=True, arguments=letters)
    channel.publish("", "0", b"", PERSISTENT)
    for each in range(hops):
        batch(world)
        channel.reject(channel.get(str(each)).entry.tag, requeue=False)
    estimate = world.broker._model.journal.size
    assert estimate > 100 * hops
