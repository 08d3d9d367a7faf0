"""The promises of docs/embedding/durability.md, for every way to open a data directory.

Power failures need a simulated disk, so `tests/scenarios` tests them for the storage layer.
"""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager

import pytest

from minibroker import Broker
from minibroker.cli import main
from minibroker.errors import LogLocked
from minibroker.storage.commit import writer

from ..shared import processes
from ..support.platforms import requires
from ..support.waiting import TIMEOUT, wait_until
from .applications import SHORT
from .directories import contents, prepare, sizes, stored

KILLED = """
import sys, pathlib
from tests.durability.applications import APPLICATIONS
application = APPLICATIONS[sys.argv[1]](pathlib.Path(sys.argv[2]))
for number in range(5):
    application.put(number)
application.take(), application.get()
application.put(5)
if sys.argv[1] != "serve":  # AMQP does not answer an ack
    application.take()
print(application.pid, flush=True)
sys.stdin.read()
"""


@contextmanager
def failing_writes(pid):
    """Make every write of a process fail, by limiting the size of its files."""
    resource = pytest.importorskip("resource", reason="Windows has no resource limits")
    if not hasattr(resource, "prlimit"):
        pytest.skip("requires prlimit")
    before = resource.prlimit(pid, resource.RLIMIT_FSIZE)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, before[1]))
    try:
        yield
    finally:
        resource.prlimit(pid, resource.RLIMIT_FSIZE, before)


# -- Restarts


def test_persistent_messages_survive_a_restart_and_the_directory_is_locked(data, start):
    application = start(data)
    for number in range(4):
        application.put(number, persistent=number != 2)
    assert application.take() == 0
    application.get()
    with pytest.raises(LogLocked):
        Broker(data=data)
    application.close()
    assert stored(data) == [1, 3]


@pytest.mark.integration
def test_calls_that_returned_survive_a_kill(data, way):
    with processes.start(KILLED, way, data, stdin=-1) as process:
        pid = int(process.stdout.readline())
        os.kill(pid, processes.KILL)
        process.kill()
    wait_until(lambda: not processes.is_locked(data))
    assert stored(data) == ([1, 2, 3, 4, 5] if way == "serve" else [1, 3, 4, 5])


# -- Write errors


def test_put_does_not_return_while_writes_fail(data, start):
    application = start(data)
    application.put(0)
    with failing_writes(application.pid):
        returned = application.try_put(1)
    assert not returned
    application.put(2)
    application.close()
    assert stored(data) in ([0, 1, 2], [0, 2])


def test_ack_returns_only_when_writes_work_again(data, start, way):
    if way == "serve":
        pytest.skip("AMQP does not answer an ack")
    prepare(data, 2)
    application = start(data)
    _, ack = application.get()
    with ThreadPoolExecutor() as pool:
        with failing_writes(application.pid):
            acking = pool.submit(ack)
            returned = wait([acking], SHORT).done
        acking.result(TIMEOUT)
    assert not returned
    application.close()
    assert stored(data) == [1]


# -- A directory that is deleted or replaced


def delete(data, backup):
    shutil.rmtree(data)


def move_backup_into_place(data, backup):
    data.rename(data.with_name("old"))
    backup.rename(data)


def replace_the_files(data, backup):
    for file in data.iterdir():
        file.unlink()
    shutil.copytree(backup, data, dirs_exist_ok=True, ignore=shutil.ignore_patterns("lock"))


@requires("way to delete or move an open directory")
@pytest.mark.parametrize("change", [delete, move_backup_into_place, replace_the_files])
def test_put_fails_or_is_stored_at_the_directory_path(data, start, change, monkeypatch):
    monkeypatch.setattr(writer, "VERIFY_INTERVAL", 0)
    saved = prepare(data, 2)
    backup = shutil.copytree(data, data.with_name("backup"))
    application = start(data)
    application.put(2)
    change(data, backup)
    returned = [number for number in (3, 4) if application.try_put(number)]
    application.close()
    expected = {*returned, *(() if change is delete else saved)}
    assert expected <= set(stored(data)) <= {*expected, 3, 4}


