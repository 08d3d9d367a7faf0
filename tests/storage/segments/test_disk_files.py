"""This platform's file system and files provide the behaviour that the log relies on."""

from __future__ import annotations

import os
from contextlib import nullcontext
from typing import TYPE_CHECKING

import pytest

from faulty import FaultyFiles
from minibroker.storage.segments.filesystem import DiskFileSystem, copy_file
from minibroker.storage.segments.windows import disk_file_system

from ...support.platforms import resource_limit

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture
def files(tmp_path: Path) -> DiskFileSystem:
    return disk_file_system(tmp_path / "deep" / "log")


def next_descriptor() -> int:
    descriptor = os.open(os.devnull, os.O_RDONLY)
    os.close(descriptor)
    return descriptor


def test_directory_is_created_with_its_parents(files: DiskFileSystem) -> None:
    assert files.directory.is_dir()
    assert files.list() == {}
    disk_file_system(str(files.directory))


def test_files_are_listed_with_their_sizes_and_directories_are_not(files: DiskFileSystem) -> None:
    files.create("a").write(0, b"12345")
    files.create("b").close()
    (files.directory / "c").mkdir()
    assert files.list() == {"a": 5, "b": 0}


def test_file_that_is_deleted_during_a_listing_is_omitted(
    files: DiskFileSystem, monkeypatch: pytest.MonkeyPatch
) -> None:
    files.create("a").close()
    entries = list(os.scandir(files.directory))
    files.delete("a")
    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", lambda _: nullcontext(entries))
        assert files.list() == {}


def test_written_data_is_read_back_up_to_the_end_of_the_file(files: DiskFileSystem) -> None:
    file = files.create("a")
    file.write(3, b"defg")
    file.write(0, b"abc")
    file.sync()
    assert file.read(0, 7) == b"abcdefg"
    assert file.read(2, 3) == b"cde"
    assert file.read(5, 100) == b"fg"
    assert file.read(7, 1) == b""
    assert file.read(0, 0) == b""
    file.close()
    again = files.open("a")
    assert again.read(0, 100) == b"abcdefg"
    again.close()


def test_resize_extends_with_zeros_or_truncates(files: DiskFileSystem) -> None:
    file = files.create("a")
    file.write(0, b"abc")
    file.resize(10)
    assert file.read(0, 20) == b"abc" + bytes(7)
    file.resize(10)
    file.resize(2)
    assert file.read(0, 20) == b"ab"
    assert files.list() == {"a": 2}
    file.close()


def test_closing_twice_does_nothing(files: DiskFileSystem) -> None:
    file = files.create("a")
    file.close()
    taken = files.create("b")
    file.close()
    taken.write(0, b"still open")
    taken.close()


def test_missing_file_cannot_be_opened(files: DiskFileSystem) -> None:
    with pytest.raises(FileNotFoundError):
        files.open("none")


def test_create_replaces_an_existing_file_with_a_new_one(files: DiskFileSystem) -> None:
    old = files.create("a")
    old.write(0, b"old")
    new = files.create("a")
    new.write(0, b"n")
    assert (old.read(0, 9), new.read(0, 9)) == (b"old", b"n")
    old.close()
    new.close()


def test_rename_replaces_an_existing_file(files: DiskFileSystem) -> None:
    files.create("a").write(0, b"a")
    kept = files.create("b")
    kept.write(0, b"bb")
    files.rename("a", "b")
    assert files.list() == {"b": 1}
    assert kept.read(0, 9) == b"bb"
    kept.close()
    with pytest.raises(FileNotFoundError):
        files.rename("a", "b")


def test_deleting_a_missing_file_is_not_an_error(files: DiskFileSystem) -> None:
    files.create("a").close()
    files.delete("a")
    files.delete("a")
    assert files.list() == {}


def test_partial_write_is_continued_and_raises_the_final_error(
    files: DiskFileSystem,
) -> None:
    file = files.create("a")
    with resource_limit("RLIMIT_FSIZE", 10), pytest.raises(OSError, match="File too large"):
        file.write(4, b"x" * 20)
    assert file.read(0, 100) == bytes(4) + b"x" * 6
    file.close()


def test_allocation_fails_before_any_data_is_written(
    files: DiskFileSystem,
) -> None:
    file = files.create("a")
    with resource_limit("RLIMIT_FSIZE", 10), pytest.raises(OSError, match="File too large"):
        file.resize(20)
    assert files.list() == {"a": 0}
    file.close()


def test_no_file_stays_open_when_its_directory_cannot_be_synced(files: DiskFileSystem) -> None:
    free = next_descriptor()
    with resource_limit("RLIMIT_NOFILE", free + 1), pytest.raises(OSError, match="Too many open"):
        files.create("a")
    assert next_descriptor() == free
    assert files.list() == {"a": 0}, "the file exists, but may not survive a power cut"
    files.create("a").close()


def test_directory_with_an_unreadable_parent_is_usable(tmp_path: Path) -> None:
    parent = tmp_path / "passed through"
    parent.mkdir()
    parent.chmod(0o300)
    try:
        disk_file_system(parent / "log").create("a").close()
    finally:
        parent.chmod(0o700)
    assert (parent / "log" / "a").exists()


def test_copy_is_synced_when_it_returns() -> None:
    files = FaultyFiles({"old": bytes(range(256)) * 9000})
    source = files.open("old")
    copy_file(source, files, "new", 256 * 9000 - 1)
    source.close()
    assert files.after_power_cut(how="nothing").contents()["new"] == files.contents()["old"][:-1]
