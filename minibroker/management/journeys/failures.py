"""Describes why a message failed: a refused publish, an exception, or a Celery task's reports."""

from __future__ import annotations

from ...common.advice import closest_match
from ...history import Step, Trail
from ...history.records import Failure, WorkerCopy
from ...jobs.headers import EXCEPTION_TYPE, ORIGINAL_QUEUE
from ...model.message import Message
from ..task_reports import MAX_EXCEPTION, carried_failure
from ..tasks import shortened
from ..to_json import Row
from .visibility import Journey, Viewer, queues_of

MAX_COMPARISONS = 2000
"""The number of name comparisons after which a request starts no further suggestion."""


def failure_of(journey: Journey, outcome: str) -> Failure | None:
    """Return the latest exception of a journey, unless a later attempt has succeeded."""
    for trail in reversed(journey.trails):
        if reports := journey.reports(trail):
            return reports[-1][0].failure
        if trail.copy is not None and trail.copy.failure is not None:
            # An ack in the dead-letter queue is not a successful attempt.
            has_succeeded = outcome == "acked" and journey.queue in {"", trail.copy.queue}
            return None if has_succeeded else trail.copy.failure
    message = journey.first.message
    if outcome == "acked" and ORIGINAL_QUEUE in message.headers:  # a dead letter that was resent
        return None
    return carried_failure(message)


def failed_jobs_row(journey: Journey) -> Row:
    """Return the `failed_jobs` field of a message's row, or no field if no job has failed.

    It lists a `Worker`'s dead letters, except those that were returned to their work queue.
    """
    jobs = [
        _failed_job(trail, copy)
        for trail in journey.trails
        if (copy := trail.copy) and copy.cause == "failed" and copy.queue not in queues_of(trail)
    ]
    return {"failed_jobs": jobs} if jobs else {}


def _failed_job(letter: Trail, copy: WorkerCopy) -> Row:
    failure = copy.failure
    return {
        "queue": copy.queue,
        "time": letter.steps[0].time,
        "exception_type": failure and letter.message.headers[EXCEPTION_TYPE],
        "exception": failure and shortened(failure.exception, MAX_EXCEPTION),
    }


def searchable_messages(journey: Journey) -> list[Message]:
    """Return a journey's messages, and a copy with each error or reported exception as a header."""
    if (refusal := journey.first.refusal) is not None:
        message = journey.first.message
        return [message, message.with_headers({"": refusal.error})]
    return [trail.message for trail in journey.trails] + [
        trail.message.with_headers({"": report.failure.exception})
        for trail in journey.trails
        for report, _ in journey.viewer.reports(trail)
        if report.failure is not None
    ]


def report_steps(journey: Journey, trail: Trail) -> list[Step]:
    """Return a step for each state that Celery reported for one of a journey's trails."""
    steps = []
    for report, carrier in journey.viewer.reports(trail):
        text = f"{report.state} according to the task's {report.source}"
        if report.failure is not None:
            text += f": {report.failure.headline}"
        sent = carrier.steps[0]
        steps.append(Step(sent.time, report.state, text, number=sent.number))
    return steps


def refusal_row(journey: Journey) -> Row:
    """Return the `refusal` field of a message's row, or no field if the message was accepted."""
    trail = journey.first
    if trail.refusal is None:
        return {}
    is_missing = trail.refusal.lacked_exchange
    closest = _closest_exchange(trail.message.exchange, journey.viewer) if is_missing else None
    error, discarded = trail.refusal.error, trail.refusal.discarded
    return {"refusal": {"error": error, "closest_exchange": closest, "discarded": discarded}}


def _closest_exchange(name: str, viewer: Viewer) -> str | None:
    """Return the readable exchange with the most similar name, unless `name` exists by now."""
    known, exchanges = viewer.closest_exchanges, viewer.vhost.exchanges
    if name in known or name in exchanges or len(known) * len(exchanges) > MAX_COMPARISONS:
        return known.get(name)
    with viewer.vhost.lock:
        names = list(exchanges)
    known[name] = closest_match(name, filter(viewer.may_read, names))
    return known[name]
