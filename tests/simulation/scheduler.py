"""A deterministic scheduler: one thread runs at a time, and time passes only while all wait.

`Scheduler` provides the parts of `threading` that the broker uses, and `installed` substitutes it.
It picks the next thread wherever a real switch could occur: before a lock is acquired, during a
wait, and at each `maybe_switch`. The choice comes from a seed, so a run repeats exactly. Underneath
are real threads, each of which blocks until it is scheduled.
"""

from __future__ import annotations

import gc
import secrets
import sys
import threading
import time
from contextlib import contextmanager
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from minibroker.common import condition, interrupts, time_slices
from minibroker.storage.commit import durability, pacing
from minibroker.storage.commit.committer import Committer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["Abandoned", "Scheduler", "Stuck"]

TIMEOUT = 100
"""Real seconds that a thread waits to be scheduled before it reports a hang."""
MAX_SWITCH_POINTS = 100_000
"""The number of switch points without any wait that indicates an infinite loop."""
SWITCH_INTERVAL = 1e-6
"""Simulated seconds between two switch points."""


class Abandoned(BaseException):
    """Unwinds a thread whose simulated process was killed."""


class Stuck(Exception):
    """The threads are deadlocked, or one of them never yields."""


class Scheduler:
    """Selects the running thread and keeps the time, in seconds from an arbitrary origin."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.time = 1000.0
        self.chance = random.choice((0.01, 0.05, 0.2, 0.5))
        """The probability of rescheduling at a switch point."""
        self.ended = False
        """Whether all threads except the main one must exit immediately."""
        self.passed = 0
        self.suspended = False
        """Whether switching is suspended, while the broker's state is inspected."""
        self.errors: list[BaseException] = []
        """The exceptions that terminated threads."""
        self.first = self.current = Thread(self, lambda: None, "main")
        self.threads = [self.first]
        self.member = threading.local()
        """Has the attribute `is_simulated` in the real threads that this scheduler runs."""

    # -- scheduling

    def maybe_switch(self) -> None:
        """Mark a switch point, at which another thread may be scheduled."""
        if self.suspended:
            return
        if self.ended:
            raise Abandoned
        self.time += SWITCH_INTERVAL
        self.passed += 1
        if self.passed > MAX_SWITCH_POINTS:
            self.passed = 0
            raise Stuck(f"{self.current.name} never waits")
        if self.random.random() < self.chance:
            self.wait()

    def wait(self, until: Callable[[], object] | None = None, seconds: float | None = None) -> bool:
        """Run other threads until `until()` is true, or yield once. Return False on timeout."""
        me = self.current
        if self.ended and me is not self.first:
            raise Abandoned
        me.until, me.deadline = until, None if seconds is None else self.time + max(seconds, 0)
        chosen = self._choose()
        if chosen is not me:
            self._switch_to(chosen)
            me.wait_for_turn()
        return until is None or bool(until())

    def sleep(self, seconds: float) -> None:
        self.wait(lambda: False, seconds)

    def _choose(self) -> Thread:
        runnable = [each for each in self.threads if each.is_runnable()]
        if not runnable:
            deadlines = [each.deadline for each in self.threads if each.deadline is not None]
            if not deadlines:
                raise Stuck(f"deadlock: {[each.name for each in self.threads]}")
            self.time = max(self.time, min(deadlines))
            self.passed = 0
            runnable = [each for each in self.threads if each.is_runnable()]
        return self.random.choice(runnable)

    def _switch_to(self, to: Thread) -> None:
        self.current = to
        to.turn.release()

    def thread_ended(self, thread: Thread) -> None:
        """Remove a finished thread and schedule the next one."""
        self.threads.remove(thread)
        self._switch_to(self.first if self.ended else self._choose())

    def end_all(self) -> None:
        """Terminate all other threads immediately, as a process kill would."""
        self.ended = True
        if self.current is not self.first:
            self.first.wait_for_turn()  # a hung thread exits at its next switch point
        for each in [each for each in self.threads if each is not self.first]:
            self._switch_to(each)
            self.first.wait_for_turn()
        assert self.threads == [self.first]
        gc.collect(0)  # finalize the threads' objects now, for determinism
        self.ended = False

    # -- time, for the broker's clocks

    def work(self) -> float:
        """Replace `time.monotonic` for code that times its own work, adding random delays."""
        self.time += self.random.choice((0, 0, 0.004))
        return self.time

    def seconds(self) -> float:
        """Replace `time.monotonic`."""
        return self.time

    def nanoseconds(self) -> int:
        """Replace `time.monotonic_ns`."""
        return int(self.time * 1e9)

    # -- the `threading` interface

    def RLock(self) -> Lock:  # noqa: N802 -- as in threading
        return Lock(self)

    def Condition(self, lock: Lock) -> Condition:  # noqa: N802 -- as in threading
        return Condition(lock)

    def Event(self) -> Event:  # noqa: N802 -- as in threading
        return Event(self)

    def Thread(self, target: Callable[[], None], name: str, daemon: bool) -> Thread:  # noqa: N802 -- as in threading
        assert daemon, "a thread that keeps the process alive"
        return Thread(self, target, name)

    def current_thread(self) -> Thread:
        return self.current

    def get_ident(self) -> int:
        return id(self.current)

    def _for_members(self, simulated: Callable[..., Any], real: Callable[..., Any]) -> Any:
        """Return a function that is `real` for the threads of other brokers in this process."""

        def call(*arguments: object) -> Any:
            return (simulated if hasattr(self.member, "is_simulated") else real)(*arguments)

        return call

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Replace `threading`, time and `secrets` in the broker with deterministic versions."""
        substitutes = [
            ("threading", threading, self),
            ("Condition", condition.Condition, Condition),
            ("delay_signals_under", interrupts.delay_signals_under, lambda _: None),
        ]
        users = [
            (module, attribute, real, simulated)
            for name, module in list(sys.modules.items())
            for attribute, real, simulated in substitutes
            if name.startswith("minibroker.") and vars(module).get(attribute) is real
        ]
        timed = patch.object(durability, "Committer", partial(Committer, now=self.seconds))
        secret = Random(self.random.random())
        names = patch.object(secrets, "token_urlsafe", lambda size: secret.randbytes(size).hex())
        numbers = patch.object(secrets, "token_bytes", secret.randbytes)
        self.member.is_simulated = True
        sleeping = SimpleNamespace(sleep=self._for_members(self.sleep, time.sleep))
        work = self._for_members(self.work, time.monotonic)
        clock = patch.multiple(time_slices, monotonic=work, time=sleeping)
        paced = patch.multiple(pacing, monotonic=work, time=sleeping)
        for module, attribute, _, simulated in users:
            setattr(module, attribute, simulated)
        gc.collect(0)
        gc.disable()
        try:
            with timed, names, numbers, clock, paced:
                yield
        finally:
            gc.enable()
            for module, attribute, real, _ in users:
                setattr(module, attribute, real)


class Thread:
    """See `threading.Thread`."""

    def __init__(self, scheduler: Scheduler, target: Callable[[], None], name: str) -> None:
        self.name = name
        self.turn = threading.Lock()
        """Released to schedule the thread, which then reacquires it."""
        self.turn.acquire()
        self.until: Callable[[], object] | None = None
        self.deadline: float | None = None
        self._turns = scheduler
        self._target = target
        self._alive = False

    def is_runnable(self) -> bool:
        if self.deadline is not None and self.deadline <= self._turns.time:
            return True
        return self.until is None or bool(self.until())

    def start(self) -> None:
        self._alive = True
        self._turns.threads.append(self)
        threading.Thread(target=self._run, name=self.name, daemon=True).start()
        self._turns.maybe_switch()

    def wait_for_turn(self) -> None:
        """Block the real thread until it is scheduled."""
        if not self.turn.acquire(timeout=TIMEOUT):
            raise Stuck(f"{self.name} waited {TIMEOUT} s, {self._turns.current.name} is running")
        if self._turns.ended and self is not self._turns.first:
            raise Abandoned

    def _run(self) -> None:
        self._turns.member.is_simulated = True
        try:
            self.wait_for_turn()
            self._target()
        except Abandoned:
            pass
        except BaseException as error:  # noqa: BLE001 -- the main thread raises it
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

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self.owner: Thread | None = None
        self.depth = 0

    def acquire(self, blocking: bool = True) -> bool:
        scheduler = self.scheduler
        if scheduler.ended and scheduler.current is scheduler.first:
            return True
        if self.owner is not scheduler.current:
            scheduler.maybe_switch()
            if self.owner is not None:
                if not blocking:
                    return False
                scheduler.wait(lambda: self.owner is None)
            self.owner = scheduler.current
        self.depth += 1
        return True

    def release(self) -> None:
        if self.scheduler.ended:
            return  # another thread may have been the owner
        assert self.owner is self.scheduler.current, "released by a thread that is not the owner"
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
        assert lock.owner is lock.scheduler.current, "waits without the lock"
        notified = [False]
        self._waiting.append(notified)
        depth, lock.depth, lock.owner = lock.depth, 0, None
        lock.scheduler.wait(lambda: notified[0], timeout)
        if lock.owner is not None:
            lock.scheduler.wait(lambda: lock.owner is None)
        lock.owner, lock.depth = lock.scheduler.current, depth
        if not notified[0]:
            self._waiting = [each for each in self._waiting if each is not notified]
        return notified[0]

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        scheduler = self._lock.scheduler
        end = None if timeout is None else scheduler.time + timeout
        while not (result := predicate()):
            left = None if end is None else end - scheduler.time
            if left is not None and left <= 0:
                break
            self.wait(left)
        return result

    def notify(self) -> None:
        scheduler = self._lock.scheduler
        assert scheduler.ended or self._lock.owner is scheduler.current, "notifies without the lock"
        if self._waiting:
            self._waiting.pop(0)[0] = True

    def notify_all(self) -> None:
        while self._waiting:
            self.notify()


class Event:
    """See `threading.Event`."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._turns = scheduler
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        return self._turns.wait(self.is_set, timeout)
