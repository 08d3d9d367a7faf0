"""Who commits, and how the others wait for it.

One thread at a time commits: the broker's worker, or a thread that would otherwise wait for it.
What a commit writes is for `writer` to say.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable

from ...errors import InternalError
from ...model.gate import BEHIND
from ..journal.journal import BATCH, Journal
from ..journal.log_clock import LogClock
from ..journal.opening import OpenedLog
from ..segments.space import Reserve
from .options import DurabilityOptions, SyncPolicy
from .upkeep import Upkeep
from .worker import Worker
from .writer import NOBODY, LogWriter

COMPRESS_OVER = 1024
"""Bytes of a body from which on compressing is worth it."""
LOOK = 1.0
"""Seconds that a publisher waits for another look at a disk that does not mend itself."""
FORK = "fork"
"""Why publishers wait at the gate while a fork waits for what they have published."""


class Committer:
    """Has the log of one broker written in time. Thread-safe; nothing here is called under the
    lock, but where it says so.
    """

    def __init__(
        self,
        storage: OpenedLog,
        clock: LogClock,
        lock: threading.RLock,
        reserve: Reserve,
        options: DurabilityOptions,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        """`clock` has the broker of which this is the log; `now` gives seconds."""
        over = COMPRESS_OVER if options.compress else None
        self.journal = Journal(storage.log, storage.state.next_place, self, clock, over)
        self.log = storage.log
        self.lock = lock
        self.writer = LogWriter(self.journal, lock, reserve, SyncPolicy.parse(options.fsync), now)
        self.changed = self.writer.changed
        self.upkeep = Upkeep(self.writer, storage, options.segment_size, now)
        self.worker: Worker | None = None
        """The thread that commits; None: whoever waits does."""

    @property
    def failed(self) -> bool:
        """Whether the log could not be written the last time it was tried."""
        return self.writer.error is not None

    # -- committing

    def commit(self) -> bool:
        """Commit what there is, unless somebody does already: then, and where nobody may, False.

        Never raises because it fails: `failed` says that something is wrong, publishers hear nack
        and wait at the gate, and the next call tries again.
        """
        writer = self.writer
        # As `exclusively`, without what a context manager costs where every message is waited for.
        mine = False
        try:
            with self.lock:
                if writer.busy or os.getpid() != writer.process:
                    return False
                writer.busy = mine = True
            if self.worker is None:
                self.upkeep.commit()
            else:
                writer.write()
        finally:
            if mine:
                writer.busy = False  # at once: an interrupt may come while this waits for the lock
                with self.lock:
                    self.changed.notify_all()
        return True

    def write_out(self) -> None:
        """Give the operating system what has happened, so that it outlives this process.

        The disk gets it with the next commit, which also meets the errors: see `commit`.
        """
        writer = self.writer
        if not (writer.busy or self.journal.has_work):
            return
        if self.worker is None:
            self.commit()
            return
        with writer.exclusively() as mine:
            if mine:
                writer.write(later=True)

    # -- the thread that does it

    def start(self) -> None:
        """Commit in a thread from now on. Raises RuntimeError when the system has none."""
        self.worker = Worker(self.writer, self.upkeep, self.writer.now)

    def stop(self) -> None:
        """End the thread, if there is one. Not to be called under the lock."""
        if self.worker is not None:
            self.worker.stop()
        self.worker = None

    def forked(self) -> None:
        """In a forked child there is no thread."""
        self.worker = None

    def has_work(self) -> None:
        """There is something to write, or the first one in `Journal.confirms`."""
        if self.worker is not None:
            self.worker.has_work()

    def hasten(self) -> None:
        """Have what there is committed soon, without waiting for it where there is a worker.

        For whoever cannot wait in a thread, such as an event loop.
        """
        with self.lock:
            if self.worker is not None:
                self.worker.hurry()
                return
        self.commit()

    def keep_up(self) -> None:
        """Commit if so much waits for it that a publisher would have to wait, too.

        For who does not publish, but causes as much, or drops it.
        """
        waits = self.journal.size + self.journal.dropped_size
        if waits > BATCH and not self.failed and not self.commit():
            with self.writer.exclusively():
                pass  # somebody has just committed: the next time it is this thread's turn

    # -- waiting for it

    def assist(self) -> None:
        """Commit in this thread if somebody waits for a commit and nobody commits.

        A thread that is going to wait saves both ways between threads (90 us of 380 measured).
        """
        if not self.journal.confirms:
            return
        if (self.writer.busy or not self.commit()) and self.worker is None:
            with self.writer.exclusively() as mine:  # who commits just now does not do it again
                if mine:
                    self.upkeep.commit()

    def make_room(self) -> None:
        """Commit in this thread if nobody else will: a publisher waits for room.

        Or is about to be refused: then the disk is asked whether that is still right.
        """
        writer = self.writer
        if writer.error is not None and not writer.gate.holds:
            if not self.commit() and writer.busy:  # by who may have begun while it was bad
                self.changed.wait_for(lambda: not writer.busy, LOOK)
                self.commit()
        elif self.worker is None and self.commit() and self.journal.has_work:
            self.commit()  # the transient messages that the first one has spilled

    def wait(self, sync: bool = False) -> None:
        """Return when everything reported so far is committed. May be called under the lock.

        With `sync` when it is on the disk, whatever the policy. Raises InternalError when that
        failed: it will be written once it can be; and in a forked child, which has no log.
        """
        writer = self.writer
        if writer.process not in {os.getpid(), NOBODY} and not self.failed:
            raise InternalError("the log belongs to the process that this one was forked from")
        with self.lock:
            if self.failed and self.worker is None:
                self.commit()
            if self.failed:
                raise InternalError(writer.what_failed())
            writer.sync_asked = writer.sync_asked or sync
            more = self.journal.has_work or writer.owing
            more = more or (sync and (writer.busy or bool(self.log.unsynced)))
            target, failures = writer.progress.turns + writer.busy + more, writer.progress.failures
            if self.worker is None:
                self._commit_up_to(target, failures)
            else:
                while writer.progress.turns < target and writer.progress.failures == failures:
                    if self.worker is not None:  # it may end meanwhile
                        self.worker.hurry()
                    self.changed.wait()
            if writer.progress.failures != failures:
                raise InternalError(writer.what_failed())

    def wait_alone(self) -> None:
        """As `wait`, while publishers wait, too: without a pause they leave the lock to nobody."""
        with self.lock:
            self.writer.gate.shut(FORK, lambda: "the process is being forked")
            try:
                self.wait()
            finally:
                self.writer.gate.open(FORK)

    def _commit_up_to(self, target: int, failures: int) -> None:
        """Commit in this thread, after whoever does it now, until so many turns are done."""
        writer = self.writer
        while True:
            if not self.commit():
                if not writer.busy:
                    return  # it is closed
                self.changed.wait_for(lambda: not writer.busy)
            if writer.progress.turns >= target or writer.progress.failures != failures:
                return

    def full(self) -> None:
        """So much waits for the commit that publishers have to wait; called under the lock."""
        self.writer.gate.shut(
            BEHIND, lambda: f"{self.journal.size} bytes wait for the log to be written"
        )
        if self.worker is not None:
            self.worker.hurry()
