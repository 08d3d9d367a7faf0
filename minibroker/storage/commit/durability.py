"""The life cycle of a broker's log: opening, snapshots, forks and closing.

This is the part that `Broker(data=...)` adds to the in-memory model.
"""

from __future__ import annotations

import os
import sys
import threading
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from typing import Any, cast

from ...common import exits
from ...common.interrupts import uninterruptible
from ...errors import InternalError, LogError
from ...jobs.names import OTHER
from ...model.broker_model import BrokerModel
from ...model.exchanges.delayed import DelayedExchange
from ...model.queues import Queue
from ...model.timers import RETRY_DELAY, Timer
from ..journal import checkpoint as checkpoints
from ..journal.journal_records import JournalRecord
from ..journal.log_clock import LogClock
from ..journal.opening import OpenedLog, open_storage
from ..journal.restore import inconsistency_as_corruption, restore
from ..journal.snapshots import Chunk, Chunks, open_segments
from ..segments.filesystem import FileSystem, WithDefaults
from ..segments.locked import DirectoryGone, LockedDirectory, lock_directory
from ..segments.reserve import DISK_FULL_ERRNOS, RESERVE_FILE
from .committer import COMPRESSION_THRESHOLD, Committer
from .options import DiskLimits, DurabilityOptions, SyncPolicy
from .writer import NO_PROCESS, logger

MAX_BACKLOGS_AT_OPENING = 10
"""Opening releases at most this many times as many messages as one timer may."""


def _delay_timers(model: BrokerModel) -> Iterator[tuple[Timer, DelayedExchange | Queue]]:
    """Yield each delayed message exchange, delay queue and retry queue, with its timer."""
    from ...model.jobs import waiting_part  # noqa: PLC0415 -- most openings have no overdue timer

    for vhost in model.vhosts.values():
        for exchange in vhost.exchanges.values():
            if isinstance(exchange, DelayedExchange):
                yield exchange.timer, exchange
        for queue in vhost.queues.values():
            if isinstance(queue, Queue) and queue.head_timer and waiting_part(queue) != OTHER:
                yield queue.head_timer, queue


