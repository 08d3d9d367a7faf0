"""Ends a run: waits for the application to recover, or gives up, and records the final state."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain, repeat

from ...common.real_time import monotonic
from ...model.message import Message
from ...model.queues import BaseQueue
from ..processes.supervised import ApplicationProcess
from ..reports import has_pending_deadline
from ..waiting.deadline import POLL_INTERVAL, Deadline
from .application import Application
from .stopping import choose_stops
from .trial import Trial

LOOP_REPEATS = 5
"""The number of times that a message must outlast its consumer's channel to show a loop."""
EXIT_TIMEOUT = 1.0
"""Seconds for a disconnected process to exit. A publisher may reconnect only when it needs to."""


def finish(trial: Trial, needs_time: bool, pause: Callable[[float], object]) -> None:
    """Wait until the fault and the recovery are over, and fill in `trial.end`.

    Args:
        trial: A run whose test function has just ended.
        needs_time: Whether to wait for the consumers' backlog, to see if the test was too quick.
        pause: Sleeps, and lets the test's event loop run in the meantime.
    """
    is_fault_late = trial.target is None
    _record_remaining_work(trial)
    for broker in [each for each in trial.applications if not each.closed]:
        pause(0)
        broker.settler.catch_up()
    trial.deactivate()
    if repeated := _repeated_messages(trial):
        was_pending = is_fault_late or trial.end.had_backlog
        trial.end.had_pending_duplicate = was_pending or not repeated.isdisjoint(trial.emptied)
    if (application := trial.application) is None or application.broker.closed:
        return
    _record_rejections(trial, application)  # a handler may fail once its test is over
    if trial.returning is not None:
        trial.returning.has_test_ended = trial.is_finishing = True
        settler = application.broker.settler
        while not (trial.is_interrupted or looping_message(trial)) and settler.is_recovering():
            pause(POLL_INTERVAL)
        deadline = Deadline(EXIT_TIMEOUT + trial.options.restart_downtime)
        while not trial.is_interrupted and _may_react(trial, needs_time) and deadline.remaining:
            pause(POLL_INTERVAL)
        deadline = Deadline(None if needs_time and not _exited(trial) else 0)
        while not trial.is_interrupted and _is_working(trial) and deadline.remaining:
            pause(POLL_INTERVAL)
        trial.is_finishing = False
    with application.broker._model.lock:
        _record_state(trial, application)
        choose_stops(trial, application)


def _record_remaining_work(trial: Trial) -> None:
    end = trial.end
    if trial.returning is None or trial.application is None or trial.reference is None:
        end.seconds = monotonic() - trial.start_time
        return
    with trial.application.broker._model.lock:
        available = max(trial.target_time, trial.application.broker.faults._downtime._end)
        end.seconds = monotonic() - available - trial.returning.watch.waited
        end.had_backlog = not _extra_backlog(trial).isdisjoint(
            trial.reference.traffic.consumer_sites
        )
        end.was_unfinished = end.had_backlog and trial.returning.is_any_away()
        end.was_unpublished = trial.is_unpublished()


def _repeated_messages(trial: Trial) -> set[Message]:
    """Return the message whose ack the fault has discarded, and those that were published again."""
    is_ack_lost = trial.target is not None and trial.target.kind == "ack" and trial.target.dropped
    return trial.publishes.duplicates | ({trial.target_message} if is_ack_lost else set())


def _may_react(trial: Trial, has_failed: bool) -> bool:
    """Return whether the application may still react to a lost connection.

    A process that has not reconnected may exit, and a retry may send the message of an outage.
    """
    assert trial.application is not None
    assert trial.returning is not None
    assert trial.point is not None
    with trial.application.broker._model.lock:
        origins = set(map(trial.application.origin_of, trial.returning.dropped)) - trial.reconnected
        may_exit = any(each.process and not each.process.has_ended for each in origins)
        return may_exit or (has_failed and trial.point.failure.is_outage and trial.is_unpublished())


def _exited(trial: Trial) -> list[ApplicationProcess]:
    if trial.application is None or trial.reference is None or trial.target is None:
        return []
    usual = chain(trial.reference.end.exit_statuses, repeat(None))
    pairs = zip(trial.application.processes(), usual, strict=False)
    return [each for each, status in pairs if each._exit_status not in {None, status}]


def _extra_backlog(trial: Trial) -> set[str]:
    """Return the places that have more messages than at the end of the reference run."""
    if trial.application is None or trial.reference is None:
        return set()
    return set(trial.application.backlog() - trial.reference.end.backlog)


def _is_working(trial: Trial) -> bool:
    assert trial.application is not None
    with trial.application.broker._model.lock:
        return not _extra_backlog(trial).isdisjoint(trial.application.consumer_counts())


def _record_rejections(trial: Trial, application: Application) -> None:
    recorder = application.broker.recorder
    with application.broker._model.lock:
        trial.end.rejected = [
            each
            for vhost in application.vhosts()
            for each in recorder.dead_letters(vhost.name)
            if each.reason == "rejected" and not (each.by_worker or trial.is_duplicate(each))
            if not any(_is_for_retries(vhost.queues.get(name)) for name in each.to)
        ]


def _is_for_retries(queue: BaseQueue | None) -> bool:
    return queue is not None and queue.settings.dead_letter_exchange is not None


def _record_state(trial: Trial, application: Application) -> None:
    end, inspected = trial.end, application.broker.recorder.inspected
    end.consumer_counts, end.backlog = application.consumer_counts(), application.backlog()
    end.parked = application.parked()
    end.inspected = {trial.places.of_key(name) for _, name in inspected}
    starts = {each._command: 0 for each in application.processes()} | trial.output_sizes
    end.outputs = {command: command.output(start=start) for command, start in starts.items()}
    end.exit_statuses = [each._exit_status for each in application.processes()]
    end.exited = _exited(trial)
    end.errors = trial.new_errors()
    end.has_delayed_message = any(map(has_pending_deadline, application.vhosts()))
    if trial.returning is not None and trial.reference is not None:
        end.was_unfinished |= trial.has_extra_timer()
        end.missing = end.missing or trial.returning.missing()
        trial.stop_waiting()


def looping_message(trial: Trial, repeats: int = LOOP_REPEATS) -> Message | None:
    """Return a message at which a consumer has lost its channel again and again."""
    assert trial.reference is not None
    usual = max(trial.reference.traffic.repeats.values(), default=0)
    often = trial.traffic.repeats.most_common(1)
    return next((message for message, count in often if count >= usual + repeats), None)


def is_decided(trial: Trial) -> bool:
    """Return whether a run has shown a bug that its test would only wait out. Thread-safe."""
    if trial.returning is None or trial.application is None or not trial.is_active:
        return False
    with trial.application.broker._model.lock:
        has_lasted = monotonic() - trial.target_time > Deadline(None).seconds
        message = looping_message(trial) if has_lasted else None
        place = None if message is None else trial.traffic.repeated[message]
        is_looping = place is not None and place in _extra_backlog(trial)
        return is_looping or trial.returning.has_given_up() or bool(_exited(trial))


def interrupt(trial: Trial) -> None:
    """End the waits of the kit, because a run is being interrupted. Thread-safe."""
    trial.is_interrupted = True
    if trial.control is not None and trial.application is not None:
        with trial.application.broker._model.lock:
            trial.control.restore()
    if trial.returning is not None and trial.application is not None:
        with trial.application.broker._model.lock:
            if trial.is_active:  # the test is still waiting for them
                trial.end.missing = trial.returning.missing() or trial.returning.overdue()
            trial.stop_waiting()
