"""An in-memory file system that behaves like a disk and fails on demand.

A power cut loses some or all unsynced data: see `after_power_cut`. Killing the process loses
nothing, because the kernel keeps running: see `after_kill`. Modifying operations are counted, and a
test can make any of them the last one (`stop_at`) or make it fail (`fail`).

    files = FaultyFiles()
    files.fail(at=3, kinds={"sync"}, code=errno.EIO, drops=True)
    ...
    for seed in range(10):
        recover(files.after_power_cut(seed))
"""

from __future__ import annotations

import errno
import os
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING

from minibroker.storage.segments.filesystem import File, FileSystem

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

__all__ = ["MODIFYING", "Fault", "FaultyFile", "FaultyFiles", "PowerCut"]

MODIFYING = frozenset({"create", "delete", "rename", "resize", "sync", "write"})
"""The counted operations. `list`, `open` and `read` fail only if a fault names them."""


class PowerCut(BaseException):
    """The simulated power has failed, so no further operation has an effect."""


@dataclass(slots=True)
class Fault:
    """A scheduled failure of disk operations."""

    kinds: frozenset[str]
    after: int
    """The number of matching operations that succeed before the first failure."""
    times: int | None
    """The number of failures, or None for no limit."""
    code: int
    part: int
    """The number of bytes that a failing write stores."""
    drops: bool
    """Whether a failing sync drops the unsynced data, so later syncs succeed without it."""
    done: bool
    """Whether a failing operation takes effect, without becoming durable."""
    hit: bool = False
    """Whether the fault has occurred."""

    def hits(self, kind: str) -> bool:
        """Count an operation, and return whether it must fail."""
        if kind not in self.kinds or self.times == 0:
            return False
        if self.after > 0:
            self.after -= 1
            return False
        if self.times is not None:
            self.times -= 1
        self.hit = True
        return True

    @property
    def error(self) -> OSError:
        return OSError(self.code, os.strerror(self.code))


@dataclass(slots=True)
class Change:
    """A write, or a resize (`data` is None, `offset` the size)."""

    offset: int
    data: bytes | None

    def apply(self, content: bytearray) -> None:
        missing = self.offset - len(content)
        if missing > 0:
            content += bytes(missing)
        if self.data is None:
            del content[self.offset :]
        else:
            content[self.offset : self.offset + len(self.data)] = self.data


@dataclass(slots=True, eq=False)
class Inode:
    """A file's contents as readers see them, and as they are on disk."""

    content: bytearray = field(default_factory=bytearray)
    synced: bytearray = field(default_factory=bytearray)
    unsynced: list[Change] = field(default_factory=list)
    """Changes not yet applied to `synced`. A failed sync may have dropped some."""

    def change(self, change: Change) -> None:
        change.apply(self.content)
        self.unsynced.append(change)

    def sync(self) -> None:
        for change in self.unsynced:
            change.apply(self.synced)
        self.unsynced.clear()

    def copy(self) -> Inode:
        return Inode(bytearray(self.content), bytearray(self.synced), list(self.unsynced))

    def after_power_cut(self, random: Random, how: str) -> Inode:
        """Return one possible on-disk state after a power cut."""
        left = bytearray(self.synced)
        if how == "prefix":
            self._apply_some(left, random)
        elif how != "nothing":
            complete = bytearray(self.synced)
            for change in self.unsynced:
                change.apply(complete)
            if how == "all":
                left = complete
            else:
                _mix(left, complete, 512 if how == "sectors" else 4096, random)
        return Inode(left, bytearray(left))

    def _apply_some(self, left: bytearray, random: Random) -> None:
        """Apply a random prefix of the unsynced changes, which may end within a write."""
        count = random.randrange(len(self.unsynced) + 1)
        keeps_growth = random.random() < 0.5
        for change in self.unsynced[:count]:
            if change.data is not None or keeps_growth or change.offset < len(left):
                change.apply(left)
        if count < len(self.unsynced):
            offset, data = self.unsynced[count].offset, self.unsynced[count].data
            if data is not None:
                Change(offset, data[: random.randrange(len(data) + 1)]).apply(left)


