"""The delayed messages and retries that fell due while a data directory was closed.

Opening releases only the first of them, so that it stays quick, and the timer thread releases the
rest. Until then, a queue that they are going to enter is incomplete. An operation that counts,
lists or removes a whole queue therefore calls `release` first. It waits only for the timers that
can affect that queue. Publishers and consumers never wait.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from math import inf
from typing import TYPE_CHECKING

from ..common.time_slices import run_in_slices
from .exchanges import Exchange
from .exchanges.exchange import Destination
from .timers import Timer

if TYPE_CHECKING:
    from .broker_model import BrokerModel
    from .exchanges import DelayedExchange
    from .queues import Queue
    from .vhost import VHost


class OverdueMessages:
    """The timers that opening has left unfinished. Thread-safe.

    It removes itself from `BrokerModel.overdue` once they have all finished.

    Args:
        model: The broker's model.
        holders: The exchange or queue whose messages each timer releases.
        until: The time of the opening. A message that is due later is not overdue.
        is_closed: Returns whether the broker has been closed.
        between_slices: Commits pending changes. Called without the broker lock.
    """

    def __init__(
        self,
        model: BrokerModel,
        holders: Mapping[Timer, DelayedExchange | Queue],
        until: int,
        is_closed: Callable[[], bool],
        between_slices: Callable[[], None],
    ) -> None:
        self._model, self._until = model, until
        self._is_closed, self._between_slices = is_closed, between_slices
        self._affected = {timer: _affected_by(holder) for timer, holder in holders.items()}

    def is_pending(self, vhost: VHost, name: str, enough: float = inf) -> bool:
        """Return whether `release` has any work to do."""
        with self._model.lock:
            return self._next_timer(vhost, name, enough) is not None

    def release(self, vhost: VHost, name: str | None = None, enough: float = inf) -> None:
        """Release overdue messages in time slices, between which the broker lock is released.

        Args:
            vhost: The virtual host.
            name: The queue or exchange that must be complete. `None` means all of them.
            enough: Stop once the named queue has this many ready messages.
        """
        model = self._model

        def step() -> bool:
            if (timer := self._next_timer(vhost, name, enough)) is not None:
                model.timers.run(timer, model.now())
            return timer is not None

        run_in_slices(model.lock, step, self._between_slices)

    def _next_timer(self, vhost: VHost, name: str | None, enough: float) -> Timer | None:
        for timer in [it for it in self._affected if it.when is None or it.when > self._until]:
            del self._affected[timer]
        if not self._affected:
            self._model.overdue = None
        queue = vhost.queues.get(name or "")
        if self._is_closed() or (queue is not None and queue.message_count >= enough):
            return None
        timers = (
            timer
            for timer, (host, names) in self._affected.items()
            if host is vhost and (name is None or name in names)
        )
        return min(timers, key=lambda timer: timer.when or 0, default=None)


def _affected_by(holder: DelayedExchange | Queue) -> tuple[VHost, set[str]]:
    """Return the names of a holder, and of all queues and exchanges that its messages can reach."""
    found: set[Destination] = {holder}
    pending: list[Destination] = [holder]
    while pending:
        new = set(filter(None, _next_hops(holder.vhost, pending.pop()))) - found
        found |= new
        pending += new
    return holder.vhost, {each.name for each in found}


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
