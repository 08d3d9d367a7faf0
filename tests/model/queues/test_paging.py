"""Paged queues, which keep only their head and tail in memory, on a real append-only log."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import InternalError
from minibroker.model.queues import Queue
from minibroker.model.queues.paged import (
    IN_MEMORY_BYTES,
    IN_MEMORY_ENTRIES,
    PAGE_BYTES,
    PAGE_ENTRIES,
    Page,
    PagedFifo,
)
from minibroker.model.queues.paged import first_seq as first
from minibroker.wire.properties import PLAIN, Properties

from ...broker.durable_state import assert_usage_counts
from ...broker.restarts import PERSISTENT, RestartableBroker, persistent
from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from minibroker import ManualClock
    from minibroker.model.channel import Channel


@pytest.fixture
def channel(world: RestartableBroker) -> Channel:
    """Declare the durable queue `q` and return the channel."""
    channel = world.channel()
    channel.declare_queue("q", durable=True)
    return channel


def publish(
    channel: Channel, count: int, properties: Properties = PERSISTENT, size: int = 0
) -> None:
    for _ in range(count):
        channel.publish("", "q", bytes(size), properties)


def fifo(world: RestartableBroker) -> PagedFifo:
    queue = world.broker.vhosts["/"].queues["q"]
    assert isinstance(queue, Queue)
    assert isinstance(queue.ready, PagedFifo)
    return queue.ready


def taken(channel: Channel, count: int) -> list[int]:
    """Remove `count` entries and return their sequence numbers."""
    found = []
    for _ in range(count):
        answer = channel.get("q", no_ack=True)
        assert answer is not None
        found.append(answer.entry.seq)
    return found


def entries_in_memory(world: RestartableBroker) -> int:
    """Count the entries that are in memory rather than paged out."""
    return sum(not isinstance(piece, Page) for _, _, piece in fifo(world).pieces())


def test_all_entries_stay_in_memory_up_to_the_count_and_size_limits(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, IN_MEMORY_ENTRIES)
    world.broker.sync()
    assert (entries_in_memory(world), len(fifo(world))) == (IN_MEMORY_ENTRIES, IN_MEMORY_ENTRIES)


@pytest.mark.integration
def test_above_the_limits_only_the_head_and_a_partial_tail_page_stay_in_memory(
    world: RestartableBroker, channel: Channel
) -> None:
    for _ in range(5):
        publish(channel, 1000)
        world.broker.sync()
        assert entries_in_memory(world) <= 2 * PAGE_ENTRIES
        check_invariants(world.broker)
    assert len(fifo(world)) == 5000
    assert all(len(page) <= PAGE_ENTRIES for page in fifo(world).middle if isinstance(page, Page))


def test_large_bodies_are_paged_by_their_bytes(world: RestartableBroker, channel: Channel) -> None:
    size = IN_MEMORY_BYTES // 8
    publish(channel, 40, size=size)
    world.broker.sync()
    assert entries_in_memory(world) <= (IN_MEMORY_BYTES + PAGE_BYTES) // size
    publish(channel, 1, size=IN_MEMORY_BYTES)
    publish(channel, 1, size=IN_MEMORY_BYTES)
    world.broker.sync()
    assert taken(channel, 42) == list(range(1, 43))


@pytest.mark.integration
def test_paging_preserves_publish_order(world: RestartableBroker, channel: Channel) -> None:
    expected = iter(range(1, 10**6))
    for _ in range(10):
        publish(channel, 400)
        world.broker.sync()
        publish(channel, 50)
        assert taken(channel, 300) == [next(expected) for _ in range(300)]
        check_invariants(world.broker)
    rest = taken(channel, 1500)
    assert rest == [next(expected) for _ in range(1500)]
    assert len(fifo(world)) == 0
    assert channel.get("q") is None
    publish(channel, 2)
    assert taken(channel, 2) == [next(expected), next(expected)]


def test_transient_entries_are_spilled_into_separate_pages_in_order(
    world: RestartableBroker, channel: Channel
) -> None:
    for _ in range(100):
        publish(channel, 9)
        publish(channel, 1, PLAIN)
    world.broker.sync()  # spills the excess entries, which the next sync writes
    world.broker.sync()
    behind = fifo(world).middle
    assert {piece.spilled for piece in behind if isinstance(piece, Page)} == {True, False}
    assert all(isinstance(piece, Page) for piece in behind)
    assert len(fifo(world)) == 1000
    check_invariants(world.broker)
    assert taken(channel, 1000) == list(range(1, 1001))


@pytest.mark.integration
def test_spilled_messages_are_gone_after_a_restart_and_use_no_space(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 2000, PLAIN)
    publish(channel, 3)
    for _ in range(3):
        world.broker.sync()
    assert fifo(world).middle_count > 1000
    assert_usage_counts(world.broker)
    world.crash()
    assert world.count("q") == 3
    assert sum(segment.live_entries for segment in world.committer.log.segments) == 3
    assert_usage_counts(world.broker)


@pytest.mark.integration
def test_records_about_spilled_messages_do_not_affect_messages_after_a_restart(
    clock: ManualClock,
) -> None:
    world = RestartableBroker(clock, segment_size=1 << 24)  # large enough for no checkpoint
    channel = world.channel()
    channel.declare_queue("q", durable=True)
    publish(channel, 2000, PLAIN)
    for _ in range(3):
        world.broker.sync()
    assert fifo(world).middle_count > 1000
    channel.purge_queue("q")
    world.broker.sync()
    world.crash()
    publish(world.channel(), 2000)
    world.broker.sync()
    world.crash()
    assert world.count("q") == 2000
    world.close()


@pytest.mark.integration
def test_a_message_that_two_queues_spill_is_written_for_each(
    world: RestartableBroker, channel: Channel
) -> None:
    channel.declare_queue("r", durable=True)
    for queue in ("q", "r"):
        channel.bind_queue(queue, "amq.fanout")
    for number in range(1500):
        channel.publish("amq.fanout", "", b"%d" % number, Properties(expiration="60000"))
    for _ in range(3):
        world.broker.sync()
    assert_usage_counts(world.broker)
    for queue in ("q", "r"):
        assert world.drained(queue) == [str(number) for number in range(1500)]
    world.broker.sync()
    assert_usage_counts(world.broker)
    assert world.committer.log.live_bytes == 0


def test_entries_not_yet_written_wait_at_the_tail(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 200)
    world.broker.sync()
    publish(channel, 1000)
    fifo(world).page_out(world.committer.log.synced)
    assert all(isinstance(piece, Page) for piece in fifo(world).middle)
    assert len(fifo(world).tail) >= 1000
    world.broker.sync()
    assert entries_in_memory(world) <= 2 * PAGE_ENTRIES
    assert taken(channel, 1200) == list(range(1, 1201))


def test_a_page_lies_within_one_segment_of_the_log(
    world: RestartableBroker, channel: Channel
) -> None:
    for _ in range(100):
        publish(channel, 10)
        world.broker.sync()
    log = world.committer.log
    pages = [piece for piece in fifo(world).middle if isinstance(piece, Page)]
    assert len(log.segments) > 5
    for page in pages:
        assert log.find(page.positions[0]) is log.find(page.positions[-1])


@pytest.mark.integration
def test_entries_with_an_expiry_are_paged_with_it(
    world: RestartableBroker, clock: ManualClock, channel: Channel
) -> None:
    for number in range(1000):
        publish(channel, 1, persistent(expiration=str(1000 + number)))
    world.broker.sync()
    assert entries_in_memory(world) <= 2 * PAGE_ENTRIES
    clock.advance("1500ms")
    assert taken(channel, 1) == [502]
    check_invariants(world.broker)


def test_a_requeued_entry_precedes_all_never_delivered_ones(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 1000)
    world.broker.sync()
    tags = [channel.get("q") for _ in range(300)]
    for answer in (tags[200], tags[5]):
        assert answer is not None
        channel.nack(answer.entry.tag)
    head = fifo(world).head()
    assert head is not None
    assert head.seq == 6
    assert taken(channel, 3) == [6, 201, 301]
    check_invariants(world.broker)


def test_an_unreadable_page_stays_in_the_queue_and_is_retried(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 1000)
    world.broker.sync()
    held = taken(channel, PAGE_ENTRIES)
    world.files.fail(kinds={"read"}, code=errno.EIO)
    with pytest.raises(InternalError, match="cannot be read from the data directory"):
        channel.get("q")
    assert len(fifo(world)) == 1000 - PAGE_ENTRIES
    check_invariants(world.broker)
    channel = world.channel()
    assert held + taken(channel, 1000 - PAGE_ENTRIES) == list(range(1, 1001))


def test_iterating_over_all_entries_changes_nothing(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 1000)
    world.broker.sync()
    before = entries_in_memory(world)
    assert [entry.seq for entry in fifo(world)] == list(range(1, 1001))
    assert entries_in_memory(world) == before


def test_clear_returns_in_memory_entries_and_notifies_the_store_of_pages(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 1000)
    world.broker.sync()
    held = entries_in_memory(world)
    assert [entry.seq for entry in fifo(world).clear()][:3] == [1, 2, 3]
    store = fifo(world).store
    assert len(fifo(world)) == 0
    assert held < 1000
    assert len(store.settled) == 1000 - held  # type: ignore[attr-defined]  # a queue store
    check_invariants(fifo(world))
    publish(channel, 1)
    assert taken(channel, 1) == [1001]


def test_pages_are_restored_after_a_restart_without_loading_them(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 1000)
    world.restart()
    assert entries_in_memory(world) <= PAGE_ENTRIES  # the head page, loaded by the invariant check
    assert len(fifo(world)) == 1000
    publish(world.channel(), 1)
    numbers = [first(piece) for _, _, piece in fifo(world).pieces()]
    assert numbers == sorted(numbers)
    assert numbers[-1] == 1001
    assert taken(world.channel(), 1001) == list(range(1, 1002))


def test_a_page_reports_its_first_sequence_number(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 1000)
    world.broker.sync()
    page = fifo(world).middle[0]
    assert repr(page) == f"<Page of 128 entries from {PAGE_ENTRIES + 1} on>"
