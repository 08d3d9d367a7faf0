"""A broker's log, from opening to closing. What `Broker(data=...)` has besides its model."""

from __future__ import annotations

import atexit
import os
import secrets
import sys
import threading
import weakref
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from shutil import rmtree
from tempfile import mkdtemp
from typing import Any

from ...common.userfiles import absolute
from ...errors import InternalError, LogError
from ...model.broker_model import BrokerModel
from ..journal import checkpoint as checkpoints
from ..journal.facts import Fact
from ..journal.log_clock import LogClock
from ..journal.opening import open_storage
from ..journal.restore import restore
from ..segments.filesystem import File, FileSystem, copy_file, sync_directory
from ..segments.lock import DirectoryLock
from ..segments.space import Reserve, Sizes, room_of
from ..segments.windows import on_disk
from .committer import Committer
from .options import DurabilityOptions
from .writer import NOBODY


class Durability:
    """The log of one broker, opened and in use."""

    def __init__(
        self,
        data: str | bytes | os.PathLike[str] | FileSystem,
        options: DurabilityOptions,
        model: BrokerModel,
        lock: threading.RLock,
    ) -> None:
        """Open the directory and fill `model` with what is there.

        Raises LogLocked, LogDamaged, LogVersionUnknown and OSError; the directory is free then.
        """
        self._directory: DirectoryLock | None = None
        files: FileSystem
        with ExitStack() as on_failure:
            if isinstance(data, str | bytes | os.PathLike):
                files = disk = on_disk(data)
                self._directory = on_failure.enter_context(DirectoryLock(disk.directory))
            else:
                files = data
            sizes = Sizes.suiting(room_of(files), options.segment_size)
            storage = open_storage(files, secrets.token_bytes(16), sizes.segment)
            on_failure.callback(storage.log.close)
            self.clock = LogClock(storage, model)
            reserve = Reserve(files, sizes.reserve)
            self.committer = Committer(storage, self.clock, lock, reserve, options)
            restore(storage.state, self.committer.journal)
            on_failure.pop_all()
        storage.state.places.clear()
        self._writer, self.upkeep = self.committer.writer, self.committer.upkeep
        reserve.hold()
        self._writer.tell_low()
        _open.add(self)
        _close_with_children()

    def catch_up(self) -> None:
        """Run what fell due while the log was closed; under the lock, before anybody else has it.

        What comes of it is committed meanwhile where it is much, so that it need not be held.
        After a Ctrl-C nothing more is written, and the directory is free.
        """
        model = self.clock.model
        now = model.now()
        due = True
        with ExitStack() as on_failure:
            on_failure.callback(self._let_go)
            while due:
                try:
                    due = model.timers.run_next(now)
                except Exception as error:  # noqa: BLE001 -- it is told, and runs again
                    model.failed("what fell due while the log was closed is tried again: it", error)
                self.committer.keep_up()
            on_failure.pop_all()

    def snapshot(self, path: str | bytes | os.PathLike[str]) -> None:
        """Copy everything as it is now into a directory that is empty, or made here.

        It appears in one step when it is whole. Commits wait only until everything to be copied is
        open: files that the log deletes or rewrites meanwhile stay readable through that.
        Raises FileExistsError when something is there, LogError when the log cannot be written, and
        OSError.
        """
        target = absolute(path).resolve()  # a link is not to be replaced
        if target.exists() and any(target.iterdir()):
            raise FileExistsError(f"{target} is not empty: a snapshot needs a directory of its own")
        target.parent.mkdir(parents=True, exist_ok=True)
        begun = Path(mkdtemp(prefix=f"{target.name}.", suffix=".tmp", dir=target.parent))
        try:
            with ExitStack() as stack:
                position, facts, opened = self._open_segments(stack)
                files = on_disk(begun)
                for name, size, file in opened:
                    copy_file(file, files, name, size)
                checkpoints.write(files, position, self._writer.log.identity, facts)
            try:
                begun.replace(target)
            except PermissionError:  # Windows replaces no directory, not even an empty one
                if not target.exists():
                    raise
                target.rmdir()
                begun.replace(target)
            sync_directory(target.parent)
        except BaseException:
            rmtree(begun, ignore_errors=True)
            raise

    def _open_segments(
        self, stack: ExitStack
    ) -> tuple[int, list[Fact], list[tuple[str, int, File]]]:
        """Everything to be copied, as it is at one moment: a checkpoint, and the open segments."""
        log = self._writer.log
        with self._writer.exclusively() as mine:
            taken = self.upkeep.write_and_capture() if mine else None
            if taken is None and not self._writer.failed:
                raise LogError("no snapshot of a broker that is closed: copy its directory")
            if taken is None:
                raise LogError(f"no snapshot while the log cannot be written: {self._writer.error}")
            log.roll()
            opened = [
                (each.name, each.size, stack.enter_context(closing(log.files.open(each.name))))
                for each in log.segments
            ]
            return *taken, opened

    def forked(self) -> None:
        """In a forked child: nothing is written, and the parent's files are given back.

        They would take room on the disk here after the parent has deleted them.
        """
        _open.discard(self)
        self.committer.forked()
        if self._directory is not None:
            self._writer.log.close()

    def close(self, *, at_exit: bool = False) -> None:
        """Write what there is, and a checkpoint, and let go of the directory.

        Nothing is written afterwards, but `at_exit`: then threads may still use the broker.
        Raises LogError if not everything could be written; the directory is free all the same.
        """
        _open.discard(self)
        self.committer.stop()
        try:
            with self._writer.exclusively() as mine:
                if mine:
                    try:
                        self._finish()
                    finally:
                        if not at_exit:
                            self._writer.process = NOBODY
                elif self._writer.failed:  # the worker gave up, and said why
                    raise LogError(f"nothing more could be written: {self._writer.error}")
        finally:
            self._let_go()

    def _let_go(self) -> None:
        _open.discard(self)
        self._writer.log.close()
        if self._directory is not None:
            self._directory.release()

    def _finish(self) -> None:
        writer, upkeep = self._writer, self.upkeep
        writer.write(sync=True)
        has_news = writer.log.end > upkeep.checkpoint or self.clock.has_news
        if not writer.failed and has_news:
            upkeep.attempt(upkeep.make_checkpoint)
        error = writer.error
        if error is None:
            upkeep.attempt(upkeep.finish)
        upkeep.close()
        with suppress(OSError):
            writer.reserve.release()
        if error is not None:
            raise LogError(
                f"the last of what happened could not be written: {error}; what was confirmed is "
                "there"
            ) from error