class Durability:
    """The open log of one broker, with its directory lock, clock and committer."""

    def __init__(
        self,
        data: str | bytes | os.PathLike[str] | FileSystem,
        options: DurabilityOptions,
        model: BrokerModel,
        lock: threading.RLock,
    ) -> None:
        """Open the data directory and restore its contents into `model`.

        If this fails, the directory lock is released.

        Raises:
            LogLocked: Another broker has the directory open.
            LogCorrupt: The log is corrupt.
            LogVersionUnknown: The log has a newer format.
            OSError: The directory cannot be read or written.
        """
        self._directory = ExitStack()
        files: FileSystem
        with ExitStack() as on_failure:
            if isinstance(data, str | bytes | os.PathLike):
                on_failure.push(self._directory)
                files = lock_directory(data, self._directory)
            else:
                files = cast("FileSystem", WithDefaults(data))
            storage = _open_log(files)
            on_failure.callback(storage.log.close)
            with inconsistency_as_corruption():
                self.clock = LogClock(storage, model)
            self.committer = Committer(storage, self.clock, lock, options)
            restore(storage.state, self.committer.journal)
            on_failure.pop_all()
        self._files = files
        model.directory_id = os.urandom(8).hex()
        storage.state.stores.clear()
        self._writer, self.compactor = self.committer.writer, self.committer.compactor
        self.compactor.on_restored()
        self._writer.check_space()
        _open_logs.add(self)
        _register_child_finalizers()

    def run_overdue_timers(self, now: int, limit: int) -> dict[Timer, DelayedExchange | Queue]:
        """Run the timers that came due while the log was closed, and return the unfinished ones.

        A timer of delayed messages or retries releases only about `limit` of them, so that its
        backlog holds up neither the opening nor another queue. The timer thread does the rest.

        Called with the broker lock held, before any other thread can use the broker. Large amounts
        of resulting changes are committed along the way to limit memory use. After a Ctrl-C,
        nothing more is written and the directory lock is released.
        """
        model, journal = self.clock.model, self.committer.journal
        timers, left = model.timers, MAX_BACKLOGS_AT_OPENING * limit
        if (due := timers.next) is None or due > now:
            return {}
        released: Counter[Timer] = Counter()
        delays = dict(_delay_timers(model))
        unfinished: dict[Timer, int] = {}
        # `x-expires` must not delete a queue whose messages are waiting to be dead-lettered.
        queues = (each for vhost in model.vhosts.values() for each in vhost.queues.values())
        expiries = {each.expiry_timer for each in queues if each.expiry_timer is not None}
        with ExitStack() as on_failure:
            on_failure.callback(self._release_files)
            while (due := timers.next) is not None and due <= now:
                timer = next(iter(timers))
                if timer in delays and (released[timer] >= limit or left <= 0):
                    unfinished[timer] = due
                    timer.clear()
                elif unfinished and timer in expiries:
                    timer.set(now + RETRY_DELAY)
                else:
                    dropped = len(journal.dropped)
                    try:
                        timers.run_next(now)
                    except Exception as error:  # noqa: BLE001 -- logged, and the timer is retried
                        model.on_error(
                            "running an overdue timer at startup (will be retried)", error
                        )
                    count = max(len(journal.dropped) - dropped, 1)
                    released[timer] += count
                    left -= count if timer in delays else 0
                    self.committer.commit_if_backlogged()
            on_failure.pop_all()
        for timer, due in unfinished.items():
            timer.set(due)
        if unfinished:
            timers.start_backlog(now, expiries)
        return {timer: delays[timer] for timer in unfinished}

    def require_fsync(self, policy: str) -> None:
        """Switch to the fsync policy `policy` if it is stronger than the current one. Thread-safe.

        "always" is the strongest policy, followed by the intervals from short to long, and "never".

        Raises:
            ValueError: `policy` is not a valid value of the `fsync` option.
        """
        required, writer = SyncPolicy.parse(policy), self._writer
        with writer.lock:
            if required.max_delay < writer.policy.max_delay:
                writer.policy = required
                if self.committer.worker is not None:  # Data may be overdue under the new policy.
                    self.committer.worker.commit_now()

    def require_compression(self, compress: str | None) -> None:
        """Enable compression unless `compress` is `None`. Raises `ValueError` if it is invalid."""
        if DurabilityOptions(compress=compress).compress:
            self.committer.journal.enable_compression(COMPRESSION_THRESHOLD)

    def require_limits(self, limits: DiskLimits) -> None:
        """Apply those of `limits` that are stricter than the current ones. Thread-safe."""
        self.change_limits(lambda current: current.combined(limits))

    @uninterruptible
    def change_limits(self, change: Callable[[DiskLimits], DiskLimits]) -> None:
        """Replace the limits with the result of `change`, which receives them. Thread-safe."""
        writer, space = self._writer, self._writer.space
        if change(space.limits) == space.limits:
            return
        with writer.exclusive_commit() as acquired:
            if acquired:
                space.set_limits(change(space.limits))
                writer.check_space()
        with writer.lock:
            for connection in writer.model.connections():
                for channel in connection.channels:
                    channel._update_fast_path()
        self.committer.request_commit()

    def is_in_place(self) -> bool:
        """Return `False` if the data directory has been deleted, moved or replaced. Thread-safe."""
        try:
            self._files.verify()
        except OSError:
            return False
        return True

    def read_snapshot(self) -> Chunks:
        """Yield the current state of the log. Commits are paused only until its files are open.

        Raises:
            LogError: The log is closed or cannot be written.
            OSError: A file cannot be read.
        """
        with ExitStack() as stack:
            position, records, segments = self._capture(stack)
            yield from segments
        for part in checkpoints.encode_chunks(position, self._writer.log.identity, records):
            yield checkpoints.checkpoint_name(position), part

    @uninterruptible
    def _capture(self, stack: ExitStack) -> tuple[int, Iterable[JournalRecord], Iterator[Chunk]]:
        """Return a checkpoint's position and records, and the segments at that point in time."""
        log = self._writer.log
        with self._writer.exclusive_commit() as acquired:
            captured = self.compactor.write_and_capture() if acquired else None
            if captured is None and not self._writer.failed:
                raise LogError(
                    "cannot take a snapshot of a closed broker: copy its data directory instead"
                )
            if captured is None:
                raise LogError(
                    "cannot take a snapshot while the data directory cannot be written: "
                    f"{self._writer.error}"
                )
            return *captured, open_segments(log, captured[0], stack)

    def forked(self) -> None:
        """Stop writing in a forked child, and close the files inherited from the parent.

        Open files would keep using disk space after the parent has deleted them.
        """
        _open_logs.discard(self)
        self.committer.forked()
        if isinstance(self._files, LockedDirectory):
            self._writer.log.close()

    @uninterruptible
    def close(self, *, at_exit: bool = False) -> None:
        """Write the pending changes and a checkpoint, and release the directory.

        Args:
            at_exit: The interpreter is exiting. Other threads may still use the broker, so later
                writes remain possible. Otherwise nothing is written after this call.

        Raises:
            LogError: Some changes could not be written. The directory is released anyway.
        """
        _open_logs.discard(self)
        self.committer.stop()
        try:
            with self._writer.exclusive_commit() as acquired:
                if acquired:
                    try:
                        self._write_final_state()
                    finally:
                        if not at_exit:
                            self._writer.owner_pid = NO_PROCESS
                elif self._writer.failed:  # The log was aborted, and the cause has been logged.
                    raise LogError(
                        "the latest changes were not saved, because storage had failed: "
                        f"{self._writer.error}"
                    )
        finally:
            self._release_files()

    def _release_files(self) -> None:
        _open_logs.discard(self)
        self._writer.log.close()
        self._directory.close()

    def _write_final_state(self) -> None:
        writer, compactor = self._writer, self.compactor
        if writer.retry_failed_write():
            writer.write(sync=True)
        if not writer.failed:
            compactor.run_guarded(compactor.save_final_state)
        error = writer.error
        if error is None:
            compactor.run_guarded(compactor.finish)
        compactor.close()
        if compactor.dropper is not None:
            compactor.dropper.log_drops()
        writer.space.close()
        if isinstance(error, DirectoryGone):  # Tests often delete their directory before closing.
            if not exits.has_exited:  # `TemporaryDirectory` deletes it before our clean-up.
                logger.warning("the data directory was closed without saving: %s", error)
        elif error is not None:
            raise LogError(
                f"the latest changes could not be written: {error}; confirmed messages are "
                "not affected"
            ) from error


