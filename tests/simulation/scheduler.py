"""A deterministic scheduler: one thread runs at a time, and time passes only while all wait.

`Turns` provides the parts of `threading` that the broker uses, and `in_place` substitutes it. It
picks the next thread wherever a real switch could occur: before a lock is acquired, during a wait,
and at each `maybe_switch`. The choice comes from a seed, so a run repeats exactly. Underneath are
real threads, each of which blocks until it is scheduled.
"""

from __future__ import annotations

import gc
import secrets
import sys
import threading
from contextlib import contextmanager
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from minibroker.common import time_slices
from minibroker.storage.commit import durability
from minibroker.storage.commit.committer import Committer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["Abandoned", "Stuck", "Turns"]

TIMEOUT = 100
"""Real seconds after which a thread that does not get its turn gives up: something hangs."""
MOST = 100_000
"""Places where somebody else could go on, passed without anybody ever waiting: it is a loop that
does not end."""
TAKES = 1e-6
"""Seconds that pass between two places where somebody else may go on."""


class Abandoned(BaseException):
    """The process of this thread is gone."""


class Stuck(Exception):
    """Everybody waits for somebody else."""


class Turns:
    """Who may go on, and what time it is. Times are seconds since an arbitrary moment."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.time = 1000.0
        self.chance = random.choice((0.01, 0.05, 0.2, 0.5))
        """How often somebody else goes on where that is possible."""
        self.ended = False
        """Whether all threads but the first one are to end where they are."""
        self.passed = 0
        self.still = False
        """Whether nobody else may go on where he could: somebody looks at what is there."""
        self.errors: list[BaseException] = []
        """What ended threads."""
        self.first = self.current = Thread(self, lambda: None, "main")
        self.threads = [self.first]

    # -- who goes on

    def maybe_switch(self) -> None:
        """Let somebody else go on, or not."""
        if self.still:
            return
        if self.ended:
            raise Abandoned
        self.time += TAKES
        self.passed += 1
        if self.passed > MOST:
            self.passed = 0
            raise Stuck(f"{self.current.name} goes on and on")
        if self.random.random() < self.chance:
            self.wait()

    def wait(self, until: Callable[[], object] | None = None, seconds: float | None = None) -> bool:
        """Let others go on until something is so (None: at once); False: it took too long."""
        me = self.current
        if self.ended and me is not self.first:
            raise Abandoned
        me.until, me.deadline = until, None if seconds is None else self.time + max(seconds, 0)
        chosen = self._choose()
        if chosen is not me:
            self._hand_over(chosen)
            me.wait_for_turn()
        return until is None or bool(until())

    def sleep(self, seconds: float) -> None:
        """Let time pass."""
        self.wait(lambda: False, seconds)

    def _choose(self) -> Thread:
        able = [each for each in self.threads if each.is_able()]
        if not able:
            deadlines = [each.deadline for each in self.threads if each.deadline is not None]
            if not deadlines:
                raise Stuck(f"all wait for each other: {[each.name for each in self.threads]}")
            self.time = max(self.time, min(deadlines))
            self.passed = 0
            able = [each for each in self.threads if each.is_able()]
        return self.random.choice(able)

    def _hand_over(self, to: Thread) -> None:
        self.current = to
        to.turn.release()

    def thread_ended(self, thread: Thread) -> None:
        """Its last turn is over."""
        self.threads.remove(thread)
        self._hand_over(self.first if self.ended else self._choose())

    def end_all(self) -> None:
        """End all other threads where they are, as a process that is killed does."""
        self.ended = True
        if self.current is not self.first:
            self.first.wait_for_turn()  # for one that hangs: it ends where others could go on
        for each in [each for each in self.threads if each is not self.first]:
            self._hand_over(each)
            self.first.wait_for_turn()
        assert self.threads == [self.first]
        gc.collect(0)  # what these threads left half done ends here, and not at some moment
        self.ended = False

    # -- time, for the broker's clocks

    def work(self) -> float:
        """As `time.monotonic`, for one who measures how long its work takes."""
        self.time += self.random.choice((0, 0, 0.004))
        return self.time

    def seconds(self) -> float:
        """As `time.monotonic`."""
        return self.time

    def nanoseconds(self) -> int:
        """As `time.monotonic_ns`."""
        return int(self.time * 1e9)

    # -- the names of `threading`

    def RLock(self) -> Lock:  # noqa: N802 -- a name of threading
        return Lock(self)

    def Condition(self, lock: Lock) -> Condition:  # noqa: N802 -- a name of threading
        return Condition(lock)

    def Event(self) -> Event:  # noqa: N802 -- a name of threading
        return Event(self)

    def Thread(self, target: Callable[[], None], name: str, daemon: bool) -> Thread:  # noqa: N802 -- a name of threading
        assert daemon, "a thread that keeps the process alive"
        return Thread(self, target, name)

    def current_thread(self) -> Thread:
        return self.current

    def get_ident(self) -> int:
        return id(self.current)

    @contextmanager
    def in_place(self) -> Iterator[None]:
        """The broker's modules have this for `threading`, and time and secrets from here."""
        users = [
            module
            for name, module in list(sys.modules.items())
            if name.startswith("minibroker.") and getattr(module, "threading", None) is threading
        ]
        timed = patch.object(durability, "Committer", partial(Committer, now=self.seconds))
        secret = Random(self.random.random())
        names = patch.object(secrets, "token_urlsafe", lambda size: secret.randbytes(size).hex())
        numbers = patch.object(secrets, "token_bytes", secret.randbytes)
        sleeping = SimpleNamespace(sleep=self.sleep)
        clock = patch.multiple(time_slices, monotonic=self.work, time=sleeping)
        for module in users:
            module.threading = self
        gc.collect(0)
        gc.disable()
        try:
            with timed, names, numbers, clock:
                yield
        finally:
            gc.enable()
            for module in users:
                module.threading = threading


