"""What lies in the queues of a broker, for its administrator: to look at, to send on, to delete.

`peek` shows messages page by page, `move` sends them on, `targets` says where to.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from ...common.turns import in_turns
from ...errors import NotImplementedByBroker
from ...model.broker_model import BrokerModel
from ...model.declare import check_name
from ...model.exchanges import DelayedExchange
from ...model.gate import DISK
from ...model.queues import Stream
from ...model.vhost import VHost
from .move import Move, Moved
from .peek import PageReader, Peek, PeekedMessage, in_exchange, in_queue, parse_mark
from .targets import MoveTarget, to_exchange, to_origin, to_queue

__all__ = ["Contents", "Moved", "Peek", "PeekedMessage"]

COUNT = 50
"""Messages of a page, by default."""


class Contents:
    """What lies in the queues of a broker: to look at, to send on, to delete. Thread-safe.

    Long work lets others have their turn.

    All raise KeyError for an unknown virtual host, NotFound for an unknown queue or exchange,
    InternalError when the log cannot be read, and ConnectionForced when the broker is closed.
    """

    def __init__(
        self, model: BrokerModel, ensure_open: Callable[[], None], relieve: Callable[[], None]
    ) -> None:
        """`ensure_open` raises for a broker that is closed.

        `relieve` is called between two turns: it writes what waits for the log.
        """
        self._model = model
        self._ensure_open = ensure_open
        self._relieve = relieve

    def peek(
        self,
        queue: str,
        *,
        vhost: str = "/",
        count: int = COUNT,
        after: str | int | None = None,
        unacked: bool = False,
        truncate: int | None = None,
    ) -> Peek:
        """Look at messages of a queue in the order in which they would go out; they stay there.

        Args:
            queue: its name; of any kind.
            vhost: its virtual host.
            count: how many at the most.
            after: the number of a message, to begin behind it, or `next` of the page before; in a
                stream an offset.
            unacked: show before them what consumers hold, and behind them what waits for its retry.
            truncate: bytes of each body to give; None: all.

        Raises ValueError for a `count`, `after` or `truncate` that is none.
        """
        host = self._vhost(vhost)
        _check_page(count, truncate)
        with host.guard:
            since = parse_mark(after, host.declarations.any_queue(queue))
        reader = PageReader(partial(in_queue, host, queue, unacked, truncate), since, count)
        in_turns(host.guard, reader.step)
        return reader.page

    def peek_held(
        self,
        exchange: str,
        *,
        vhost: str = "/",
        count: int = COUNT,
        after: str | None = None,
        truncate: int | None = None,
    ) -> Peek:
        """Look at what a delayed message exchange holds, next one first; see `peek`.

        An exchange of another type holds nothing.
        """
        host = self._vhost(vhost)
        _check_page(count, truncate)
        with host.guard:
            found = host.declarations.exchange(exchange)
        if not isinstance(found, DelayedExchange):
            return Peek()
        reader = PageReader(partial(in_exchange, host, found, truncate), parse_mark(after), count)
        in_turns(host.guard, reader.step)
        return reader.page

    def move(  # noqa: PLR0913 -- which messages, and where to
        self,
        queue: str,
        to: str | None = None,
        *,
        vhost: str = "/",
        exchange: str | None = None,
        routing_key: str | None = None,
        numbers: Iterable[int] | None = None,
        limit: int | None = None,
    ) -> Moved:
        """Send messages on, to another queue or to an exchange.

        Each one is in one place at any moment, whenever the broker ends: in its queue or where it
        went to. What cannot go stays, and the answer says why. Their time to live begins anew.

        Args:
            queue: where they are.
            to: the queue that gets them, as they are.
            vhost: the virtual host of both.
            exchange: where they are published again instead, with `routing_key` or with their own.
            routing_key: for the exchange.
            numbers: those of some messages, as `peek` shows them. None: all that are ready now.
            limit: how many at the most.

        Raises ValueError unless there is one target, another queue; PublisherBlocked while the log
        cannot be written; NotImplementedByBroker for a stream, which keeps its messages: see
        `copy`.
        """
        target = self._target(vhost, queue, to, exchange, routing_key)
        return self._move(vhost, queue, target, numbers, limit)

    def copy(  # noqa: PLR0913 -- as move
        self,
        queue: str,
        to: str | None = None,
        *,
        vhost: str = "/",
        exchange: str | None = None,
        routing_key: str | None = None,
        numbers: Iterable[int] | None = None,
        limit: int | None = None,
    ) -> Moved:
        """As `move`, but the messages stay where they are, too: the way out of a stream.

        A broker that ends meanwhile has copied some of them.
        """
        target = self._target(vhost, queue, to, exchange, routing_key)
        return self._move(vhost, queue, target, numbers, limit, stays=True)

    def requeue(
        self,
        queue: str,
        *,
        vhost: str = "/",
        origin: str | None = None,
        numbers: Iterable[int] | None = None,
        limit: int | None = None,
    ) -> Moved:
        """Send dead letters back to the queue in which they died first, as `move` does.

        With `origin` those of this queue alone. If it is gone they go the way on which they came
        there: exchange and routing keys. They begin anew, without `x-death`; `x-requeued-from` and
        `x-requeue-count` say that they were there before.
        """
        target = partial(to_origin, self._vhost(vhost), queue, origin)
        return self._move(vhost, queue, target, numbers, limit)

    def delete(self, queue: str, numbers: Iterable[int], *, vhost: str = "/") -> Moved:
        """Delete some messages that are ready, without dead-lettering them."""
        return self._move(vhost, queue, None, numbers, None)

    # -- the same for all

    def _target(
        self, vhost: str, source: str, to: str | None, exchange: str | None, routing_key: str | None
    ) -> MoveTarget:
        host = self._vhost(vhost)
        if (to is None) == (exchange is None):
            raise ValueError("one target is wanted: a queue or an exchange")
        with host.guard:
            if exchange is not None:
                host.declarations.exchange(exchange)
                if routing_key is not None:
                    check_name("routing key", routing_key)
                return partial(to_exchange, host, exchange, routing_key)
            assert to is not None
            if routing_key is not None:
                raise ValueError("a routing key is for an exchange, not for a queue")
            if to == source:
                raise ValueError(f"the messages of queue '{source}' are there already")
            host.declarations.any_queue(to)
            return partial(to_queue, host, to)

    def _move(
        self,
        vhost: str,
        name: str,
        target: MoveTarget | None,
        numbers: Iterable[int] | None,
        limit: int | None,
        stays: bool = False,
    ) -> Moved:
        host = self._vhost(vhost)
        if limit is not None and limit < 1:
            raise ValueError(f"the limit is at least one message, not {limit}")
        with host.guard:
            queue = host.declarations.any_queue(name)
            if isinstance(queue, Stream) and not stays:
                raise NotImplementedByBroker(
                    f"{queue.declaration} keeps its messages: copy them instead"
                )
            move = Move(host, queue, target, numbers, limit, stays)

        def is_over() -> bool:
            self._ensure_open()
            return queue.deleted

        def step() -> bool:
            if DISK in (host.gate.words or ""):  # else all of it would be held in memory
                host.gate.wait(None, is_over)
            self._ensure_open()  # else it would tell of moves that no log has
            return move.step()

        in_turns(host.guard, step, self._relieve)
        if move.moved.count and host.journal is not None:
            host.journal.committer.wait()
        return move.moved

    def _vhost(self, name: str) -> VHost:
        self._ensure_open()
        return self._model.vhost(name)


def _check_page(count: int, truncate: int | None) -> None:
    if count < 1:
        raise ValueError(f"a page has at least one message, not {count}")
    if truncate is not None and truncate < 0:
        raise ValueError(f"truncate is a number of bytes, not {truncate}")