_open: weakref.WeakSet[Durability] = weakref.WeakSet()
"""The logs that are in use."""


def _commit_all() -> None:
    """Write what has happened before a fork: the parent may end at once, with `os._exit`, as that
    of a program does that makes itself a daemon.
    """
    for each in list(_open):
        with suppress(InternalError):  # publishers hear of it
            each.committer.wait_alone()


if hasattr(os, "register_at_fork"):  # not where there is no fork
    os.register_at_fork(before=_commit_all)


@atexit.register
def _close_all() -> None:
    """A program that ends without closing its brokers loses nothing by that."""
    for each in list(_open):
        try:
            each.close(at_exit=True)
        except (LogError, OSError):
            pass
        except Exception as error:  # noqa: BLE001 -- it is told, and the others are closed, too
            each.clock.model.failed("closing a log at the end of the program", error)


_finalizers: list[Any] = []


def _close_with_children() -> None:
    """`multiprocessing`, and `billiard` for Celery, end their children without what `atexit` calls,
    but not without this.
    """
    if any(each.still_active() for each in _finalizers):  # none is in a child that has just begun
        return
    utils = (sys.modules.get(f"{package}.util") for package in ("multiprocessing", "billiard"))
    _finalizers[:] = [util.Finalize(None, _close_all, exitpriority=0) for util in utils if util]
