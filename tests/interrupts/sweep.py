"""Raises a real signal at each point of a call where CPython would run its handler.

These points are the entry of a function, a backward jump and the return of a C function.
"""

import gc
import opcode
import signal
import sys
from collections import Counter
from contextlib import contextmanager
from pathlib import Path
from traceback import walk_stack
from zlib import crc32

from ..support.hanging import restart_watchdog

TESTS = str(Path(__file__).parents[1])
RESUME = opcode.opmap["RESUME"]
ERRORS = KeyboardInterrupt, TimeoutError
"""What the handler raises. `TimeoutError` is caught by `except Exception` and `except OSError`."""


@contextmanager
def handling(handler):
    """Install `handler` for SIGINT, the only signal that can be raised on every system."""
    previous = signal.signal(signal.SIGINT, handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, previous)


class Run:
    """Runs one call, counts the points that it passes, and raises `error` at `target`."""

    def __init__(self, within, target=None, error=None):
        self.within, self.target, self.error = within, target, error
        self.passed = Counter()
        self.fault = None
        self.is_valid = False
        """Whether the target was reached, outside a finalizer, where Python ignores exceptions."""
        self._offsets = {}
        self._is_immediate = self._was_ignored = False

    def __call__(self, call):
        """Run `call`. An interrupt is caught here, as by a program that continues afterwards."""
        hooks = sys.gettrace(), sys.unraisablehook
        gc.disable()
        sys.unraisablehook = lambda _: setattr(self, "_was_ignored", True)
        try:
            with handling(self._raise):
                self._run_traced(call)
        except BaseException as error:
            if not self.is_valid:
                raise
            if error is not self.error:
                self.fault = f"the interrupt became {error!r}"
        else:
            self.is_valid &= not (self._is_immediate and self._was_ignored)
            self.fault = "the interrupt was swallowed" if self.is_valid else None
        finally:
            sys.settrace(hooks[0])
            sys.unraisablehook = hooks[1]
            gc.enable()

    def _run_traced(self, call):
        try:
            sys.setprofile(self._profile)
            sys.settrace(self._trace)
            call()
        finally:
            if not self.is_valid:
                sys.settrace(None)
                sys.setprofile(None)

    def _raise(self, *_):
        raise self.error

    def _trace(self, frame, event, _):
        if event == "call":
            self._offsets[id(frame)] = frame.f_lasti
            operation, argument = frame.f_code.co_code[frame.f_lasti : frame.f_lasti + 2]
            if operation == RESUME and argument & 3 < 2:  # not after an `await`
                self._visit(frame, "entry")
        elif event == "line":
            before, self._offsets[id(frame)] = self._offsets[id(frame)], frame.f_lasti
            if frame.f_lasti <= before:
                self._visit(frame, "jump")
        return self._trace

    def _profile(self, frame, event, _):
        if event == "c_return":
            self._visit(frame, "return")

    def _is_within(self, frame):
        callers = (each.f_globals.get("__name__", "") for each, _ in walk_stack(frame))
        return any(each.startswith(self.within) for each in callers)

    def _visit(self, frame, kind):
        code = frame.f_code
        if self.is_valid or code.co_filename.startswith(TESTS) or not self._is_within(frame):
            return
        site = (
            frame.f_globals.get("__name__"),
            code.co_qualname,
            frame.f_lineno,
            frame.f_lasti,
            kind,
        )
        self.passed[site] += 1
        if (site, self.passed[site]) == self.target:
            sys.settrace(None)
            sys.setprofile(None)
            self.is_valid = self._is_immediate = True
            signal.raise_signal(signal.SIGINT)
            self._is_immediate = False


def sweep(trial, limit=None, accepted=(), within="", errors=ERRORS):
    """Assert that an interrupted call has the effect of the whole call, or of no call.

    Args:
        trial: Sets up a program, passes one call to its argument, continues, and returns what it
            has observed.
        limit: The size of a seeded sample of the points. `None` tries all, with each of `errors`.
        accepted: Further observations that are correct.
        within: Interrupt only the calls of modules whose names start with this.
        errors: The classes of the exceptions to raise.
    """
    whole = trial(lambda call: call())  # this also completes the imports
    outcomes = [whole, trial(lambda _: None), *accepted]
    counting = Run(within)
    assert trial(counting) == whole
    cases = [
        ((site, turn), kind)
        for site, turns in counting.passed.items()
        for turn in sorted({1, turns // 2 + 1})
        for kind in errors
    ]
    cases.sort(key=lambda case: crc32(repr(case).encode()))
    faults, reached = [], 0
    for point, kind in cases[:limit]:
        restart_watchdog()
        run = Run(within, point, kind())
        try:
            observed = trial(run)
        except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001 -- reported with its point
            observed = error
        reached += run.is_valid
        if run.is_valid and (run.fault or observed not in outcomes):
            faults.append(f"{kind.__name__} at {point}: {run.fault or repr(observed)}")
    assert reached
    summary = f"{len(faults)} of {reached} interrupts fail. Expected one of {outcomes}"
    assert not faults, "\n".join([summary, *sorted(faults)[:20]])
