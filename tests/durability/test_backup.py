"""`minibroker backup`: consistency under load, and failures."""

import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from minibroker.cli import main
from minibroker.common.file_urls import file_url
from minibroker.errors import LogError
from minibroker.shared.backup import receive_snapshot
from minibroker.storage.journal.snapshots import write_snapshot

from ..shared.processes import corrupt
from .applications import EmbeddedBroker
from .directories import contents, prepare, stored


def test_backup_under_load_shows_one_point_in_time(data, tmp_path):
    number = len(prepare(data, 50, 500))
    with closing(EmbeddedBroker(data, segment_size=4096)) as busy, ThreadPoolExecutor() as pool:
        busy.broker.share()
        backup = pool.submit(main, ["backup", f"minibroker+{file_url(str(data))}", str(tmp_path)])
        while not backup.done():
            busy.put(number, 500), busy.take()
            number += 1
    found = stored(tmp_path)
    assert backup.result() == 0
    assert found in [list(range(found[0], found[0] + count)) for count in (50, 51)]


def test_backup_does_not_change_a_closed_directory(data, tmp_path):
    saved = prepare(data, 3)
    before = contents(data)
    assert main(["backup", str(data), str(tmp_path)]) == 0
    assert (contents(data), stored(tmp_path)) == (before, saved)


def test_failed_backup_names_the_cause_and_leaves_no_copy(data, tmp_path, capsys):
    def backup(source, target=tmp_path / "copy"):
        return f"{main(['backup', str(source), str(target)])} {capsys.readouterr().err}"

    assert backup(data).endswith("does not exist\n")
    prepare(data, 3, 1000)
    assert "is not empty" in backup(data, data)
    corrupt(data)
    assert backup(data).startswith(f"1 minibroker: cannot back up {data}: it is corrupt")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("sent", "cause"),
    [
        (b'{"file": "0.segment", "size": 9}\nshort', "stopped before"),
        (b'{"file": "../other", "size": 0}\n{}\n', "unexpected file"),
        (b'{"error": "cannot be read"}\n', "cannot be read"),
    ],
)
def test_incomplete_transfer_leaves_no_copy(tmp_path, sent, cause):
    client, server = socket.socketpair()
    with client, server:
        server.sendall(sent)
        server.shutdown(socket.SHUT_WR)
        with pytest.raises(LogError, match=cause):
            write_snapshot(tmp_path / "copy", receive_snapshot(client))
    assert not list(tmp_path.iterdir())


def test_backup_on_a_read_only_disk_can_be_checked_and_restored(disk, tmp_path):
    saved = prepare(disk.data, 3)
    subprocess.run(["mount", "-o", "remount,ro", disk.data.parent], check=True)
    assert main(["log", "check", str(disk.data)]) == 0
    assert main(["backup", str(disk.data), str(tmp_path)]) == 0
    assert stored(tmp_path) == saved


def test_terminated_backup_leaves_no_copy(data, tmp_path, monkeypatch):
    prepare(data, 3)
    monkeypatch.setattr(
        "minibroker.cli.backup.check", lambda _: signal.raise_signal(signal.SIGTERM)
    )
    with pytest.raises(SystemExit):
        main(["backup", str(data), str(tmp_path / "copy")])
    assert not list(tmp_path.iterdir())
