"""Stream entries by offset, with older entries paged out to a real append-only log."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Message, Properties
from minibroker.errors import InternalError
from minibroker.model.queues import Stream
from minibroker.model.queues.offsets import CACHED_PAGES, COMPACT_THRESHOLD, Offsets, StreamEntry
from minibroker.model.queues.paged import IN_MEMORY_BYTES, IN_MEMORY_ENTRIES, PAGE_ENTRIES, Page

from ...broker.restarts import RestartableBroker
from ...support.counting import calls
from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from minibroker import Broker
    from minibroker.model.channel import Channel


@pytest.fixture
def channel(world: RestartableBroker) -> Channel:
    """Declare the stream `s` and return the channel."""
    channel = world.channel()
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    return channel


def stream(broker: Broker) -> Stream:
    found = broker.vhosts["/"].queues["s"]
    assert isinstance(found, Stream)
    return found


def publish(channel: Channel, count: int, size: int = 0) -> None:
    for _ in range(count):
        channel.publish("", "s", bytes(size))


def shape(offsets: Offsets) -> tuple[int, int]:
    """Return the number of pages and the number of entries in memory."""
    pieces = list(offsets.pieces())
    pages = sum(isinstance(piece, Page) for piece in pieces)
    return pages, len(pieces) - pages


def test_the_newest_entries_stay_in_memory_and_the_rest_are_paged(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 3000)
    world.broker.sync()
    pages, held = shape(stream(world.broker).offsets)
    assert pages > 1
    assert held <= IN_MEMORY_ENTRIES + PAGE_ENTRIES
    check_invariants(world.broker)


def test_a_few_large_entries_are_paged_too(world: RestartableBroker, channel: Channel) -> None:
    publish(channel, 12, size=IN_MEMORY_BYTES // 4)
    world.broker.sync()
    _, held = shape(stream(world.broker).offsets)
    assert held <= 8
    check_invariants(world.broker)


def test_entries_not_yet_written_stay_in_memory(world: RestartableBroker, channel: Channel) -> None:
    publish(channel, 3000)
    offsets = stream(world.broker).offsets
    assert not offsets.page_out(world.committer.log.synced)
    assert shape(offsets) == (0, 3000)


def test_a_large_backlog_is_paged_in_batches(
    world: RestartableBroker, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    publish(channel, 3000)
    page_out, more = Offsets.page_out, []

    def noted(offsets: Offsets, written: int) -> bool:
        more.append(page_out(offsets, written))
        return more[-1]

    monkeypatch.setattr("minibroker.model.queues.offsets.PAGE_OUT_BATCH", 4)
    monkeypatch.setattr(Offsets, "page_out", noted)
    world.broker.sync()
    pages, _ = shape(stream(world.broker).offsets)
    assert more == [True] * (pages // 4) + [False]
    assert len(more) > 4


def test_without_a_log_all_entries_stay_in_memory(broker: Broker) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("s", exclusive=False, durable=True, arguments={"x-queue-type": "stream"})
    publish(channel, 2000)
    offsets = stream(broker).offsets
    offsets.page_out(1 << 62)
    assert shape(offsets) == (0, 2000)


@pytest.mark.integration
def test_every_offset_is_readable_and_a_page_is_loaded_once(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 3000)
    world.broker.sync()
    offsets = stream(world.broker).offsets
    assert [offsets.at(offset).seq for offset in range(3000)] == list(range(3000))
    assert len(offsets._page_cache) <= CACHED_PAGES
    first = offsets.at(0)
    assert offsets.at(0) is first
    pages = [piece for piece in offsets.pieces() if isinstance(piece, Page)]
    for page in pages[: CACHED_PAGES + 1]:
        assert offsets.at(page.seqs[0]).seq == page.seqs[0]
    assert offsets.at(0) is not first


@pytest.mark.integration
def test_a_reread_page_stays_cached_while_older_ones_are_evicted(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 3000)
    world.broker.sync()
    offsets = stream(world.broker).offsets
    first = offsets.at(0)
    for page in [piece for piece in offsets.pieces() if isinstance(piece, Page)][1:]:
        offsets.at(page.seqs[0])
        assert offsets.at(0) is first


@pytest.mark.integration
def test_the_page_of_each_reader_stays_loaded_until_the_last_one_leaves(world, channel):
    publish(channel, 3000)
    world.broker.sync()
    offsets = stream(world.broker).offsets
    starts = [page.seqs[0] for page in offsets.pieces() if isinstance(page, Page) and len(page) > 1]
    assert len(starts) > CACHED_PAGES
    channel.qos(1)
    for offset in starts:
        channel.consume("s", arguments={"x-stream-offset": offset})

    def read_on() -> None:
        for tag in list(channel._unacked):
            channel.ack(tag)

    assert [name for name in calls(read_on) if name.endswith("Place.load")] == []
    channel.close()
    assert len(offsets._page_cache) <= CACHED_PAGES


@pytest.mark.integration
def test_the_oldest_leave_one_by_one_also_out_of_a_page(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 3000)
    world.broker.sync()
    found = stream(world.broker)
    for number in range(2999):
        entry = found.offsets.pop_oldest()
        found.size -= len(entry.message.body)
        assert entry.seq == number
    check_invariants(found.offsets)
    assert (found.offsets.first, found.offsets.next, len(found.offsets)) == (2999, 3000, 1)
    assert found.offsets.oldest_in_memory


def test_clear_returns_in_memory_entries_and_notifies_the_store_of_the_rest(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 3000)
    world.broker.sync()
    offsets = stream(world.broker).offsets
    offsets.pop_oldest()
    _, held = shape(offsets)
    assert [entry.seq for entry in offsets.clear()] == list(range(3000 - held, 3000))
    assert (offsets.first, offsets.next, len(offsets), shape(offsets)) == (3000, 3000, 0, (0, 0))
    pages = world.committer.journal.dropped_pages
    entries = world.committer.journal.dropped
    assert sum(map(len, pages)) + len(entries) == 3000 - held - 1


def test_a_page_that_cannot_be_read_is_read_again_later(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 3000)
    world.broker.sync()
    offsets = stream(world.broker).offsets
    world.files.fail(kinds={"read"}, code=errno.EIO)
    with pytest.raises(InternalError, match="cannot be read from the data directory"):
        offsets.pop_oldest()
    assert offsets.first == 0
    assert offsets.pop_oldest().seq == 0


def test_entries_from_before_a_restart_are_restored_as_pages(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, 1000)
    world.restart()
    offsets = stream(world.broker).offsets
    assert (offsets.first, offsets.next) == (0, 1000)
    assert shape(offsets)[1] == 0
    publish(world.channel(), 1)
    assert offsets.at(1000).seq == 1000
    assert offsets.at(999).seq == 999


def test_vacant_slots_are_compacted_while_entries_remain() -> None:
    offsets = Offsets(None)
    for number in range(2 * COMPACT_THRESHOLD):
        offsets.append(StreamEntry(None, None, number, 0))  # type: ignore[arg-type]  # unused
    for _ in range(COMPACT_THRESHOLD + 1):
        offsets.pop_oldest()
    assert len(offsets._in_memory) == COMPACT_THRESHOLD
    check_invariants(offsets)


def test_the_publish_time_is_exposed_as_the_expiry_field() -> None:
    assert StreamEntry(None, None, 0, 77).expires == 77  # type: ignore[arg-type]  # unused


def test_restored_entries_stay_in_memory_and_offsets_continue() -> None:
    offsets = Offsets(None)
    nowhere: Any = None
    message = Message("", "s", Properties(), b"")
    entries = [StreamEntry(nowhere, message, seq, 0) for seq in (5, 6)]
    offsets.restore([], 7, entries)
    check_invariants(offsets)
    assert (offsets.first, offsets.next, len(offsets)) == (5, 7, 2)
    assert offsets.pop_oldest() is entries[0]
    offsets.append(StreamEntry(nowhere, message, 7, 0))
    check_invariants(offsets)
    assert offsets.at(6) is entries[1]