SURVIVAL_MODES = ("nothing", "all", "prefix", "prefix", "sectors", "pages")
"""The unsynced changes that survive a power cut: none, all, a prefix, or random sectors or pages. A
missing part has its previous contents, or zeros."""


def _mix(left: bytearray, complete: bytearray, piece: int, random: Random) -> None:
    """Copy random blocks of `complete` into `left`.

    The result either has the size of `complete`, or grows only up to the last copied block.
    """
    size = len(complete) if random.random() < 0.5 else min(len(left), len(complete))
    share = random.choice((0.1, 0.5, 0.9))
    for start in range(0, len(complete), piece):
        new = complete[start : start + piece]
        if random.random() < share and left[start : start + piece] != new:
            Change(start, bytes(new)).apply(left)
            size = max(size, start + len(new))
    Change(size, None).apply(left)


class FaultyFile(File):
    """A simulated storage `File`. It remains usable after the file is deleted."""

    def __init__(self, files: FaultyFiles, name: str, inode: Inode) -> None:
        self.name = name
        self._files = files
        self._inode = inode
        self._closed = False

    def read(self, offset: int, size: int) -> bytes:
        self._check_open()
        self._files._operate("read")
        assert offset >= 0, f"{self.name}: read at {offset}"
        assert size >= 0, f"{self.name}: read of {size} bytes"
        return bytes(self._inode.content[offset : offset + size])

    def write(self, offset: int, data: bytes) -> None:
        assert offset >= 0, f"{self.name}: write at {offset}"
        self._change("write", Change(offset, bytes(data)))

    def resize(self, size: int) -> None:
        assert size >= 0, f"{self.name}: size {size}"
        self._change("resize", Change(size, None))

    def sync(self) -> None:
        self._check_open()
        fault = self._files._operate("sync", name=self.name)
        if fault is None:
            self._inode.sync()
            return
        if fault.drops:
            self._inode.unsynced.clear()
        raise fault.error

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._files.opened.remove(self)

    def _change(self, kind: str, change: Change) -> None:
        self._check_open()
        end = change.offset + len(change.data or b"")
        if end - len(self._inode.content) > self._files.free():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        fault = self._files._operate(kind, lambda: self._inode.change(change), self.name)
        if fault is None:
            self._inode.change(change)
            return
        if change.data is not None and fault.part:
            self._inode.change(Change(change.offset, change.data[: fault.part]))
        elif fault.done:
            self._inode.change(change)
        raise fault.error

    def _check_open(self) -> None:
        if self._closed:
            raise ValueError(f"{self.name} is closed")


