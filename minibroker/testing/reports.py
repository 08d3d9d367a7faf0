"""Human-readable reports about a virtual host: message journeys and the activity summary."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ..clock import Clock, ManualClock
from ..history.trail import format_time
from ..model.exchanges import DelayedExchange
from ..model.explaining.hints import suggestion
from ..model.naming import describe_exchange
from ..model.queues import BaseQueue, Queue
from ..model.vhost import VHost
from .faults import Faults
from .formatting import (
    MAX_RECENT,
    latest_published,
    numbered_lines,
    pluralize,
    requeued_text,
    section,
)
from .matching import ANYTHING
from .settling.settler import Settler
from .waiting.activity import in_flight
from .watching import Recorder, Step, Trail
from .watching.messages import PublishedMessage

MAX_JOURNEY_LINES = 200
"""Maximum number of lines shown for one message, half from each end."""
MAX_LISTED_IDS = 20
"""Maximum number of known message IDs to list when the requested one is not found."""


@dataclass(slots=True, eq=False)
class Journey:
    """The step-by-step history of one or more messages, including their dead letters."""

    trails: list[Trail]

    @property
    def steps(self) -> list[Step]:
        """All steps, in chronological order."""
        steps = [step for trail in self.trails for step in trail.all_steps()]
        return sorted(steps, key=lambda step: step.number)

    @property
    def what(self) -> list[str]:
        """The short name of each step: `published`, `entered` and so on."""
        return [step.what for step in self.steps]

    def __str__(self) -> str:
        lines: list[str] = []
        for trail in self.trails:
            message = trail.message
            where = describe_exchange(message.exchange)
            named = message.properties.message_id
            name = "message" if named is None else f"message {named!r}"
            lines.append(f"{name} to {where}, routing key {message.routing_key!r}")
            lines += [f"  {line}" for line in _shortened(trail.lines())]
        return "\n".join(lines)


def _shortened(lines: list[str]) -> list[str]:
    if len(lines) <= MAX_JOURNEY_LINES:
        return lines
    half = MAX_JOURNEY_LINES // 2
    return [*lines[:half], f"... {len(lines) - MAX_JOURNEY_LINES} more steps ...", *lines[-half:]]


def journeys(
    recorder: Recorder,
    vhost: str,
    found: Sequence[PublishedMessage],
    criteria: Mapping[str, object],
) -> Journey:
    """Return the journey of the messages in `found`. Call with the broker's lock held.

    Raises:
        LookupError: There are none. The message shows the `criteria` and the known message IDs.
    """
    known = [recorder.find_trail(each.message) for each in found]
    trails: list[Trail] = []
    covered: set[Trail] = set()  # a worker's copies are publishes, and also part of a journey
    for trail in known:
        if trail is not None and trail not in covered:
            trails.append(trail)
            covered.update(each for _, each in trail.walk())
    if trails:
        return Journey(trails)
    criteria_text = " and ".join(
        f"{name} {value!r}" for name, value in criteria.items() if value is not ANYTHING
    )
    known_ids = _describe_known_ids(recorder, vhost, criteria.get("message_id"))
    raise LookupError(
        f"no message with {criteria_text or 'any properties'} was published; {known_ids}"
    )


def _describe_known_ids(recorder: Recorder, vhost: str, message_id: object) -> str:
    """List the known message IDs, with a note if old messages have been discarded."""
    ids = {each.message_id for each in recorder.publications(vhost)}
    names = sorted(name for name in ids if name is not None)
    near = suggestion(message_id, names) if isinstance(message_id, str) else ""
    more = f" and {len(names) - MAX_LISTED_IDS} more" if len(names) > MAX_LISTED_IDS else ""
    known = (
        f"known message IDs: {', '.join(map(repr, names[:MAX_LISTED_IDS])) or 'none'}{more}{near}"
    )
    gap = recorder.history_gap(vhost)
    return f"{known}\n{gap}" if gap else known


def summary(
    vhost: VHost, clock: Clock, recorder: Recorder, faults: Faults, settler: Settler
) -> str:
    """Summarize recent publishes, dead letters, errors, queues, deliveries in flight and faults.

    Returns "" if there is nothing to report. Call with the broker's lock held.
    """
    lines = latest_published(
        recorder.publications(vhost.name), lambda each: _describe_route(each, recorder)
    )
    if dead := recorder.dead_letters(vhost.name):
        lines += [f"dead-lettered or dropped ({len(dead)}):", *numbered_lines(dead)]
    errors = recorder.errors.for_vhost(vhost.name)
    lines += section(f"errors sent to clients ({len(errors)})", errors[-MAX_RECENT:])
    lines += section(
        "queues", (_describe_queue(vhost.queues[name]) for name in sorted(vhost.queues))
    )
    if held := section("in flight", in_flight(vhost)):
        lines += [*held, *settler.celery_hint([vhost])]
    if isinstance(clock, ManualClock) and has_pending_deadline(vhost):
        now = format_time(clock.now())
        lines.append(f"the clock is stopped at {now}; call `broker.clock.advance` to move it")
    lines += section("injected faults", faults.happened[-MAX_RECENT:])
    lines += section("faults that have not fired", faults.not_happened)
    if gap := recorder.history_gap(vhost.name):
        lines.append(gap)
    return "\n".join(lines)


def _describe_queue(queue: BaseQueue) -> str:
    when = _deadline(queue)
    expiry = "" if when is None else f"; the next message expires at {format_time(when)}"
    return (
        f"{queue.name!r}: {queue.message_count} ready, {queue.unacked} unacked, "
        f"{pluralize(len(queue.consumers), 'consumer')}{expiry}"
    )


def _deadline(queue: BaseQueue) -> int | None:
    if isinstance(queue, Queue) and queue.head_timer is not None:
        return queue.head_timer.when
    return None


def has_pending_deadline(vhost: VHost) -> bool:
    """Return whether advancing the clock would expire a message or release a delayed one."""
    return any(_deadline(queue) is not None for queue in vhost.queues.values()) or any(
        isinstance(exchange, DelayedExchange) and exchange.held
        for exchange in vhost.exchanges.values()
    )


def _describe_route(message: PublishedMessage, recorder: Recorder) -> str:
    """Describe a message, the queues that it was routed to, and how often it was requeued."""
    taken = ", ".join(map(repr, message.queues))
    where = "; ".join(filter(None, [taken, *dict.fromkeys(message.refusals.values())]))
    nowhere = "no queue" if message.unroutable else "held by a delayed-message exchange"
    requeued = requeued_text(recorder.count(message.message, "requeued"))
    return f"{message} -> {where or nowhere}{requeued}"