class Thread:
    """See `threading.Thread`."""

    def __init__(self, turns: Turns, target: Callable[[], None], name: str) -> None:
        self.name = name
        self.turn = threading.Lock()
        """Free when it is its turn, until it takes it."""
        self.turn.acquire()
        self.until: Callable[[], object] | None = None
        self.deadline: float | None = None
        self._turns = turns
        self._target = target
        self._alive = False

    def is_able(self) -> bool:
        """Whether it can go on."""
        if self.deadline is not None and self.deadline <= self._turns.time:
            return True
        return self.until is None or bool(self.until())

    def start(self) -> None:
        self._alive = True
        self._turns.threads.append(self)
        threading.Thread(target=self._run, name=self.name, daemon=True).start()
        self._turns.maybe_switch()

    def wait_for_turn(self) -> None:
        """Wait, in reality, until it may go on."""
        if not self.turn.acquire(timeout=TIMEOUT):
            raise Stuck(f"{self.name} waited {TIMEOUT} s, {self._turns.current.name} goes on")
        if self._turns.ended and self is not self._turns.first:
            raise Abandoned

    def _run(self) -> None:
        try:
            self.wait_for_turn()
            self._target()
        except Abandoned:
            pass
        except BaseException as error:  # noqa: BLE001 -- whoever runs this looks at it
            self._turns.errors.append(error)
        finally:
            self._alive = False
            self._turns.thread_ended(self)

    def join(self, timeout: float | None = None) -> None:
        self._turns.wait(lambda: not self._alive, timeout)

    def is_alive(self) -> bool:
        return self._alive


class Lock:
    """See `threading.RLock`."""

    def __init__(self, turns: Turns) -> None:
        self.turns = turns
        self.owner: Thread | None = None
        self.depth = 0

    def acquire(self, blocking: bool = True) -> bool:
        turns = self.turns
        if turns.ended and turns.current is turns.first:
            return True
        if self.owner is not turns.current:
            turns.maybe_switch()
            if self.owner is not None:
                if not blocking:
                    return False
                turns.wait(lambda: self.owner is None)
            self.owner = turns.current
        self.depth += 1
        return True

    def release(self) -> None:
        if self.turns.ended:
            return  # its owner may have been another one
        assert self.owner is self.turns.current, "released by somebody else"
        self.depth -= 1
        if not self.depth:
            self.owner = None

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class Condition:
    """See `threading.Condition`."""

    def __init__(self, lock: Lock) -> None:
        self._lock = lock
        self._waiting: list[list[bool]] = []

    def __enter__(self) -> bool:
        return self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def wait(self, timeout: float | None = None) -> bool:
        lock = self._lock
        assert lock.owner is lock.turns.current, "waits without the lock"
        told = [False]
        self._waiting.append(told)
        depth, lock.depth, lock.owner = lock.depth, 0, None
        lock.turns.wait(lambda: told[0], timeout)
        if lock.owner is not None:
            lock.turns.wait(lambda: lock.owner is None)
        lock.owner, lock.depth = lock.turns.current, depth
        if not told[0]:
            self._waiting = [each for each in self._waiting if each is not told]
        return told[0]

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        turns = self._lock.turns
        end = None if timeout is None else turns.time + timeout
        while not (result := predicate()):
            left = None if end is None else end - turns.time
            if left is not None and left <= 0:
                break
            self.wait(left)
        return result

    def notify(self) -> None:
        turns = self._lock.turns
        assert turns.ended or self._lock.owner is turns.current, "notifies without the lock"
        if self._waiting:
            self._waiting.pop(0)[0] = True

    def notify_all(self) -> None:
        while self._waiting:
            self.notify()


class Event:
    """See `threading.Event`."""

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        return self._turns.wait(self.is_set, timeout)
