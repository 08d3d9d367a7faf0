"""Measures the jobs of an application's processes, so that a fault can interrupt one."""

from __future__ import annotations

import threading

from ...common.real_time import monotonic
from ...model.queues import Entry
from ..faults.case import Case
from ..patches.origins import KIT_THREAD, SupervisedProcess
from .failures import Event

FIRST_CHECK = 0.01
"""Seconds from a delivery to the first check for child processes. The intervals then double."""


class Jobs:
    """Completes the delivery events of a run without a fault. Call with the broker's lock held."""

    def __init__(self) -> None:
        self._unacked: dict[Entry, tuple[Event, float]] = {}
        self._first_acks: dict[tuple[SupervisedProcess, str], threading.Event] = {}
        """For each process and place, an event that is set at the first ack."""
        self._with_children: set[tuple[SupervisedProcess, str]] = set()

    def add(self, case: Case, event: Event, process: SupervisedProcess | None) -> None:
        """Record an event on a connection of the application."""
        if process is None or case.entry is None or event.is_excluded:
            return
        key = process, event.place
        if case.kind == "delivery" and not event.auto_ack:
            self._unacked[case.entry] = event, monotonic()
            if key not in self._first_acks:
                self._first_acks[key] = threading.Event()
                threading.Thread(target=self._watch, args=key, name=KIT_THREAD, daemon=True).start()
        elif case.kind == "ack" and case.entry in self._unacked:
            delivery, start = self._unacked.pop(case.entry)
            delivery.job_seconds = monotonic() - start
            if not self._first_acks[key].is_set() and process._may_have_children():
                self._with_children.add(key)
            self._first_acks[key].set()
            delivery.has_children = key in self._with_children

    def _watch(self, process: SupervisedProcess, place: str) -> None:
        """Look for a child process that exists only during the first job."""
        key, interval = (process, place), FIRST_CHECK
        while not (self._first_acks[key].wait(interval) or process.has_ended):
            if process._may_have_children():
                self._with_children.add(key)
                return
            interval *= 2

    def close(self) -> None:
        """End the checks for child processes."""
        for each in list(self._first_acks.values()):
            each.set()
