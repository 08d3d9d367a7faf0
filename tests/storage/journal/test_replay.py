"""Replaying a frame's records into a state. For non-message records, see `test_journal_records`."""

from __future__ import annotations

from array import array
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.model.message import ExtendedMessage
from minibroker.model.queues.paged import Page
from minibroker.storage.journal import journal_records, kinds
from minibroker.storage.journal.messages import Encoder, SharedMessage
from minibroker.storage.journal.state import State, StoreState, apply, replay
from minibroker.storage.segments import record

from .items import item

if TYPE_CHECKING:
    from minibroker.storage.journal.messages import Item


@pytest.fixture
def state() -> State:
    """Return a state with a plain store 1, a priority store 2 and a stream store 3."""
    state = State()
    state.add_store(1, StoreState())
    state.add_store(2, StoreState(by_priority=True))
    state.add_store(3, StoreState(is_stream=True))
    return state


def written(*items: Item, position: int = 1000, threshold: int | None = None) -> bytes:
    return b"".join(Encoder(threshold).encode(list(items), position)[0])


def columns(state: State, store_id: int, level: int = 0) -> tuple[list[int], list[int], list[int]]:
    found = state.stores[store_id].levels[level]
    return list(found.seqs), list(found.positions), list(found.shares)


def test_messages_are_added_to_their_stores_with_their_positions(state: State) -> None:
    first, second = item(1, 5, b"a"), item(1, 6, b"bc", priority=7)
    records = written(first, second)
    assert replay(state, 1000, records) == 2
    positions = [first.message.position, second.message.position]
    shares = [first.message.stored_size, second.message.stored_size]
    assert columns(state, 1) == ([5, 6], positions, shares)
    assert positions == [1000, 1000 + shares[0]]
    assert state.stores[1].last_seq == 6
    assert not state.stores[1].expiring


def test_priorities_are_separated_only_in_priority_queues(state: State) -> None:
    replay(state, 0, written(item(2, 7, priority=0), item(2, 8, priority=200)))
    replay(state, 0, written(item(2, 9, b"")))
    assert sorted(state.stores[2].levels) == [-1, 0, 200]


def test_shared_message_is_added_to_each_remaining_store(state: State) -> None:
    message = item(1, 0, b"x").message
    entries = [item(store_id, 10 + store_id, message=message) for store_id in (1, 9, 2)]
    assert replay(state, 50, written(SharedMessage(message, entries), position=50)) == 1
    assert columns(state, 1) == ([11], [50], [message.stored_size])
    assert columns(state, 2, -1) == ([12], [50], [message.stored_size])
    assert 9 not in state.stores


def test_expiry_time_marks_the_store_as_expiring(state: State) -> None:
    replay(state, 0, written(item(1, 1, b"", expires=5)))
    assert state.stores[1].expiring


@pytest.mark.parametrize("threshold", [None, 10])
def test_stream_size_counts_uncompressed_bytes(state: State, threshold: int | None) -> None:
    bodies = [bytes(1000), b"short", bytes(2000)]
    items = [item(3, offset, body, expires=7) for offset, body in enumerate(bodies)]
    records = written(*items, threshold=threshold)
    assert (len(records) < 3000) == (threshold is not None)
    replay(state, 0, records)
    assert state.stores[3].size == 3005
    assert state.stores[3].last_seq == 2


def test_marks_are_skipped(state: State) -> None:
    properties = item(1, 1, b"").message.properties
    marked = ExtendedMessage("x", "k", properties, b"body", 5, ("cc",))
    replay(state, 0, written(item(1, 3, message=marked, expires=9), item(1, 4, b"")))
    assert columns(state, 1)[0] == [3, 4]


def test_other_records_between_messages_are_applied_in_order(state: State) -> None:
    settled = journal_records.settled(1, [1])
    records = written(
        item(1, 1, b""),
        settled,
        journal_records.make_record(kinds.QUEUE_REMOVED, 2),
        item(2, 1, b""),
    )
    assert replay(state, 0, records) == 4
    assert state.stores[1].settled == {1}
    assert 2 not in state.stores


def test_pages_are_restored_with_and_without_gaps(state: State) -> None:
    rows: list[Any] = [
        (1, 3, 30, None, record.to_bytes(array("Q", [10, 20, 30]))),
        (5, 2, 20, record.to_bytes(array("Q", [5, 9])), record.to_bytes(array("Q", [40, 50]))),
    ]
    _, packed = journal_records.make_record(kinds.PAGES, *rows)
    apply(
        state,
        kinds.PAGES,
        journal_records.STORE_ID.pack(2) + journal_records.STORE_ID.pack(4) + packed,
    )
    first, second = state.stores[2].levels[4].pages
    assert isinstance(first, Page)
    assert (list(first.seqs), list(first.positions), first.stored_size) == (
        [1, 2, 3],
        [10, 20, 30],
        30,
    )
    assert isinstance(first.seqs, range)
    assert (list(second.seqs), list(second.positions)) == ([5, 9], [40, 50])


def test_unknown_kind_is_rejected(state: State) -> None:
    with pytest.raises(ValueError, match="unknown record kind: 99"):
        apply(state, 99, b"")
    with pytest.raises(ValueError, match="unknown record kind: 99"):
        replay(state, 0, record.encode(99, b""))


def test_empty_frame_has_no_records(state: State) -> None:
    assert replay(state, 0, b"") == 0
