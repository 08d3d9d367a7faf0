"""Salvaging a state from intact records, and making that state consistent."""

from __future__ import annotations

from faulty import FaultyFiles
from minibroker.storage.inspection.consistency import make_consistent
from minibroker.storage.inspection.salvage import salvage
from minibroker.storage.inspection.scanner import CorruptRange, checkpoint_items
from minibroker.storage.journal.opening import open_storage
from minibroker.storage.journal.state import QueueState, State, StoreState
from minibroker.storage.segments.segment import position_of

from .logs import checkpoint_of, corrupted, segments_of

Contents = dict[str, bytes]


def test_intact_log_salvages_to_the_same_state_as_opening(killed_log: Contents) -> None:
    found = salvage(FaultyFiles(killed_log), checkpoint_of(killed_log))
    opened = open_storage(FaultyFiles(killed_log), bytes(16))
    opened.log.close()
    assert found.problems == []
    assert found.state.queues == opened.state.queues
    assert found.state.bindings == opened.state.bindings
    assert found.state.users == opened.state.users
    for number, store in opened.state.stores.items():
        other = found.state.stores[number]
        assert (other.last_seq, other.settled) == (store.last_seq, store.settled)
        assert {key: level.seqs for key, level in other.levels.items()} == {
            key: level.seqs for key, level in store.levels.items()
        }


def test_every_corrupt_checkpoint_byte_is_reported(closed_log: Contents, every: int) -> None:
    name = checkpoint_of(closed_log)
    for offset in range(0, len(closed_log[name]), 7 * every):
        files = FaultyFiles(corrupted(closed_log, name, offset))
        assert any(isinstance(item, CorruptRange) for item in checkpoint_items(files, name)), offset


def test_checkpoint_truncated_at_any_offset_is_reported_as_incomplete(
    closed_log: Contents, every: int
) -> None:
    name = checkpoint_of(closed_log)
    for size in range(0, len(closed_log[name]), 31 * every):
        files = FaultyFiles({name: closed_log[name][:size]})
        *_, last = checkpoint_items(files, name)
        assert isinstance(last, CorruptRange)
        assert last.reason == "the checkpoint has no valid end record"


def test_corrupt_message_is_attributed_to_its_queue(killed_log: Contents) -> None:
    name = segments_of(killed_log)[-1]
    store = killed_log[name].index(b"000039")
    found = salvage(FaultyFiles(corrupted(killed_log, name, store + 10)), checkpoint_of(killed_log))
    (new,) = (number for number, queue in found.state.queues.items() if queue.name == "new")
    assert found.corrupt_entries == [(new, 40)]
    assert found.corrupt_after_checkpoint


def test_messages_of_unknown_queues_are_counted(closed_log: Contents) -> None:
    found = salvage(FaultyFiles(closed_log), None)
    assert sum(found.unknown_stores.values()) > 0
    assert found.state.queues == {}


def test_position_is_parsed_from_the_file_name() -> None:
    assert position_of("00000000000000000042.checkpoint") == 42


# -- making an incomplete state consistent


def with_queue(state: State, number: int, vhost: str = "/", name: str = "jobs") -> None:
    state.queues[number] = QueueState(number, vhost, name, False, False, "classic", False, b"")
    state.add_store(number, StoreState())


def test_consistent_state_is_left_unchanged() -> None:
    state = State()
    with_queue(state, 1)
    state.bind(("/", "amq.topic", True, "jobs", "a", b""))
    assert make_consistent(state) == []
    assert len(state.bindings) == 1


def test_missing_vhost_with_contents_is_restored() -> None:
    state = State()
    with_queue(state, 1, "lost")
    assert make_consistent(state) == [
        "vhost 'lost' contains objects, but its declaration is missing"
    ]
    assert list(state.vhosts) == ["/", "lost"]


def test_later_of_two_queues_with_the_same_name_is_kept_with_its_bindings() -> None:
    state = State()
    with_queue(state, 1)
    with_queue(state, 2)
    state.bind(("/", "amq.topic", True, "jobs", "a", b""))
    (what,) = make_consistent(state)
    assert what.startswith("queue 'jobs' in vhost '/' was declared twice")
    assert (list(state.queues), list(state.stores), len(state.bindings)) == ([2], [2], 1)


def test_binding_with_a_missing_source_or_destination_is_dropped() -> None:
    state = State()
    with_queue(state, 1)
    for key in (
        ("/", "amq.topic", True, "gone", "a", b""),
        ("/", "gone", True, "jobs", "a", b""),
        ("/", "amq.topic", False, "gone", "a", b""),
    ):
        state.bind(key)
    assert [what.rpartition("refers to ")[2] for what in make_consistent(state)] == [
        "unknown queue 'gone'",
        "unknown exchange 'gone'",
        "unknown exchange 'gone'",
    ]
    assert state.bindings == {}


def test_permissions_of_an_unknown_user_do_not_create_the_user() -> None:
    state = State()
    state.permissions["me", "/"] = ["me", "/", ["", "", ""], []]
    assert make_consistent(state) == ["permissions in vhost '/' are set for unknown user 'me'"]
    assert (state.permissions, state.users) == ({}, {})