def _open_log(files: FileSystem) -> OpenedLog:
    try:
        return open_storage(files, os.urandom(16))
    except OSError as error:
        if error.errno not in DISK_FULL_ERRNOS:
            raise
    files.delete(RESERVE_FILE)  # On a copy-on-write file system, recovery itself needs space.
    return open_storage(files, os.urandom(16))


_open_logs: weakref.WeakSet[Durability] = weakref.WeakSet()
"""The logs that are open in this process."""


def _commit_all() -> None:
    """Commit all open logs before a fork.

    The parent may exit immediately afterwards with `os._exit`, as a daemonizing program does.
    """
    for each in list(_open_logs):
        with suppress(InternalError):  # The failure is reported to publishers.
            each.committer.wait_with_publishers_blocked()


if hasattr(os, "register_at_fork"):  # Not available on systems without fork.
    os.register_at_fork(before=_commit_all)


def close_all() -> None:
    """Close all open logs at exit, so that a program that never closes its brokers
    loses no data.
    """
    for each in list(_open_logs):
        try:
            each.close(at_exit=True)
        except LogError, OSError:
            pass
        except Exception as error:  # noqa: BLE001 -- logged; the remaining logs must be closed
            each.clock.model.on_error("closing a data directory at exit", error)


exits.at_exit(exits.STORAGE, close_all)
_finalizers: list[Any] = []


def _close_in_child() -> None:
    # The main process also runs these finalizers, from an `atexit` function that is not the last.
    if not (exits.is_registered and exits.is_exiting()):
        close_all()


def _register_child_finalizers() -> None:
    """Close open logs when a child process of `multiprocessing` or Celery's `billiard` exits.

    These children skip `atexit` handlers, but they do run their own package's finalizers.
    """
    # In a new child process, none of them is active.
    if any(each.still_active() for each in _finalizers):
        return
    utils = (sys.modules.get(f"{package}.util") for package in ("multiprocessing", "billiard"))
    _finalizers[:] = [
        util.Finalize(None, _close_in_child, exitpriority=0) for util in utils if util
    ]
