"""Summarizes a journey as outcomes, such as `acked` or `dead-lettered`.

A message has one state in each queue that it reached, which the last step in that queue sets. A
dead letter replaces the state in the queue that it came from, so a retry that succeeds is `acked`.
If the states differ, as after a fanout, the first one in `OUTCOMES` is the journey's outcome.

An ack is no success if a `Worker` has replaced the message, or if Celery has reported a failure.

For a journey `within` a queue, only the states in that queue count. A message is then
`dead-lettered` in the queue that it left, and its dead letter is `ready` in the queue that has it.
"""

from __future__ import annotations

from operator import attrgetter

from ...history import Trail
from ...history.worker_copies import ends_retry_delay
from ...jobs.names import is_delay_stage
from .visibility import Journey, Viewer, first_queues, source_queue

OUTCOMES = (
    "refused", "unroutable", "dead-lettered", "failed", "rejected", "expired", "dropped", "revoked",
    "requeued", "unacked", "delayed", "ready", "acked", "succeeded", "retried", "removed",
)  # fmt: skip
"""All outcomes, by precedence: failures, then messages in progress, then finished ones."""
TEMPORARY = frozenset({"ready", "unacked", "delayed"})
"""The outcomes that are reported only while they are current."""
IN_QUEUE = frozenset({"ready", "unacked", "requeued"})
"""The states of a message that is still in its queue."""
LEFT = "left"
"""The state in a queue that a message was moved from, or left by a step that was omitted."""
STATE_AFTER = {
    "entered": "ready",
    "restored": "ready",
    "delivered": "unacked",
    "acked": "acked",
    "requeued": "requeued",
    "rejected": "rejected",
    "expired": "expired",
    "maxlen": "dropped",
    "delivery_limit": "dropped",
    "held": "delayed",
    "refused": "dropped",
    "gone": "dropped",
    "lost": "dropped",
    "deleted": "removed",
    "removed": "removed",
    "moved": LEFT,
    "failed": "failed",
    "retried": "retried",
    "renewed": LEFT,
}
"""The state of a message in a queue after each kind of step. Other steps change nothing."""
REPLACED = frozenset({"failed", "retried", LEFT})
"""The states of a message that a worker's copy has replaced. The worker's ack changes nothing."""
NO_QUEUE = ""
"""The key of the state of a message that is in no queue."""


def outcomes_of(journey: Journey) -> tuple[str, list[str]]:
    """Return a journey's main outcome, and all outcomes that applied, earliest first."""
    viewer, trails = journey.viewer, journey.trails
    past: dict[str, None] = {}
    states = {trail: _states(trail, journey, past) for trail in trails}
    for trail in trails:
        parent = trail.parent
        if parent is None or parent not in states:
            continue
        if trail.copy is not None:
            if states[parent].get(trail.copy.queue) in REPLACED:  # and was not redelivered
                del states[parent][trail.copy.queue]
        elif trail.death is not None:
            states[parent].pop(trail.death.queue, None)
    current = [(queue, state) for each in states.values() for queue, state in each.items()]
    if len(current) > 1:
        # Every message waits in a stream indefinitely, which must not hide its other states.
        current = [each for each in current if not _waits_in_stream(viewer, *each)] or current
    found = {state: None for _, state in current if state != LEFT}
    if not found:
        found = {_departure(journey) if journey.queue and not current else "removed": None}
    applied = [each for each in past if each not in TEMPORARY and each != LEFT]
    applied += [each for each in found if each not in applied]
    return min(found, key=OUTCOMES.index), applied


def _departure(journey: Journey) -> str:
    """Return the outcome in a journey's queue after a dead letter has replaced the message."""
    letters = [trail for trail in journey.trails if journey.covers(source_queue(trail))]
    death = max(letters, key=attrgetter("number")).death if letters else None
    if death is None or ends_retry_delay(death):
        return "removed"
    return "dead-lettered" if death.to or death.held else "dropped"


