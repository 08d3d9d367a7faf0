"""Storage works with and without `posix_fallocate` and `F_FULLFSYNC`."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from minibroker.storage.segments import filesystem
from minibroker.storage.segments.filesystem import DiskFileSystem

pytestmark = pytest.mark.skipif(os.name == "nt", reason="Windows has its own file class")


def failing(number: int) -> Callable[..., None]:
    def fail(*_: int) -> None:
        raise OSError(number, os.strerror(number))

    return fail


def imitate_macos(patch: pytest.MonkeyPatch, error: int | None = None) -> list[str]:
    """Replace the sync calls, and return the list in which they are recorded."""
    calls: list[str] = []

    def fcntl(_: int, command: int) -> None:
        calls.append({51: "F_FULLFSYNC"}[command])
        if error is not None:
            failing(error)()

    patch.setattr(filesystem, "_FULL_FSYNC", 51)
    patch.setattr(filesystem, "fcntl", SimpleNamespace(fcntl=fcntl))
    patch.delattr(os, "fdatasync", raising=False)
    patch.setattr(os, "fsync", lambda _: calls.append("fsync"))
    return calls


@pytest.mark.parametrize("error", [errno.EINVAL, errno.EOPNOTSUPP, errno.ENOSYS, None])
def test_file_grows_without_preallocation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int | None
) -> None:
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    if error is not None:
        monkeypatch.setattr(os, "posix_fallocate", failing(error), raising=False)
    with closing(DiskFileSystem(tmp_path).create("a")) as file:
        file.write(0, b"abc")
        file.resize(10)
        assert file.read(0, 20) == b"abc" + bytes(7)


def test_preallocation_reports_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "posix_fallocate", failing(errno.ENOSPC), raising=False)
    with closing(DiskFileSystem(tmp_path).create("a")) as file:
        with pytest.raises(OSError, match="No space"):
            file.resize(10)
        assert file.read(0, 20) == b""


@pytest.mark.parametrize("error", [None, errno.ENOTSUP, errno.EINVAL, errno.ENOTTY])
def test_macos_uses_full_fsync_and_falls_back_where_it_is_unsupported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int | None
) -> None:
    calls = imitate_macos(monkeypatch, error)
    with closing(DiskFileSystem(tmp_path).create("a")) as file:
        file.sync()
    one_sync = ["F_FULLFSYNC", "fsync"] if error else ["F_FULLFSYNC"]
    assert calls == one_sync * 2, "the directory and the file"


def test_io_error_of_full_fsync_is_raised(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with closing(DiskFileSystem(tmp_path).create("a")) as file:
        calls = imitate_macos(monkeypatch, errno.EIO)
        with pytest.raises(OSError, match="Input/output"):
            file.sync()
    assert calls == ["F_FULLFSYNC"]
