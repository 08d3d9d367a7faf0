"""Decides which processes a rerun kills at its end, instead of waiting for a graceful stop.

A killed process cannot remove its lock or PID file, which might fail all later runs. Only an
application that has already recovered from a crash is therefore killed. The first run of a test and
its controls, which come last, stop it gracefully, so that it still cleans up.
"""

from __future__ import annotations

from ..patches.origins import SupervisedProcess
from .application import Application
from .failures import CRASH_CHILDREN
from .trial import Trial


def choose_stops(trial: Trial, application: Application) -> None:
    """Set how each process is stopped after a run. Call with the broker's lock held."""
    chosen = set() if trial.killable is None else _find_killable(trial, application)
    for each in application.processes():
        each._is_killed_at_close = each in chosen
    trial.end.kills_processes = bool(chosen)


def _find_killable(trial: Trial, application: Application) -> set[SupervisedProcess]:
    """Return the processes that have recovered from a crash, in this run or in an earlier one."""
    assert trial.killable is not None
    found, crashed = set(), _crashed_process(trial, application)
    for consumer in filter(application.is_service, application.consumers()):
        origin = application.origin_of(consumer.channel.connection)
        if origin.process is not None:
            key = origin.site, trial.places.label(trial.places.find(consumer.queue))
            if origin.process is crashed:
                trial.killable.add(key)
            if key in trial.killable:
                found.add(origin.process)
    return found


def _crashed_process(trial: Trial, application: Application) -> SupervisedProcess | None:
    if trial.point is None or trial.target is None or not trial.target.connection.closed:
        return None
    is_killed = trial.point.failure.is_crash and trial.point.failure.name != CRASH_CHILDREN
    return application.origin_of(trial.target.connection).process if is_killed else None
