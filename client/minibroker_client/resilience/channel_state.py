"""Channel state shared by both clients: modes, prefetch, consumers and the open transaction.

`recovery` restores this state on a new transport channel.
"""

from __future__ import annotations

from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Sized
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeAlias

from minibroker.wire.amqp import spec
from minibroker.wire.properties import STREAM_OFFSET

from ..exceptions import ConnectionLost, PreconditionFailed
from ..prefetching import QUORUM_PREFETCH, has_delivery_limit
from ..transport.base import Arguments, Delivery, TransportChannel
from .leaving import ERRORS, catch_up, stop_consumer
from .steps import resolve
from .topology import Topology

Prefetch: TypeAlias = tuple[spec.BasicQos, ...]
"""The calls of `qos` that count: the last one for each consumer, and a global one after it."""


@dataclass(slots=True, eq=False)
class StartedConsumer:
    """A consumer, to be started again on a new channel."""

    queue: str
    callback: Callable[[Delivery], None]
    no_ack: bool
    exclusive: bool
    arguments: Arguments
    prefetch: Prefetch
    """What was set before it, and counts for it."""
    offsets: deque[int] | None = None
    """Of a stream: those of its last deliveries, as many as may be unacked."""

    @property
    def limit(self) -> int:
        """How many deliveries it may have unacked; 0 for any number."""
        return next((each.prefetch_count for each in self.prefetch), 0)

    def follow(self, topology: Topology) -> None:
        """If it reads a stream, note how far it comes: the broker does not."""
        declared = topology.queues.get(self.queue)
        is_stream = declared is not None and declared.arguments.get("x-queue-type") == "stream"
        if not (is_stream or STREAM_OFFSET in (self.arguments or ())):
            return
        callback, offsets = self.callback, deque[int](maxlen=self.limit)

        def note(delivery: Delivery) -> None:
            offset = (delivery.message.properties.headers or {}).get(STREAM_OFFSET)
            if isinstance(offset, int):
                offsets.append(offset)
            callback(delivery)

        self.callback, self.offsets = note, offsets

    def start(self, raw: Any, tag: str) -> Any:
        """`consume` on a transport's channel; in a stream with the oldest that may be unacked."""
        arguments = self.arguments
        if self.offsets:
            arguments = {**(arguments or {}), STREAM_OFFSET: min(self.offsets)}
        return raw.consume(
            self.queue, self.callback, tag=tag, no_ack=self.no_ack, exclusive=self.exclusive,
            arguments=arguments,
        )  # fmt: skip


class ChannelState:
    """The base of both clients' channels. Its coroutines are `steps`."""

    __slots__ = (
        "_given_back", "cancel_callbacks", "confirming", "consumers", "holder", "prefetch",
        "topology", "transactional",
    )  # fmt: skip

    def __init__(self, topology: Topology, confirming: bool = False) -> None:
        self.topology = topology
        """Where it is noted what comes back after a reconnect."""
        self.confirming = confirming
        self.transactional = False
        self.prefetch: Prefetch = ()
        self.consumers: dict[str, StartedConsumer] = {}
        """Those that were started, by their tags."""
        self.cancel_callbacks: dict[str, Callable[[str], object]] = {}
        """Who is told when the broker ends one."""
        self.holder: TransportChannel | None = None
        """The transport's channel that got the first publish of the transaction."""
        self._given_back: list[int] = []
        """What the transaction holds of deliveries that nobody has seen."""

    def _note_qos(self, qos: spec.BasicQos) -> None:
        """A limit for each consumer ends the global one, but not the other way round."""
        self.prefetch = *(each for each in self.prefetch if qos.global_ and not each.global_), qos

    # -- consumers

    async def _leave(
        self,
        raw: Any,
        tag: str,
        held: Callable[[], Iterable[Delivery]],
        hand_over: bool,
        backlog: Sized = (),
    ) -> None:
        """`leave` of either channel. `backlog` is where `held` takes deliveries from."""
        started, forget = self.consumers.get(tag), partial(self._forget, tag)
        if started is None:
            self._went_back(await stop_consumer(raw, tag, None, False, held, forget))
            return
        handed, lags = 0, self._lags(raw, started)

        def hand(delivery: Delivery) -> None:
            nonlocal handed
            handed += 1
            started.callback(delivery)

        callback = hand if hand_over or started.no_ack else None
        apart = None
        if lags and not hand_over:
            apart = await catch_up(raw, started.queue, lambda: len(backlog) or raw.has_come(tag))
        try:
            self._went_back(await stop_consumer(raw, tag, callback, started.no_ack, held, forget))
        finally:
            if lags and handed > QUORUM_PREFETCH:
                apart = await catch_up(raw, started.queue)
            if apart is not None:
                with suppress(*ERRORS):
                    await resolve(apart.close())

    def _lags(self, raw: Any, started: StartedConsumer) -> bool:
        """Whether it matters that its queue hears of acks later than its channel does."""
        declared = self.topology.queues.get(started.queue)
        if declared is None or not has_delivery_limit(declared.arguments) or started.limit == 1:
            return False
        if declared.arguments.get("x-delivery-limit") in range(started.limit + 1):
            return False  # the message that `catch_up` takes may come back once too often
        is_on_a_socket = hasattr(raw, "unsettled")
        return is_on_a_socket and not (started.no_ack or self.transactional or raw.closed)

    def _went_back(self, tags: list[int]) -> None:
        if self.transactional:
            self._given_back += tags

    def _forget(self, tag: str) -> None:
        """A consumer was cancelled from here, or ended with its connection.

        An auto-delete queue goes with its last one.
        """
        self.cancel_callbacks.pop(tag, None)
        started = self.consumers.pop(tag, None)
        if started is None:
            return
        declared = self.topology.queues.get(started.queue)
        if declared is not None and declared.auto_delete and not self._is_consumed(started.queue):
            self.topology.forget_queue(started.queue)

    @abstractmethod
    def _is_consumed(self, queue: str) -> bool:
        """Whether any channel of the connection has a consumer of the queue: looks at them all."""

    def _on_cancelled(self, tag: str) -> None:
        """The broker ended a consumer."""
        self._queue_is_gone(tag)
        callback = self.cancel_callbacks.pop(tag, None)
        if callback is not None:
            callback(tag)

    def _queue_is_gone(self, tag: str) -> None:
        started = self.consumers.pop(tag, None)
        if started is not None:
            self.topology.forget_queue(started.queue)

    # -- the transaction

    async def _end_transaction(
        self, ask: Callable[[Callable[[Any], Any]], Any], commit: bool
    ) -> None:
        """Commit or roll back. `ask` calls a function with the transport's channel.

        A commit rolls back and raises if publishes went with an earlier transport's channel.
        """

        def end(raw: Any) -> Any:
            is_lost = self.holder is not None and self.holder is not raw
            return raw.call(spec.TxCommit() if commit and not is_lost else spec.TxRollback())

        try:
            answer = await resolve(ask(end))
        except ERRORS:
            self.holder = None  # who hears of it begins anew
            raise
        holder, self.holder = self.holder, None
        back, self._given_back = self._given_back, []
        if not isinstance(answer, spec.TxRollbackOk):
            return
        if back:  # giving them back was undone, too
            await resolve(ask(lambda raw: raw.requeue_unseen(back)))
            await resolve(ask(lambda raw: raw.call(spec.TxCommit())))
        if not commit:
            return
        if holder is None or holder.lost:
            raise ConnectionLost("the connection was lost during the transaction", "tx.commit")
        raise PreconditionFailed("an error closed the channel during the transaction", "tx.commit")
