"""Measures the jobs of the consumers that have child processes, so that a fault can hit one."""

from __future__ import annotations

from ...common.real_time import monotonic
from ...model.connection import Connection
from ...model.queues import Entry
from ..faults.case import Case
from ..processes.supervised import ApplicationProcess
from .failures import Event


class Jobs:
    """Fills in `Event.job_seconds` in a run without a fault. Call with the broker's lock held."""

    def __init__(self) -> None:
        self._unacked: dict[Entry, tuple[Event, float]] = {}
        self._has_children: dict[Connection, bool] = {}

    def add(self, case: Case, event: Event, process: ApplicationProcess | None) -> None:
        """Record an event on a connection of the application."""
        if process is None or case.entry is None or event.is_excluded:
            return
        if case.kind == "delivery" and not event.auto_ack:
            self._unacked[case.entry] = event, monotonic()
        elif case.kind == "ack" and case.entry in self._unacked:
            delivery, start = self._unacked.pop(case.entry)
            seconds = monotonic() - start
            if case.connection not in self._has_children:  # a pool may start with its first job
                self._has_children[case.connection] = process._may_have_children()
            delivery.job_seconds = seconds if self._has_children[case.connection] else None
