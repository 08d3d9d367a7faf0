"""How long the test kit waits, by a clock that no test freezes."""

from __future__ import annotations

import sys
import time

from ...common.real_time import monotonic
from .threads import callers, current_frames, module_of

PATIENCE = 5.0
"""Seconds that each wait may last where its call says nothing."""
PAUSE = 0.005
"""Seconds between two looks."""
MOMENT = 0.001
"""Seconds that are left for the last look."""
AGAIN = 1.0
"""Seconds that are always left while somebody debugs."""
DEBUGGERS = frozenset({
    "bdb", "pdb", "_pydevd_bundle", "_pydevd_frame_eval", "pydevd", "pydevd_frame_evaluator",
})  # fmt: skip
"""Packages whose code runs in a thread, or traces it, when somebody looks at it step by step."""

_patience = [PATIENCE]


def set_patience(seconds: float) -> None:
    """How long `settle`, `advance` and all other waits of the kit may last, from now on.

    Those that are told how long are not changed. Raises ValueError for less than 0.
    """
    if not seconds >= 0:
        raise ValueError(f"a wait of {seconds!r} seconds: 0 or more are wanted")
    _patience[0] = seconds


class Deadline:
    """The end of one wait, in `timeout` seconds.

    None for the setting: then there is no end as long as somebody debugs. Raises TypeError for what
    is no number, as `advance` takes it for the time of the broker.
    """

    def __init__(self, timeout: float | None) -> None:
        if not isinstance(timeout, int | float | None):
            raise TypeError(f"how long to wait is a number of real seconds, not {timeout!r}")
        self.seconds = _patience[0] if timeout is None else timeout
        self._is_set = timeout is not None
        self._end = monotonic() + self.seconds
        self._was_over = not self.seconds

    @property
    def left(self) -> float:
        """Seconds until then; 0 when it is over.

        The first call after the end still gives a moment: the caller may have had no processor
        since its last look, and gets one more.
        """
        left = self._end - monotonic()
        if left > 0:
            return left
        if not self._is_set and is_debugged():
            return AGAIN
        was_over, self._was_over = self._was_over, True
        return 0.0 if was_over else MOMENT

    def pause(self, seconds: float = PAUSE) -> bool:
        """Sleep until the next look; False, at once, when there is none any more."""
        if not self.left:
            return False
        time.sleep(seconds)
        return True


def is_debugged() -> bool:
    """Whether a debugger follows this thread, or has stopped another one."""
    monitoring = getattr(sys, "monitoring", None)
    if monitoring is not None and monitoring.get_tool(monitoring.DEBUGGER_ID) is not None:
        return True
    frames = (frame for thread in current_frames().values() for frame in callers(thread))
    modules = [getattr(sys.gettrace(), "__module__", None) or "", *map(module_of, frames)]
    return any(module.partition(".")[0] in DEBUGGERS for module in modules)