@requires("way to move an open directory")
def test_closing_does_not_write_into_a_restored_backup(data, start):
    prepare(data, 1)
    backup = shutil.copytree(data, data.with_name("backup"))
    before = contents(backup)
    application = start(data)
    application.put(1)
    pid = application.pid
    move_backup_into_place(data, backup)
    application.close()
    wait_until(lambda: application.in_process or not processes.is_running(pid))
    assert contents(data) == before


# -- A full disk


def test_disk_that_fills_while_open_blocks_puts_and_can_be_drained(disk, start):
    backlog = prepare(disk.data, 100, 10_000)
    application = start(disk.data)
    disk.fill()
    backlog += application.put_until_full(100, 10_000)
    application.put(-1, persistent=False)
    taken = application.take_all()
    assert {*backlog, -1} <= set(taken)
    application.put(-2, 10_000)
    application.close()
    left = set(stored(disk.data))
    assert -2 in left
    assert left.isdisjoint(taken)


def test_disk_that_fills_while_closed_can_be_drained_in_several_runs(disk, start):
    backlog, taken = prepare(disk.data, 400), []
    for _ in range(2):
        disk.fill()
        application = start(disk.data)
        taken += [application.take() for _ in range(200)]
        application.close()
    disk.fill()
    assert (taken, stored(disk.data)) == (backlog, [])


def test_message_that_does_not_fit_is_not_accepted_and_does_not_stop_acks(disk, start):
    backlog = prepare(disk.data, 3)
    application = start(disk.data)
    disk.fill()
    assert not application.try_put(3, 1_200_000)
    if not application.in_process:
        application.connect()
    assert application.take_all() == backlog
    disk.free()
    application.put(4, 1_000_000)
    application.close()
    assert stored(disk.data) in ([4], [3, 4], [4, 3])


# -- Limits


def test_disk_limit_acts_like_a_full_disk(data, start):
    application = start(data, disk_limit="2MB", fsync="never")
    backlog = application.put_until_full(0, 10_000)
    assert 1_000_000 < len(backlog) * 10_000 < sum(sizes(data).values()) <= 2_000_000
    assert set(backlog) <= set(application.take_all())
    application.put(-1, 10_000)


def test_drop_oldest_keeps_the_newest_messages_within_the_disk_limit(data, start):
    application = start(data, disk_limit="1MB", drop_oldest="jobs", fsync="never")
    for number in range(60):
        application.put(number, 20_000)
    assert sum(sizes(data).values()) <= 1_000_000
    kept = application.take_all()
    assert kept == sorted(kept)  # it has a gap if the last round of drops was still running
    assert kept[0] > 0
    assert kept[-1] == 59
    assert len(kept) >= 20


def test_disk_free_limit_acts_like_a_full_disk(disk, start):
    application = start(disk.data, disk_free_limit="2MB")
    backlog = application.put_until_full(0, 10_000)
    assert 1_800_000 < shutil.disk_usage(disk.data).free < 3_000_000
    assert set(backlog) <= set(application.take_all())
    application.put(-1, 10_000)


def test_drained_directory_shrinks_when_it_is_closed(data, start):
    backlog = prepare(data, 20, 100_000)
    application = start(data)
    application.put(20, 100_000)
    assert application.take_all() == [*backlog, 20]
    application.close()
    assert sum(sizes(data).values()) < 4096


def test_one_put_does_not_rewrite_the_index_of_a_backlog(data, start):
    prepare(data, 5000)
    before = sizes(data)
    application = start(data)
    application.put(5000)
    application.close()
    assert sum(size - before.get(name, 0) for name, size in sizes(data).items()) < 1000
    with Broker(data=data) as broker:
        assert broker.vhosts["/"].queues["jobs"].message_count == 5001


# -- Backup


def test_backup_of_an_open_directory_has_every_call_that_returned(disk, start, tmp_path, capsys):
    prepare(disk.data, 3)
    application = start(disk.data)
    application.take(), application.get(), application.put(3)
    disk.fill()
    backup = ["backup", str(disk.data), str(tmp_path / "backup")]
    if application.in_process:
        assert main(backup) == 2
        assert "?shared=true" in capsys.readouterr().err
        application.close()
    assert main(backup) == 0
    assert stored(tmp_path / "backup") == [1, 2, 3]