def _states(trail: Trail, journey: Journey, past: dict[str, None]) -> dict[str, str]:
    """Return the state of one trail's message in each covered queue, and extend `past`."""
    if trail.refusal is not None:
        return {NO_QUEUE: "refused"}
    is_dead_letter = trail.death is not None and not ends_retry_delay(trail.death)
    if trail.copy is not None:
        past[STATE_AFTER[trail.copy.cause]] = None
    if is_dead_letter:
        past["dead-lettered"] = None
    states = _states_after_steps(trail, journey, past)
    if trail.omitted is not None:
        _allow_for_omitted_steps(trail, journey, states, past)
    if not is_dead_letter:
        _mark_delayed(trail, states)
    elif not journey.queue:
        _mark_dead_letter(trail, states)
    if trail.reports:
        _apply_reports(trail, journey, states, past)
    sent = None if journey.queue else trail.published or trail.death
    if sent is not None and sent.held:
        states[NO_QUEUE] = "delayed"
    elif sent is not None and not states:
        states[NO_QUEUE] = "unroutable" if trail.death is None else "dropped"
    return states


def _states_after_steps(trail: Trail, journey: Journey, past: dict[str, None]) -> dict[str, str]:
    states = dict.fromkeys(filter(journey.covers, first_queues(trail)), "ready")
    was_acked = "acked" in past
    for step in trail.steps:
        state, queue = STATE_AFTER.get(step.what), step.queue
        if state is None or not journey.covers(queue):
            continue
        if state == "acked" and states.get(queue) in REPLACED:
            continue
        if state == "unacked" and step.auto_ack:
            state = "acked"
        elif state == "expired" and any(map(ends_retry_delay, trail.deaths)):
            state = LEFT
        # A stream still delivers, and finally removes, a message that was acked.
        if state in {"ready", "failed", "retried"} or states.get(queue) != "acked":
            states[queue], past[state] = state, None
    if trail.letters and not was_acked and "acked" not in states.values():
        past.pop("acked", None)  # the ack preceded a worker's copy
    return states


def _apply_reports(
    trail: Trail, journey: Journey, states: dict[str, str], past: dict[str, None]
) -> None:
    """Replace the acks of a Celery task with its reported state, unless that is a success."""
    reported = [report.state for report, _ in journey.reports(trail)]
    past |= dict.fromkeys(reported)
    if reported and reported[-1] != "succeeded":
        states |= {queue: reported[-1] for queue, state in states.items() if state == "acked"}


def _allow_for_omitted_steps(
    trail: Trail, journey: Journey, states: dict[str, str], past: dict[str, None]
) -> None:
    """Correct the states of a trail that lacks its middle, as after a fanout to many queues."""
    kinds = trail.omitted if trail.omitted and journey.viewer.reads_all else ()
    omitted = dict.fromkeys(STATE_AFTER[what] for what in kinds if what in STATE_AFTER)
    if not journey.queue:
        past |= omitted
    # Omitted steps are counted without their queue, so an ack is certain only if nothing else
    # has removed the message from any queue.
    is_acked = journey.queue and omitted and omitted.keys() <= IN_QUEUE | {"acked"}
    holding = {queue.name for queue, _ in trail.entries}
    for queue, state in states.items():
        if state in IN_QUEUE and queue not in holding:
            states[queue] = "acked" if is_acked else LEFT


def _mark_dead_letter(trail: Trail, states: dict[str, str]) -> None:
    """Report a dead letter as such while it waits, and after it was consumed as a failure.

    An ack counts as success only in a queue where the message failed before (a retry), or if it
    only expired (a delay). Otherwise the consumer of a dead-letter queue would hide the failure.
    """
    failed_in = {death.queue for death in trail.message.deaths if death.reason != "expired"}
    if trail.copy is not None:
        failed_in.add(trail.copy.queue)
    for queue in first_queues(trail):
        state = states.get(queue)
        is_parked = bool(failed_in) and queue not in failed_in
        if state in {"ready", "requeued"} or (is_parked and state in {"unacked", "acked"}):
            states[queue] = "dead-lettered"


def _mark_delayed(trail: Trail, states: dict[str, str]) -> None:
    """Report a worker's retry or delayed job as delayed while it waits in a delay queue."""
    key = trail.message.routing_key
    is_retry = trail.copy is not None and key != trail.copy.queue
    for queue, state in states.items():
        if state == "ready" and (queue == key if is_retry else is_delay_stage(queue, key)):
            states[queue] = "delayed"


def _waits_in_stream(viewer: Viewer, queue: str, state: str) -> bool:
    found = viewer.vhost.queues.get(queue) if state == "ready" else None
    return found is not None and found.kind == "stream"