class FaultyFiles(FileSystem):
    """A simulated `FileSystem` for `minibroker.storage.segments`."""

    def __init__(
        self, contents: Mapping[str, bytes] | None = None, capacity: int | None = None
    ) -> None:
        """Create a disk of `capacity` bytes. `contents` maps file names to synced data."""
        self.capacity = capacity
        self.count = 0
        """The number of modifying operations, including failed ones."""
        self.history: list[str] = []
        """The kind and file name of each modifying operation, in order."""
        self.opened: list[FaultyFile] = []
        """The files that were not closed yet."""
        self._names: dict[str, Inode] = {}
        self._durable: dict[str, Inode] = {}
        """The names that are in the directory after a power cut."""
        self.before: Callable[[], object] | None = None
        """Called before each operation."""
        self.quiet = False
        """Set while a test inspects the files, so that reads do not fail."""
        self._faults: list[Fault] = []
        self._stop: int | None = None
        self._off = False
        for name, content in (contents or {}).items():
            self._names[name] = Inode(bytearray(content), bytearray(content))
        self._durable = dict(self._names)

    # -- the `FileSystem` interface

    def list(self) -> dict[str, int]:
        self._operate("list")
        return {name: len(inode.content) for name, inode in self._names.items()}

    def open(self, name: str) -> FaultyFile:
        self._operate("open")
        return self._file(name)

    def create(self, name: str) -> FaultyFile:
        self._enter("create", name, lambda: self._names.update({name: Inode()}))
        return self._file(name)

    def rename(self, old: str, new: str) -> None:

        def move() -> None:
            if old not in self._names:
                raise _not_found(old)
            self._names[new] = self._names.pop(old)

        self._enter("rename", new, move)

    def delete(self, name: str) -> None:
        self._enter("delete", name, lambda: self._names.pop(name, None))

    def free(self) -> int:
        """Return the free space in bytes, or 1 TiB if the disk has no capacity limit."""
        if self.capacity is None:
            return 1 << 40
        return self.capacity - sum(len(inode.content) for inode in self._names.values())

    # -- fault injection and inspection

    def stop_at(self, number: int) -> None:
        """Cut the power during the given operation, numbered from 0 like `count`.

        An interrupted change may take effect. An interrupted sync does not complete.
        """
        self._stop = number

    def fail(
        self,
        at: int = 0,
        kinds: Iterable[str] = MODIFYING,
        times: int | None = 1,
        code: int = errno.ENOSPC,
        *,
        part: int = 0,
        drops: bool = False,
        done: bool = False,
    ) -> None:
        """Make operations of these `kinds` fail, after `at` more of them have succeeded.

        `times` is the number of failures, or None for no limit. See `Fault` for the other
        arguments.
        """
        self._faults.append(Fault(frozenset(kinds), at, times, code, part, drops, done))

    def heal(self) -> None:
        """Remove all faults and any scheduled power cut."""
        self._faults.clear()
        self._stop = None

    def cut(self) -> None:
        """Cut the power now, so that all further operations raise `PowerCut`."""
        self._off = True

    def contents(self) -> dict[str, bytes]:
        """Return each file's contents, including unsynced data."""
        return {name: bytes(inode.content) for name, inode in self._names.items()}

    def after_kill(self) -> FaultyFiles:
        """Return a copy of the disk after a process kill, which loses no data."""
        copies = {id(inode): inode.copy() for inode in self._inodes()}
        files = FaultyFiles(capacity=self.capacity)
        files._names = {name: copies[id(inode)] for name, inode in self._names.items()}
        files._durable = {name: copies[id(inode)] for name, inode in self._durable.items()}
        return files

    def after_power_cut(self, seed: int = 0, how: str | None = None) -> FaultyFiles:
        """Return a copy of the disk with the synced data, and unsynced data chosen by `seed`.

        `how` is one of `SURVIVAL_MODES` for all files, or None to choose one for each file.
        """
        random = Random(seed)
        files = FaultyFiles(capacity=self.capacity)
        names = self._names if how == "all" or random.random() < 0.5 else self._durable
        for name, inode in names.items():
            files._names[name] = inode.after_power_cut(random, how or random.choice(SURVIVAL_MODES))
        files._durable = dict(files._names)
        return files

    # -- internals

    def _inodes(self) -> Iterable[Inode]:
        return (*self._names.values(), *self._durable.values())

    def _file(self, name: str) -> FaultyFile:
        if name not in self._names:
            raise _not_found(name)
        file = FaultyFile(self, name, self._names[name])
        self.opened.append(file)
        return file

    def _enter(self, kind: str, name: str, change: Callable[[], object]) -> None:
        """Apply a change to the directory, subject to faults."""
        fault = self._operate(kind, change, name)
        if fault is not None:
            if fault.done:
                change()
            raise fault.error
        change()
        self._durable = dict(self._names)

    def _operate(
        self, kind: str, change: Callable[[], object] = lambda: None, name: str = ""
    ) -> Fault | None:
        """Count an operation and return its fault, if any. A power cut still applies `change`."""
        if self.quiet and kind not in MODIFYING:
            return None
        if self.before is not None:
            self.before()
        if self._off:
            raise PowerCut
        if kind in MODIFYING:
            if self.count == self._stop:
                change()
                self._off = True
                raise PowerCut
            self.count += 1
            self.history.append(f"{kind} {name}".rstrip())
        for fault in self._faults:
            if fault.hits(kind):
                if kind in MODIFYING:
                    return fault
                raise fault.error
        return None


def _not_found(name: str) -> FileNotFoundError:
    return FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
