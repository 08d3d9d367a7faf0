"""Files in a data directory stay accessible to its owner and its group."""

from __future__ import annotations

import errno
import os
import stat
from datetime import UTC, datetime
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker.storage.inspection.directory import DiskArchive
from minibroker.storage.segments.filesystem import DiskFileSystem
from minibroker.storage.segments.lock import LOCK_FILE, DirectoryLock

pytestmark = pytest.mark.skipif(os.name == "nt", reason="requires POSIX permissions")
as_root = pytest.mark.skipif(os.name == "nt" or os.geteuid() != 0, reason="requires root")
USER, GROUP = 4321, 8765


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "data"
    path.mkdir(mode=0o755)
    return path


def create_every_kind_of_file(directory: Path) -> list[os.stat_result]:
    Broker(data=directory).close()
    DirectoryLock(directory, "other.lock").release()
    DiskArchive(str(directory), datetime(2020, 1, 1, tzinfo=UTC)).write_report("report")
    paths = list(directory.rglob("*"))
    assert {LOCK_FILE, "other.lock", "report.txt"} < {path.name for path in paths}
    return [path.stat() for path in paths]


def pretend_to_be_root_in_a_shared_directory(directory: Path, patch: pytest.MonkeyPatch) -> None:
    directory.chmod(0o2770)
    patch.setattr(os, "geteuid", lambda: 0)


@as_root
def test_files_created_by_root_belong_to_the_directory_owner(directory: Path) -> None:
    os.chown(directory, USER, GROUP)
    files = create_every_kind_of_file(directory)
    assert {(file.st_uid, file.st_gid) for file in files} == {(USER, GROUP)}


@as_root
def test_snapshot_keeps_the_owner_of_its_empty_target(directory: Path, tmp_path: Path) -> None:
    os.chown(directory, USER, GROUP)
    with Broker(data=tmp_path / "source") as broker:
        broker.snapshot(directory)
    assert {path.stat().st_uid for path in (directory, *directory.iterdir())} == {USER}


@as_root
def test_file_system_that_rejects_chown_is_usable(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reject(*_: int) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    os.chown(directory, USER, GROUP)
    monkeypatch.setattr(os, "fchown", reject)
    assert {file.st_uid for file in create_every_kind_of_file(directory)} == {0}


@pytest.mark.parametrize(
    ("mode", "expected"),
    [(0o2770, {0o660, 0o770}), (0o770, {0o600, 0o700}), (0o2750, {0o600, 0o700})],
)
def test_group_has_access_only_in_a_setgid_and_group_writable_directory(
    directory: Path, mode: int, expected: set[int]
) -> None:
    directory.chmod(mode)
    assert {file.st_mode & 0o777 for file in create_every_kind_of_file(directory)} == expected


def test_root_does_not_follow_symbolic_links_of_other_users(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pretend_to_be_root_in_a_shared_directory(directory, monkeypatch)
    outside = tmp_path / "outside"
    outside.write_text("unchanged")
    (directory / LOCK_FILE).symlink_to(outside)
    (directory / "file").symlink_to(outside)
    with pytest.raises(OSError, match="links"):
        DirectoryLock(directory)
    with pytest.raises(OSError, match="links"):
        DiskFileSystem(directory).open("file")
    DiskFileSystem(directory).create("file").close()
    assert outside.read_text() == "unchanged"


def test_hard_link_keeps_its_permissions(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pretend_to_be_root_in_a_shared_directory(directory, monkeypatch)
    outside = tmp_path / "outside"
    outside.touch(mode=0o600)
    (directory / LOCK_FILE).hardlink_to(outside)
    DirectoryLock(directory).release()
    assert stat.S_IMODE(outside.stat().st_mode) == 0o600


def test_locks_with_different_names_are_independent(directory: Path) -> None:
    with DirectoryLock(directory), DirectoryLock(directory, "other.lock"):
        assert (directory / "other.lock").read_text() == f"{os.getpid()}\n"
