"""The delayed messages and retries that fell due while a data directory was closed.

Opening releases only the first of them, so that it stays quick, and the timer thread releases the
rest. Until then, a queue that they are going to enter is incomplete. An operation that lists or
removes a whole queue therefore calls `release` first. It waits only for the timers that can affect
that queue. Publishers and consumers never wait.

A count does not wait for jobs, because their destination is known: `balance` adds them to their
work queue. It waits only where routing keys or length limits decide where a message ends up.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Literal, cast

from ..common.time_slices import run_in_slices
from ..jobs.names import DUE, OTHER, TIMER
from .exchanges import DelayedExchange, Exchange
from .exchanges.delayed import JobTimer
from .exchanges.exchange import Destination
from .jobs import JobQueue, waiting_part
from .queues import BaseQueue, Entry, Queue
from .queues.paged import Page, PageOrEntry
from .queues.ready import Run
from .timers import Timer

if TYPE_CHECKING:
    from .broker_model import BrokerModel
    from .vhost import VHost

type Demand = Literal["all", "count", "next"]
"""What an operation requires of a queue: all messages, their number, or the next one."""
type Source = DelayedExchange | Queue


class OverdueMessages:
    """The timers that opening has left unfinished. Thread-safe.

    It removes itself from `BrokerModel.overdue` once they have all finished.

    Args:
        model: The broker's model.
        holders: The exchanges and queues that still have overdue messages.
        until: The time of the opening. A message that is due later is not overdue.
        is_closed: Returns whether the broker has been closed.
        between_slices: Commits pending changes. Called without the broker lock.
    """

    def __init__(
        self,
        model: BrokerModel,
        holders: Iterable[Source],
        until: int,
        is_closed: Callable[[], bool],
        between_slices: Callable[[], None],
    ) -> None:
        self._model, self._until = model, until
        self._is_closed, self._between_slices = is_closed, between_slices
        self._affecting: dict[VHost, dict[str, list[Source]]] = {}
        """The holders whose messages can reach each queue or exchange."""
        for holder in holders:
            by_name = self._affecting.setdefault(holder.vhost, {})
            for name in _affected_by(holder):
                by_name.setdefault(name, []).append(holder)

    def balance(self, holder: JobTimer | BaseQueue) -> int:
        """Return how the overdue jobs will change a count. The caller must hold the broker lock."""
        is_work_queue = isinstance(holder, Queue) and holder.name in holder.vhost.job_parts
        places = JobQueue.find(holder.vhost, holder.name).places if is_work_queue else ()
        return sum(map(self._count, places)) - self._count(holder)

    def _count(self, holder: JobTimer | BaseQueue) -> int:
        if not isinstance(holder, JobTimer | Queue):
            return 0
        if not (self._is_due(holder) and _is_countable(holder)):
            return 0
        if isinstance(holder, JobTimer):
            return holder.schedule.count_until(self._until)
        return sum(_count_expired(holder, run, self._until) for run in holder.ready.runs())

    def is_pending(self, vhost: VHost, name: str, demand: Demand = "all") -> bool:
        """Return whether `release` has any work to do."""
        with self._model.lock:
            return self._next_timer(vhost, name, demand) is not None

    def release(self, vhost: VHost, name: str | None = None, demand: Demand = "all") -> None:
        """Release overdue messages in time slices, between which the broker lock is released.

        Args:
            vhost: The virtual host.
            name: The queue or exchange that must be complete. `None` means all of them.
            demand: What the caller requires of that queue.
        """
        model = self._model

        def step(name: str) -> bool:
            if (timer := self._next_timer(vhost, name, demand)) is not None:
                model.timers.run(timer, model.now())
            return timer is not None

        for each in self._affecting.get(vhost, ()) if name is None else [name]:
            run_in_slices(model.lock, partial(step, each), self._between_slices)

    def _next_timer(self, vhost: VHost, name: str, demand: Demand) -> Timer | None:
        if (first := self._model.timers.next) is None or first > self._until:
            self._model.overdue = None
        queue = vhost.queues.get(name)
        # With a second message, the reply to `get` does not report the queue as empty too early.
        if self._is_closed() or (
            demand == "next" and queue is not None and queue.message_count > 1
        ):
            return None
        due = filter(self._is_due, self._affecting.get(vhost, {}).get(name, ()))
        timers = (_timer_of(each) for each in due if demand != "count" or not _is_countable(each))
        return min(filter(None, timers), key=lambda timer: timer.when or 0, default=None)

    def _is_due(self, holder: Source) -> bool:
        timer = _timer_of(holder)
        return timer is not None and timer.when is not None and timer.when <= self._until


def _timer_of(holder: Source) -> Timer | None:
    return holder.head_timer if isinstance(holder, Queue) else holder.timer


def _is_countable(holder: Source) -> bool:
    """Return whether all of a holder's due messages will enter its work queue, and stay there."""
    if isinstance(holder, Queue):
        part, work = waiting_part(holder), holder.vhost.queues.get(holder.part.work_queue)
        is_last = part is not OTHER and part.stage in {"", DUE}
        is_in_order = holder.settings.message_ttl is not None
        is_flowing = not (holder.held_count or holder.consumers.all or _has_limit(holder))
        keeps = isinstance(work, Queue) and work.settings.message_ttl != 0 and not _has_limit(work)
        return is_last and is_in_order and is_flowing and keeps
    due = holder.vhost.queues.get(holder.name.removesuffix(TIMER) + DUE)
    routes = [(each.routing_key, each.destination) for each in islice(holder.bindings, 2)]
    is_on_route = isinstance(holder, JobTimer) and routes == [(f"#.{TIMER}.{DUE}.#", due)]
    return is_on_route and isinstance(due, Queue) and _is_countable(due)


def _has_limit(queue: BaseQueue) -> bool:
    return queue.settings.max_length is not None or queue.settings.max_length_bytes is not None


def _count_expired(queue: Queue, run: Run, until: int) -> int:
    """Count the entries of a run that expire by a time, by bisection: they have the same TTL."""

    def times(piece: PageOrEntry) -> list[int]:
        entries = queue.store.load(piece) if queue.store and isinstance(piece, Page) else [piece]
        return [each.expires or 0 for each in cast("list[Entry]", entries)]

    pieces = list(run.pieces_from(0))
    end = bisect_right(pieces, until, key=lambda piece: times(piece)[-1])
    count = sum(len(each) if isinstance(each, Page) else 1 for each in pieces[:end])
    return count + (bisect_right(times(pieces[end]), until) if end < len(pieces) else 0)


def _affected_by(holder: Source) -> set[str]:
    """Return the names of a holder, and of all queues and exchanges that its messages can reach."""
    found: set[Destination] = {holder}
    pending: list[Destination] = [holder]
    while pending:
        new = set(filter(None, _next_hops(holder.vhost, pending.pop()))) - found
        found |= new
        pending += new
    return {each.name for each in found}


def _next_hops(vhost: VHost, source: Destination) -> Iterator[Destination | None]:
    if not isinstance(source, Exchange):
        exchange, key = (
            source.settings.dead_letter_exchange,
            source.settings.dead_letter_routing_key,
        )
        if exchange == "" and key is not None:
            yield vhost.queues.get(key)
        elif exchange is not None:
            yield vhost.exchanges.get(exchange)
    elif not source.name:
        yield from vhost.queues.values()
    else:
        yield from (binding.destination for binding in source.bindings)
        if source.alternate is not None:
            yield vhost.exchanges.get(source.alternate)
