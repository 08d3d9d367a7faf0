"""Ends a rerun at its one deadline, or as soon as its result is certain."""

from __future__ import annotations

import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from math import inf
from pathlib import Path
from typing import NoReturn

from ...common.real_time import monotonic
from ..libraries import APPLICATION_ROLES, role_of, source_of
from ..patches.origins import KIT_THREAD
from ..waiting.deadline import Deadline, is_debugged
from ..waiting.threads import all_stacks
from .ending import interrupt, is_decided
from .evidence import Run, Stacks
from .roles import is_runner

SLOWDOWN = 3
"""How many times longer than a run without a fault a rerun may take, besides a recovery."""
POLL_INTERVAL = 0.1
INTERRUPT_INTERVAL = 2.0
"""Seconds between attempts to interrupt a hung test, because a callback may swallow one."""
MAX_FRAMES, MAX_STACKS = 4, 5


class RerunLimit:
    """The deadline of a rerun that starts now. `usual` is the duration of one without a fault."""

    def __init__(self, run: Run, usual: float) -> None:
        options = run.trial.options
        recovery = options.reconnect_timeout + Deadline(None).seconds
        self._seconds = options.rerun_timeout or recovery + SLOWDOWN * usual
        self._run, self._start = run, monotonic()

    def check(self) -> str:
        """Return why the rerun must end now, or ""."""
        trial = self._run.trial
        if is_decided(trial):
            return (
                "" if is_debugged() else "the rerun was ended, because a consumer did not recover"
            )
        start = self._start
        if trial.application is not None and not trial.options.rerun_timeout:
            start = max(start, trial.application.broker.faults._downtime.last_refusal)
        if monotonic() < start + self._seconds or trial.is_finishing or is_debugged():
            return ""
        self._run.has_timed_out = True
        return f"the test did not finish within {self._seconds:.0f} seconds"


class Watchdog:
    """Interrupts a rerun in this process. On Windows, it only ends the waits of the test kit.

    Args:
        run: The rerun.
        usual: The duration of a run without a fault, in seconds.
        fail: Raises the exception that fails the test.
    """

    def __init__(self, run: Run, usual: float, fail: Callable[[str], NoReturn]) -> None:
        self._run, self._fail = run, fail
        self._limit = RerunLimit(run, usual)
        self._reason = ""
        self._next_interrupt = inf
        self._is_interruptible = self._can_signal = False
        self._done = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Surround the whole rerun."""
        is_main = threading.current_thread() is threading.main_thread()
        thread = threading.Thread(target=self._watch, name=KIT_THREAD, daemon=True)
        with self._handling_alarms() if is_main else nullcontext():
            thread.start()
            try:
                yield
            finally:
                self._done.set()
                thread.join()

    @contextmanager
    def _handling_alarms(self) -> Iterator[None]:
        if sys.platform == "win32":
            yield
            return
        handler, self._can_signal = signal.signal(signal.SIGALRM, self._on_alarm), True
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, handler or signal.SIG_DFL)

    @contextmanager
    def phase(self) -> Iterator[None]:
        """Surround the set-up, the test function or the teardown, which may be interrupted."""
        if self._reason:  # the clean-up gets a little time
            self._next_interrupt = monotonic() + INTERRUPT_INTERVAL
        before, self._is_interruptible = self._is_interruptible, True
        try:
            yield
        finally:
            self._is_interruptible = before

    def _on_alarm(self, *_: object) -> None:
        if self._is_interruptible:
            self._fail(self._reason)

    def _watch(self) -> None:
        while not self._done.wait(POLL_INTERVAL):
            if not self._reason and (reason := self._limit.check()):
                self._reason, self._next_interrupt = reason, 0.0
                self._run.stacks = format_stacks()
                interrupt(self._run.trial)
            is_due = self._can_signal and monotonic() >= self._next_interrupt
            if is_due and sys.platform != "win32":
                self._next_interrupt = monotonic() + INTERRUPT_INTERVAL
                signal.setitimer(signal.ITIMER_REAL, 0.001)


def format_stacks() -> Stacks:
    """Format the innermost frames of the test and the application in each thread and task."""
    found: dict[str, tuple[str, str]] = {}
    for name, frames in all_stacks():
        own = [
            each
            for each in frames
            if role_of(each) in APPLICATION_ROLES and not is_runner(source_of(each))
        ]
        shown = dict.fromkeys([*frames[:1], *own[:MAX_FRAMES]]) if own else ()
        summary = traceback.StackSummary.extract((each, each.f_lineno) for each in shown)
        if text := "".join(summary.format()[::-1]):
            frame = summary[list(shown).index(own[0])]
            line = f"{name}: {Path(frame.filename).name}:{frame.lineno}: {frame.line}"
            found.setdefault(text, (f"{name}:\n{text.rstrip()}", line))
    first = list(found.values())[:MAX_STACKS]
    return Stacks("\n".join(text for text, _ in first), tuple(line for _, line in first))
