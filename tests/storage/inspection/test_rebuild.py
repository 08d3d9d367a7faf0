"""Rebuilding a log from a state restores the same broker and leaves the old files unchanged."""

from __future__ import annotations

from faulty import FaultyFiles
from minibroker import Broker, ManualClock
from minibroker.storage.inspection.rebuild import RemainingEntries, rebuild, remaining_entries
from minibroker.storage.inspection.salvage import SalvagedLog, salvage
from minibroker.storage.journal.log_clock import TimeCorrection
from minibroker.storage.journal.opening import open_storage

from .logs import PERSISTENT, checkpoint_of, message_counts

IDENTITY = b"rebuilt........."
START = 1 << 20
Contents = dict[str, bytes]


def rebuilt(
    contents: Contents,
) -> tuple[SalvagedLog, dict[int, RemainingEntries], list[str], FaultyFiles]:
    """Salvage a log, and rebuild it next to its original files."""
    files = FaultyFiles(contents)
    found = salvage(files, checkpoint_of(contents))
    log = found.scanner.log()
    left = remaining_entries(found.state, log)
    rebuild(found.state, left, log, START, IDENTITY)
    log.close()
    names = sorted(files.contents().keys() - contents.keys())
    return found, left, names, files


def test_new_log_is_written_next_to_the_old_files(killed_log: Contents) -> None:
    _, _, names, files = rebuilt(killed_log)
    assert {
        name: data for name, data in files.contents().items() if name in killed_log
    } == killed_log
    assert f"{START:020d}.segment" in names
    assert sum(name.endswith(".checkpoint") for name in names) == 1
    assert files.opened == []


def test_new_log_restores_the_same_broker(killed_log: Contents) -> None:
    found, _, names, files = rebuilt(killed_log)
    new = FaultyFiles({name: files.contents()[name] for name in names})
    assert message_counts(new.after_kill()) == message_counts(FaultyFiles(killed_log))
    state = open_storage(new, bytes(16)).state
    for what in ("vhosts", "exchanges", "queues", "bindings", "users", "permissions", "policies"):
        assert getattr(state, what) == getattr(found.state, what), what
    for number, store in found.state.stores.items():
        other = state.stores[number]
        assert (other.last_seq, other.expiring) == (store.last_seq, store.expiring)
        assert other.requeued.keys() == store.requeued.keys()
        assert (other.first, other.size) == (store.first, store.size)


def test_only_live_messages_are_copied(killed_log: Contents) -> None:
    _, left, names, files = rebuilt(killed_log)
    entries = sum(len(each.entries) for each in left.values())
    assert entries > 50
    size = sum(len(files.contents()[name]) for name in names)
    assert size < sum(map(len, killed_log.values()))


def test_a_log_without_messages_needs_no_segment() -> None:
    files = FaultyFiles()
    found = salvage(files, None)
    log = found.scanner.log()
    rebuild(found.state, {}, log, 4096, IDENTITY)
    log.close()
    assert list(files.contents()) == ["00000000000000004096.checkpoint"]


def test_time_corrections_survive_a_rebuild() -> None:
    files, clock = FaultyFiles(), ManualClock()
    with Broker(data=files, clock=clock) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True, arguments={"x-message-ttl": 5000})
        channel.publish("", "q", b"m", PERSISTENT)
        assert broker._durability is not None
        broker._durability.committer.journal.clock.times.corrections.append(
            TimeCorrection(1 << 40, 3000)
        )
    _, _, names, both = rebuilt(files.contents())
    new = FaultyFiles({name: both.contents()[name] for name in names})
    with Broker(data=new, clock=clock) as broker:
        clock.advance("1999ms")
        assert broker.vhosts["/"].queues["q"].message_count == 1
        clock.advance("1ms")
        assert broker.vhosts["/"].queues["q"].message_count == 0
