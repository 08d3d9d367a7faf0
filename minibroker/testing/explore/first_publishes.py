"""Finds the publishes before which an outage can start, and their usual times."""

from __future__ import annotations

import threading
from collections.abc import Iterable

from ...common.real_time import monotonic
from ...model.queues import Consumer
from ..faults.case import Case
from ..patches.origins import Origin, Party
from .application import Application
from .failures import Event


class FirstPublishes:
    """The parties whose first event in a run without a fault is a publish.

    Create it when the test function starts. Call `add` with the broker's lock held.
    """

    def __init__(self, applications: Iterable[Application]) -> None:
        self._start, self._threads = monotonic(), set(threading.enumerate())
        self._consumers: dict[Application, set[Consumer]] = {}
        for each in applications:
            with each.broker._model.lock:
                self._consumers[each] = set(each.all_consumers())
        self._parties: set[Party] = set()
        self.by_place: dict[tuple[str, int], tuple[Case, Event]] = {}
        """The publishes that were found, by their places and numbers."""

    def add(self, application: Application, case: Case, event: Event) -> None:
        """Record an event of the application, and set its `seconds_from_start` if it qualifies."""
        if event.is_spared or event.party in self._parties:
            return
        self._parties.add(event.party)
        if case.kind != "publish":
            return
        if (start := self._start_of(application, application.origin_of(case.connection))) is None:
            event.follows_start_up = True
        else:
            event.seconds_from_start = monotonic() - start
            self.by_place[event.place, event.number] = case, event

    def _start_of(self, application: Application, origin: Origin) -> float | None:
        """Return when the outage would start, or `None` if it would prevent a start-up instead."""
        if application not in self._consumers:
            return None
        if origin.process is not None:
            ready = origin.process.ready_time
            return None if ready is None else max(ready, self._start)
        if origin.owner is not None and origin.owner.thread not in self._threads:
            return None
        new = set(application.consumers()) - self._consumers[application]
        parties = {application.origin_of(each.channel.connection).party for each in new}
        return None if origin.party in parties else self._start
