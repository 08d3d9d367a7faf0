"""Detects whether the greenlets of eventlet or gevent are idle, as `threads` does for threads.

Greenlets are idle if none of them runs while the calling greenlet sleeps. A trace function observes
the switches between them, so the check is exact on every platform.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from types import FrameType
from typing import Any
from weakref import WeakKeyDictionary

from ...common.green import patched_by

HUB_ITERATIONS = 3
"""The sleeps in one check. The hub may end the first one before it has polled the sockets."""


class Greenlets:
    """The greenlets that have run in the creating thread since this object was created."""

    def __init__(self, library: str) -> None:
        self.sleep = import_module(library).sleep
        self._get_hub = import_module(library + (".hubs" if library == "eventlet" else "")).get_hub
        self._greenlet = import_module("greenlet")
        self._switches = 0
        self._switches_to: WeakKeyDictionary[Any, int] = WeakKeyDictionary()
        self._earlier_trace = self._greenlet.settrace(self._trace)

    def _trace(self, event: str, greenlets: tuple[Any, Any]) -> None:
        target = greenlets[1]
        self._switches += 1
        self._switches_to[target] = self._switches_to.get(target, 0) + 1
        if self._earlier_trace is not None:
            self._earlier_trace(event, greenlets)

    def _hub(self) -> Any:
        hub = self._get_hub()
        return getattr(hub, "greenlet", hub)  # gevent's hub is itself a greenlet

    def _switches_to_others(self) -> int:
        own = {self._greenlet.getcurrent(), self._hub()}
        return self._switches - sum(self._switches_to.get(each, 0) for each in own)

    def stay_idle(self, pause: float) -> bool:
        """Sleep for about `pause` seconds, and return whether no other greenlet ran."""
        before = self._switches_to_others()
        for _ in range(HUB_ITERATIONS):
            self.sleep(pause / HUB_ITERATIONS)
        return self._switches_to_others() == before

    def frames(self) -> dict[int, FrameType]:
        """Return the frame of each suspended greenlet, by its patched `threading.get_ident`."""
        hub = self._hub()
        others = [each() for each in self._switches_to.keyrefs()]
        return {
            id(each): each.gr_frame
            for each in others
            if each is not None and each is not hub and each.gr_frame is not None
        }


_greenlets_of = cache(Greenlets)


def greenlets() -> Greenlets | None:
    """Return the process's greenlets, or `None` if neither eventlet nor gevent has patched it.

    The first call starts tracing.
    """
    library = patched_by("threading") or patched_by("socket")
    return None if library is None else _greenlets_of(library)
