"""Starts the outage that precedes a publish.

An outage *in* a publish starts at that event, as other faults do. But a publisher that knows that
it is disconnected sends nothing, so this kind starts with the test function. The broker may never
receive the publish, so the trial's target is the same publish in the run without a fault.
"""

from __future__ import annotations

from collections.abc import Callable

from .trial import Trial


def begin(trial: Trial, pause: Callable[[float], object]) -> None:
    """Start the outage of a run, if it has one: now, or when the publisher's process is ready.

    Args:
        trial: A run whose test function is about to start.
        pause: Sleeps, and lets the test's event loop run in the meantime.
    """
    if not trial.starts_with_outage:
        return
    assert trial.point is not None
    assert trial.reference is not None
    usual = trial.reference.application
    assert usual is not None
    case, event = trial.reference.first_publishes.by_place[trial.point.place, trial.point.number]
    origin, newest = usual.origin_of(case.connection), [*trial.applications.values()][-1]
    application = trial.applications.get(usual.broker, newest)
    supervisor = application.broker.faults.clients.supervisor

    def start() -> None:
        ready = (each._origin.party for each in supervisor.processes if each.ready_time)
        if trial.target is None and (origin.process is None or origin.party in ready):
            with application.broker._model.lock:
                trial.application = application
                # Earlier reruns may have replaced the pooled connections that the test uses.
                application.used |= application.older - (usual.older - usual.used)
                trial._on_target(application, case, event)
                trial._cut_off(event.seconds_from_start or 0)
            application.broker.settler.catch_up()  # closes the sockets, so clients can notice that
            pause(0)

    supervisor.on_ready = start
    trial._undo.append(lambda: setattr(supervisor, "on_ready", lambda: None))
    start()
