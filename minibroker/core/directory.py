"""A broker's data directory: opening it, its options, syncing and snapshots."""

from __future__ import annotations

import os
import sys
from collections.abc import Collection
from contextlib import closing, suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from ..clock import ManualClock
from ..common.failures import logger
from ..common.file_urls import data_directory
from ..common.interrupts import uninterruptible
from ..common.lazy_imports import LazyModule
from ..common.text_values import parse_size
from ..errors import LogError
from ..wire.large_bodies import MAX_BODY_SIZE
from .base import BrokerBase

if TYPE_CHECKING:
    from ..common.directory_options import DirectoryOptions
    from ..model import inactive, overdue
    from ..storage import commit
    from ..storage.journal import snapshots
    from ..storage.segments import filesystem
else:
    commit = LazyModule("minibroker.storage.commit")
    inactive = LazyModule("minibroker.model.inactive")
    overdue = LazyModule("minibroker.model.overdue")
    snapshots = LazyModule("minibroker.storage.journal.snapshots")

OVERDUE_AT_OPENING = 1000
"""The overdue messages that opening releases for each queue. The timer thread does the rest."""


class DirectoryOperations(BrokerBase):
    """The part of a broker that operates its data directory, if it has one."""

    def _open(
        self,
        data: str | bytes | os.PathLike[str] | filesystem.FileSystem,
        options: commit.DurabilityOptions,
    ) -> None:
        try:
            self._recover(data, options)
            with self._lock:
                has_policies = any(each.policies.list() for each in self.vhosts.values())
            if has_policies or self._model.parameters:
                for warning in inactive.plugin_warnings(self._model):
                    logger.warning("%s", warning)
        except BaseException:  # The caller has no reference with which to release the directory.
            with suppress(LogError):
                self.close()
            raise

    @uninterruptible
    def _recover(
        self,
        data: str | bytes | os.PathLike[str] | filesystem.FileSystem,
        options: commit.DurabilityOptions,
    ) -> None:
        is_manual = isinstance(self.clock, ManualClock)  # It has no timer or commit thread.
        with self._lock:
            durability = self._open_storage(data, options)
            self._clock_offset = durability.clock.ahead
            if self._ticker is not None:
                self._ticker.clock_offset = self._clock_offset
            self._run_overdue_timers(durability, sys.maxsize if is_manual else OVERDUE_AT_OPENING)
        try:
            if not is_manual:
                durability.committer.start()
        except PythonFinalizationError:
            durability.committer.stop()  # The callers commit instead.
        finally:
            self._durability = durability  # From now on the timer thread commits, too.

    def _run_overdue_timers(self, durability: commit.Durability, limit: int) -> None:
        model, now = self._model, self._model.now()
        if unfinished := durability.run_overdue_timers(now, limit):
            model.overdue = overdue.OverdueMessages(
                model, unfinished.values(), now, lambda: self.closed, self._commit_if_backlogged
            )

    def _open_storage(
        self,
        data: str | bytes | os.PathLike[str] | filesystem.FileSystem,
        options: commit.DurabilityOptions,
    ) -> commit.Durability:
        return commit.Durability(data, options, self._model, self._lock)

    # -- Options

    @property
    def disk_free_limit(self) -> int:
        """The free disk space below which publishers are blocked, in bytes, or 0."""
        return self._durability.committer.writer.space.limits.free if self._durability else 0

    def require_disk_limits(
        self,
        disk_limit: int | str | None = None,
        disk_free_limit: int | str | None = None,
        drop_oldest: str | Collection[str] | None = None,
    ) -> None:
        """Apply disk limits that are stricter than the current ones.

        Does nothing without a data directory.

        Args:
            disk_limit: The maximum size of the data directory.
            disk_free_limit: The minimum free space on its disk.
            drop_oldest: Further queues that drop their oldest messages at `disk_limit`.

        Raises:
            ValueError: A value is invalid.
        """
        if self._durability is not None:
            self._durability.require_limits(
                commit.DiskLimits.parse(disk_limit, disk_free_limit, drop_oldest)
            )

    def require_fsync(self, fsync: str) -> None:
        """Switch to an fsync policy if it is stronger than the current one.

        "always" is the strongest policy, followed by the intervals from short to long, and "never".
        Does nothing without a data directory.

        Args:
            fsync: A value of the `fsync` argument.

        Raises:
            ValueError: The value is invalid.
        """
        if self._durability is not None:
            self._durability.require_fsync(fsync)

    def _require_options(self, options: DirectoryOptions) -> None:
        """Apply a client's options, unless another client or the application has asked for more.

        Raises `ValueError` if an option is invalid. The broker must have a data directory.
        """
        assert self._durability is not None
        if options.fsync is not None:
            self.require_fsync(options.fsync)
        self._durability.require_compression(options.compress)
        self.require_disk_limits(options.disk_limit, options.disk_free_limit, options.drop_oldest)
        self._require_message_size(options.max_message_size)

    def _require_message_size(self, max_message_size: int | str | None) -> None:
        """Raise the message size limit for new channels. Raises `ValueError` if it is invalid.

        An open channel keeps its limit, because it may be discarding the frames of a large body.
        """
        if max_message_size is None:
            return
        size = 0
        with suppress(ValueError):
            size = parse_size(str(max_message_size))
        if not 0 < size <= MAX_BODY_SIZE:
            raise ValueError(
                f"max_message_size must be a size of at most {MAX_BODY_SIZE >> 20}MiB, such as "
                f"64MB, not {max_message_size!r}"
            )
        with self._lock:
            if size > self.profile.max_message_size:
                self.profile = self._model.profile = replace(self.profile, max_message_size=size)
                for vhost in self.vhosts.values():
                    vhost.profile = self.profile

    # -- Syncing and snapshots

    def sync(self) -> None:
        """Block until all durable changes made so far are on disk, regardless of the `fsync`
        setting.

        Returns immediately if the broker has no data directory.

        Raises:
            InternalError: The data directory cannot be written.
        """
        self._ensure_not_forked()
        if self._durability is not None:
            self._durability.committer.wait(sync=True)

    def write_out(self) -> str | None:
        """Write all durable changes to the operating system, so that they survive a process crash.

        Unlike `sync`, this does not wait for the disk. A write failure is not raised; it blocks
        publishers instead, and the broker keeps retrying.

        Returns:
            `None` if the changes were written, otherwise the reason why they were not.
        """
        return None if self._durability is None else self._durability.committer.write_out()

    def snapshot(self, path: str | bytes | os.PathLike[str]) -> None:
        """Copy the data directory's current state to a directory from which a broker can be opened.

        Publishing continues while the copy is made.

        Args:
            path: The target directory, or its `file:` URL. It must be empty or not exist yet.

        Raises:
            FileExistsError: The target directory is not empty.
            ValueError: The broker has no data directory, or `path` is another kind of URL.
            LogError: The broker is closed, or its data directory cannot be written.
            OSError: The copy failed.
        """
        target = data_directory(path) if isinstance(path, str) else path
        with closing(self.read_snapshot()) as chunks:
            snapshots.write_snapshot(target, chunks)

    def directory_is_in_place(self) -> bool:
        """Return whether the data directory's path still leads to this broker's log."""
        return self._durability is not None and self._durability.is_in_place()

    def read_snapshot(self) -> snapshots.Chunks:
        """Return the content of a `snapshot`, which is taken when the first chunk is requested."""
        self._ensure_not_forked()
        if self._durability is None:
            raise ValueError(
                "cannot take a snapshot of an in-memory broker: create it with data=..."
            )
        return self._durability.read_snapshot()
