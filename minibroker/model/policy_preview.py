"""Predicts the messages that queues would lose under other policies, without changing anything.

The rules are those of each queue type's `reconfigure`. Call these functions without the broker's
lock, which they hold only in short slices.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import ceil
from typing import NamedTuple

from ..common.time_slices import run_in_slices
from .arguments import QueueSettings
from .policy import Policy, PolicySet
from .queues import BaseQueue, Queue, Stream
from .queues.paged import Page, PageOrEntry
from .queues.ready import TwoPriorityLevels
from .vhost import VHost

SPANS_PER_STEP = 256
MAX_SPANS = 50_000
"""The number of entries and pages that are measured. The rest is assumed to have the same sizes."""


@dataclass(slots=True)
class QueuePreview:
    """A queue under the proposed policies."""

    name: str
    policy: str | None
    """The name of the policy that would apply."""
    losses: list[str]
    """Each immediate or future loss, as a predicate such as "drops 8 of its 10 ready messages"."""


class Excess(NamedTuple):
    """The number of messages that exceed a queue's limits."""

    messages: int = 0
    is_estimate: bool = False


class Span(NamedTuple):
    """Adjacent messages, of which only the total body size is known."""

    messages: int
    size: int


def preview_policies(
    vhost: VHost, proposed: PolicySet, changed: Policy | None = None
) -> list[QueuePreview]:
    """Return the queues that `changed` matches or whose settings would change, sorted by name."""
    with vhost.lock:
        queues = dict(vhost.queues)
    found = []
    for name, queue in sorted(queues.items()):
        settings = proposed.queue_settings(name, queue.declared_settings)
        losses = [] if settings == queue.settings else list(_losses(queue, settings))
        is_matched = changed and changed.applies_to_queue(name, queue.kind, vhost.profile)
        if is_matched or settings != queue.settings:
            policy = proposed.match_queue(name, queue.kind)
            found.append(QueuePreview(name, None if policy is None else policy.name, losses))
    return found


def _losses(queue: BaseQueue, settings: QueueSettings) -> Iterator[str]:
    with queue.vhost.lock:
        before, ready, held = queue.settings, queue.message_count, queue.held_count
    has_target = settings.dead_letter_exchange in queue.vhost.exchanges
    verb = "dead-letters" if has_target else "drops"
    excess = _excess(queue, settings)
    if excess.messages:
        about = "about " if excess.is_estimate else ""
        yield f"{verb} {about}{excess.messages:,} of its {_messages(ready)} immediately"
    if held and not settings.is_at_least_once:
        yield f"drops its held dead letters ({held:,}) immediately"
    if _is_lower(settings.message_ttl, before.message_ttl):
        yield (
            f"{verb} new messages after {settings.message_ttl:,} ms "
            "(the TTL does not apply to messages that are already in the queue)"
        )
    if _is_lower(settings.expires, before.expires):
        yield f"is deleted with its {_messages(ready)} if it is unused for {settings.expires:,} ms"


def _messages(count: int) -> str:
    return f"{count:,} message{'' if count == 1 else 's'}"


def _is_lower(limit: int | None, before: int | None) -> bool:
    return limit is not None and (before is None or limit < before)


def _excess(queue: BaseQueue, settings: QueueSettings) -> Excess:
    if isinstance(queue, Stream):
        with queue.vhost.lock:
            return _stream_excess(queue, settings)
    if not isinstance(queue, Queue) or settings.overflow != "drop-head":
        return Excess()
    found = [Excess()]
    if settings.max_length is not None:
        with queue.vhost.lock:
            found.append(Excess(queue.message_count - settings.max_length))
    if settings.max_length_bytes is not None:
        found.append(_byte_excess(queue, settings.max_length_bytes))
    return max(found)


def _stream_excess(stream: Stream, settings: QueueSettings) -> Excess:
    """Return a stream's excess. A byte limit uses the average size, so that no page is loaded."""
    offsets, limit, found = stream.offsets, settings.max_length_bytes, [Excess()]
    if limit is not None and stream.size > limit:
        count = ceil(len(offsets) * (stream.size - limit) / stream.size)
        found.append(Excess(min(count, len(offsets) - 1), is_estimate=True))  # the newest stays
    if settings.max_age is not None:
        retained = range(offsets.first, offsets.next)
        cutoff = stream.vhost.now() - settings.max_age
        found.append(Excess(bisect_right(retained, cutoff, key=lambda it: offsets.at(it).time)))
    return max(found)


def _byte_excess(queue: Queue, limit: int) -> Excess:
    """Return a queue's excess over a byte limit. Within a span, it uses the average size."""
    spans: list[Span] = []
    run_in_slices(queue.vhost.lock, partial(next, _measure_ready(queue, spans), False))
    if len(spans) >= MAX_SPANS:
        measured, size = map(sum, zip(*spans, strict=True))
        with queue.vhost.lock:
            rest = max(queue.message_count - measured, 0)
        spans.append(Span(rest, rest * size // measured))
    excess, count = sum(each.size for each in spans) - limit, 0
    for messages, size in spans:
        if excess <= 0:
            break
        if messages > 1 and size > excess:
            return Excess(count + ceil(messages * excess / size), is_estimate=True)
        count, excess = count + messages, excess - size
    is_interleaved = isinstance(queue.ready, TwoPriorityLevels) and len(queue.ready.levels) > 1
    return Excess(count, is_interleaved or len(spans) > MAX_SPANS)


def _measure_ready(queue: Queue, spans: list[Span]) -> Iterator[bool]:
    """Append the ready messages in delivery order. The queue may change between steps."""
    for run in list(queue.ready.runs()):
        number = 0
        while batch := list(islice(run.pieces_from(number), SPANS_PER_STEP)):
            spans += map(_span_of, batch)
            if len(spans) >= MAX_SPANS:
                return
            end = batch[-1]
            number = (end.seqs[-1] if isinstance(end, Page) else end.seq) + 1
            yield True


def _span_of(piece: PageOrEntry) -> Span:
    if isinstance(piece, Page):
        return Span(len(piece), piece.size or 0)
    return Span(1, len(piece.message.body))
