"""Data that a corrupt checkpoint has lost is recovered from the log before it."""

from __future__ import annotations

from array import array

import pytest

from minibroker.storage.inspection.salvage import LogBeforeCheckpoint, store_id_in
from minibroker.storage.inspection.scanner import INCOMPLETE_CHECKPOINT, CorruptRange, Record
from minibroker.storage.journal import journal_records, kinds
from minibroker.storage.journal.state import Level, QueueState, State, StoreState


def queue(number: int, name: str) -> QueueState:
    return QueueState(number, "/", name, False, False, "classic", False, b"\0\0\0\0")


def state(*names: str, seqs: tuple[int, ...] = ()) -> State:
    """Return a state with these queues, numbered from 1, that all have the same entries."""
    found = State()
    for number, name in enumerate(names, start=1):
        found.queues[number] = queue(number, name)
        columns = array("Q", seqs), array("Q", [seq * 100 for seq in seqs]), array("Q", seqs)
        found.add_store(number, StoreState(levels={0: Level([], *columns, array("Q", seqs))}))
        found.stores[number].last_seq = max(seqs, default=0)
    return found


def hole(kind: int, payload: bytes = b"") -> CorruptRange:
    """Return a corrupt checkpoint record."""
    return CorruptRange("1.checkpoint", 50, 60, "the record is corrupt", kind, payload)


def test_missing_entries_are_recovered_in_order_and_reported() -> None:
    now, older = (
        state("jobs", seqs=(2, 4)),
        LogBeforeCheckpoint(state("jobs", seqs=(1, 2, 3, 4, 5))),
    )
    older.state.stores[1].settled = {1}
    older.holes = [hole(kinds.LOOSE, journal_records.loose(1, 0, [(3, 300, 3)])[1])]
    assert older.complete(now) == [
        "queue 'jobs' in vhost '/': 2 messages missing from the checkpoint were recovered from "
        "the earlier log; some of them may already have been acked"
    ]
    assert now.stores[1].levels[0].seqs.tolist() == [2, 3, 4, 5]
    assert now.stores[1].levels[0].positions.tolist() == [200, 300, 400, 500]
    assert now.stores[1].last_seq == 5


def test_intact_stores_get_no_recovered_entries() -> None:
    now, older = (
        state("one", "two", seqs=(2,)),
        LogBeforeCheckpoint(state("one", "two", seqs=(1, 2))),
    )
    older.holes = [hole(kinds.LOOSE, journal_records.loose(2, 0, [(2, 200, 2)])[1])]
    older.complete(now)
    assert now.stores[1].levels[0].seqs.tolist() == [2]
    assert now.stores[2].levels[0].seqs.tolist() == [1, 2]


@pytest.mark.parametrize("kind", [kinds.USER_ADDED, kinds.PASSWORD_SET, kinds.PARAMETER_SET])
def test_corrupt_declaration_does_not_recover_messages(kind: int) -> None:
    now, older = state("jobs", seqs=(2,)), LogBeforeCheckpoint(state("jobs", seqs=(1, 2)))
    older.holes = [hole(kind)]
    assert older.complete(now) == []


def test_missing_declaration_is_recovered_from_the_log() -> None:
    now, older = State(), LogBeforeCheckpoint(state("jobs", seqs=(1, 2)))
    records = journal_records.loose(1, 0, [(2, 200, 2)])
    older.undeclared = {1: [Record("1.checkpoint", 9, 0, *records)]}
    older.holes = [hole(kinds.QUEUE_ADDED)]
    assert older.complete(now) == [
        "queue 'jobs' in vhost '/': recovered from the log before the checkpoint"
    ]
    assert now.stores[1].levels[0].seqs.tolist() == [2]


def test_truncated_checkpoint_is_completed_from_the_earlier_log() -> None:
    now, older = state("jobs"), LogBeforeCheckpoint(state("jobs", "more", seqs=(1,)))
    older.state.users["me"] = ["me", [], None]
    older.state.vhosts["other"] = None
    older.state.parameters["/", "shovel", "s"] = ["/", "shovel", "s", {}]
    older.state.bind(("/", "amq.fanout", True, "more", "", b""))
    older.holes = [CorruptRange("1.checkpoint", 60, 60, INCOMPLETE_CHECKPOINT)]
    older.complete(now)
    assert [each.name for each in now.queues.values()] == ["jobs", "more"]
    assert now.stores[2].levels[0].seqs.tolist() == [1]
    assert (list(now.users), list(now.vhosts), len(now.bindings)) == (["me"], ["/", "other"], 1)
    assert list(now.parameters) == [("/", "shovel", "s")]


def test_store_id_is_the_first_field_of_a_record() -> None:
    assert store_id_in(*journal_records.store_record(7, 3)) == 7
    assert store_id_in(*journal_records.loose(8, 0, [(1, 2, 3)])) == 8
