"""The replayed state: levels, stores, pruning and cascading removal."""

from __future__ import annotations

from array import array

import pytest

from minibroker.model.queues.paged import Page
from minibroker.storage.journal import state as module
from minibroker.storage.journal.state import Level, State, StoreState


def filled(seqs: list[int]) -> Level:
    """Return a level with unpaged entries for these sequence numbers."""
    level = Level()
    for seq in seqs:
        level.seqs.append(seq)
        level.positions.append(10 * seq)
        level.shares.append(seq + 1)
        level.details.append(seq)
    return level


def test_level_is_filled_with_sequence_numbers_positions_and_shares() -> None:
    level = filled([1, 2, 3, 4])
    level.fill([row for row in level.rows() if row[0] in {1, 3}])
    assert all(isinstance(each, array) for each in (level.seqs, level.positions, level.shares))
    assert list(level.seqs) == [1, 3]
    assert list(level.positions) == [10, 30]
    assert list(level.shares) == [2, 4]


def test_entries_are_separated_by_priority_only_if_required() -> None:
    plain, by_priority = StoreState(), StoreState(by_priority=True)
    assert plain.level(3) is plain.level(-1)
    assert by_priority.level(3) is by_priority.level(3)
    assert by_priority.level(3) is not by_priority.level(-1)


def test_settled_entries_and_their_numbers_are_pruned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PRUNE_THRESHOLD", 3)
    store = StoreState()
    store.levels[0] = filled([1, 2, 3, 4, 5])
    store.delivered = {2, 5}
    store.settle(array("Q", [1, 2, 3]))
    assert store.settled == {1, 2, 3}
    store.settle(array("Q", [4]))
    assert (list(store.levels[0].seqs), store.settled, store.delivered) == ([5], set(), {5})


def test_settled_numbers_are_kept_while_a_page_may_contain_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PRUNE_THRESHOLD", 1)
    store = StoreState()
    store.levels[0] = filled([4, 5])
    store.levels[0].pages.append(Page(range(1, 4), array("Q", [1, 2, 3]), 3))
    store.settle(array("Q", [2, 4]))
    assert (list(store.levels[0].seqs), store.settled) == ([5], {2, 4})


def test_pruning_does_not_run_for_each_settlement_when_there_are_pages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PRUNE_THRESHOLD", 100)
    fills: list[object] = []
    monkeypatch.setattr(Level, "fill", lambda _, rows: fills.append(rows))
    store = StoreState()
    store.levels[0] = filled([1001, 1002])
    store.levels[0].pages.append(Page(range(1, 1001), array("Q", range(1, 1001)), 1000))
    for seq in range(1, 1001):
        store.settle(array("Q", [seq]))
    assert len(fills) <= 10


def test_requeued_entry_is_not_duplicated_when_settled_or_requeued_again() -> None:
    store = StoreState()
    store.add_requeued([[1, 5, 100, 10, 1, 1, None, False]])
    store.add_requeued([[5, 6, 100, 10, 2, 2, None, False]])
    store.add_requeued([[2, 7, 200, 10, 1, 1, None, False]])
    assert list(store.requeued) == [6, 7]
    store.settle(array("Q", [6]))
    assert list(store.requeued) == [7]
    assert store.settled == {1, 2, 5, 6}


def test_bindings_between_predeclared_exchanges_are_removed_with_their_vhost() -> None:
    state = State()
    state.vhosts["v"] = None
    state.bind(("v", "amq.direct", False, "amq.fanout", "", b""))
    state.bind(("/", "amq.direct", False, "amq.fanout", "", b""))
    state.remove_vhost("v")
    assert [key[0] for key in state.bindings] == ["/"]


def test_bindings_are_removed_only_with_their_source_or_destination() -> None:
    state = State()
    keys = [
        ("/", "a", True, "q", "", b""),
        ("/", "a", False, "b", "", b""),
        ("/", "b", True, "q", "", b""),
        ("/", "q", True, "b", "", b""),  # different objects with the same names
        ("v", "a", True, "q", "", b""),
    ]
    for key in keys:
        state.bind(key)
    state.remove_end("/", True, "q")
    assert list(state.bindings) == [keys[1], keys[3], keys[4]]
    state.remove_end("/", False, "b")
    assert list(state.bindings) == [keys[3], keys[4]]
    state.remove_end("/", False, "b")
    state.unbind(keys[0])
    assert list(state.bindings) == [keys[3], keys[4]]


def test_exchange_bound_to_itself_can_be_removed() -> None:
    state = State()
    state.bind(("/", "x", False, "x", "", b""))
    state.remove_exchange("/", "x")
    assert not state.bindings


def test_store_ids_are_never_reused() -> None:
    state = State()
    state.add_store(5, StoreState())
    state.add_store(2, StoreState())
    state.remove_queue(5)
    assert state.next_store_id == 6
