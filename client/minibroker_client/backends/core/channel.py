"""The transport channel for backends: declaring, consuming and settling.

It extends the `memory://` channel, running on a model whose queues are in the backend. It decides
when each AMQP method refreshes the topology and flushes the write batch. Its base class in
`publishing` does the same for publishes and confirms.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import partial
from typing import Any

from minibroker.common.signals import reraise_interrupt
from minibroker.errors import NotFound
from minibroker.model.channel import Channel
from minibroker.model.message import Message
from minibroker.model.queues import Entry
from minibroker.wire.amqp import spec

from ... import exceptions
from ...local.model_connection import ModelConnection
from ...transport.base import Arguments, Fetched, Listener, TransportChannel, UnknownCount, name_of
from ...transport.deadlines import REPLY_GRACE
from ...transport.declaration_scope import declaring
from .deadlines import Deadline, TimedCalls
from .publishing import NOT_PUBLISHED, PublishingChannel
from .queue import BackendQueue
from .stored_queue import BackendEntry
from .unsupported import check_consumer, check_levels, check_queue, check_temporary

DECLARATIONS = spec.ExchangeDeclare, spec.ExchangeBind, spec.QueueDeclare, spec.QueueBind
TOPOLOGY_METHODS = (
    spec.ExchangeDeclare, spec.ExchangeDelete, spec.ExchangeBind, spec.ExchangeUnbind,
    spec.QueueDeclare, spec.QueueDelete, spec.QueueBind, spec.QueueUnbind, spec.QueuePurge,
)  # fmt: skip
"""The methods that depend on topology that other clients may have changed."""


class BackendChannel(PublishingChannel):
    """A `TransportChannel` on a backend connection, with that connection's thread safety."""

    def __init__(
        self,
        connection: ModelConnection,
        inner: Channel,
        listener: Listener,
        timed_calls: TimedCalls,
        ack_window: int,
    ) -> None:
        super().__init__(connection, inner, listener, timed_calls)
        self._ack_window = ack_window

    def continue_delivery_tags(self, lost: TransportChannel) -> None:
        """Continue the delivery tags of a lost channel, and requeue its connection's leases."""
        super().continue_delivery_tags(lost)
        if isinstance(lost, BackendChannel) and lost.backend.driver is not self.backend.driver:
            self.call_model("channel.open", self.backend.requeue_leases_of, lost.backend)

    def call(self, method: spec.MethodRecord) -> Any:
        """Execute an AMQP method. Raises `NotSupported` for features that the backend lacks."""
        if not isinstance(method, DECLARATIONS):
            return self._execute(method)
        with declaring() as scope:
            seconds = scope.time_left()
            if seconds is None or not self._timed_calls.usable():
                return self._execute(method)
            execute = partial(copy_context().run, self._execute, method)
            try:
                return self._timed_calls.run(execute, Deadline(max(seconds, REPLY_GRACE)))
            except TimeoutError:
                reraise_interrupt()
                raise exceptions.NotPublished(NOT_PUBLISHED) from None

    def _execute(self, method: spec.MethodRecord) -> Any:
        if isinstance(method, TOPOLOGY_METHODS):
            self.refresh_topology(name_of(method))
        if isinstance(method, spec.QueueDeclare) and not method.passive:
            features, queues = self.backend.driver.features, self.backend.vhost.queues
            self._raise_if_unsupported(
                check_queue(method, features) or check_levels(method, queues, features)
            )
        elif isinstance(method, spec.TxSelect):  # no backend can implement transactions faithfully
            self._raise_if_unsupported(
                "transactions are not supported on this backend: use publisher confirms"
            )
        if isinstance(method, spec.QueueDeclare | spec.QueueDelete) and not self.inner.closed:
            self.call_model(name_of(method), self._prepare_queue, method)
        if isinstance(method, spec.QueueDeclare) and not self.inner.closed:
            declare = self._find_queue if method.passive else self._declare_queue
            return self.call_model("queue.declare", declare, method)
        if isinstance(method, spec.QueuePurge | spec.QueueDelete):
            return self._with_queue(name_of(method), method.queue, partial(super().call, method))
        answer = super().call(method)
        if isinstance(method, spec.BasicRecover):
            self.flush("basic.recover")
        elif isinstance(method, spec.JobsQos) and not method.prefetch_count:
            self.backend.fetcher.restart_blocked_fetch()
        elif isinstance(method, spec.QueueUnbind):
            binding = method.exchange, method.routing_key, method.queue
            self.call_model("queue.unbind", self.backend.kombu.unbind, *binding)
        return answer

    def _with_queue[T](self, method: str, queue: str, operation: Callable[[], T]) -> T:
        return self.call_model(method, self.backend.kombu.with_queue, queue, operation)

    def _find_queue(self, method: spec.QueueDeclare) -> Any:
        """Declare a queue passively. A caller that may not count may still require the queue."""
        answer = self.backend.kombu.with_queue(method.queue, partial(super().call, method))
        if isinstance(count := answer.message_count, UnknownCount):
            if count.is_missing:
                raise NotFound(count.reason)
            text = f"queue {answer.queue!r} is reported with 0 messages: {count.reason}"
            self.backend.calls.warn_once(text)
        return answer

    def _declare_queue(self, method: spec.QueueDeclare) -> Any:
        lifetime = self.backend.lifetime
        with self.backend.lock:
            shared = lifetime.share_buffer(method)
            reason = check_temporary(shared, lifetime.is_supported)
        self._raise_if_unsupported(reason)
        answer = super().call(shared)
        with self.backend.lock:
            queue = self.backend.vhost.queues.get(answer.queue)
            if isinstance(queue, BackendQueue):
                self.backend.sweeper.watch(queue)
                if shared is not method:
                    lifetime.acquire(queue)
        return answer

    def _prepare_queue(self, method: spec.QueueDeclare | spec.QueueDelete) -> None:
        """Repair what the cached topology cannot show: a dead client, or deleted storage."""
        name: object = method.queue
        if isinstance(name, str):  # the model rejects other names
            with self.backend.lock:
                self.backend.lifetime.remove_if_ended(method)
                if isinstance(method, spec.QueueDeclare) and not method.passive:
                    self.backend.vhost.restore_storage(name)

    def _update_registration(self, consumed: str | None = None) -> None:
        """Show other clients that a queue has a consumer now, and which queues no longer do."""
        backend = self.backend
        with backend.lock:
            if backend.closed:
                return
            queue = None if consumed is None else backend.vhost.queues.get(consumed)
            if isinstance(queue, BackendQueue) and queue.owner is None:
                backend.lifetime.acquire(queue)
            backend.lifetime.finish_releases()
            backend.kombu.poll(at_once=True)

    def _refresh_if_unknown(self, method: str, queue: str) -> None:
        """Refresh the topology if the queue is unknown, or may have ended with another client."""
        vhost = self.backend.vhost
        found = vhost.queues.get(queue)
        is_temporary = method == "basic.consume" and found in vhost.temporary
        if found is None or found in vhost.owned_by_others or is_temporary:
            self.refresh_topology(method)

    def _raise_if_unsupported(self, reason: str | None) -> None:
        """Close the channel and raise `NotSupported`, unless `reason` is `None`."""
        if reason is not None and not self.inner.closed:
            self.close()
            self.listener.ended()
            raise exceptions.NotSupported(reason)

    # -- Consuming

    def consume(
        self,
        queue: str,
        callback: Callable[[Entry], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
    ) -> str:
        """Start a consumer. Exclusive consumers and direct reply-to are not supported."""
        self._raise_if_unsupported(check_consumer(queue, exclusive))
        self._refresh_if_unknown("basic.consume", queue)
        consume = partial(
            super().consume, queue, callback,
            tag=tag, no_ack=no_ack, exclusive=exclusive, arguments=arguments,
        )  # fmt: skip
        tag = self._with_queue("basic.consume", queue, consume)
        self.call_model("basic.consume", self._update_registration, queue or self.inner._last_queue)
        self.backend.fetcher.restart_blocked_fetch()
        return tag

    def get(self, queue: str, no_ack: bool = False) -> Fetched | None:
        """Fetch one message, or return `None` if the queue is empty."""
        self._refresh_if_unknown("basic.get", queue)
        found = self.inner.vhost.queues.get(queue)
        if found is not None and found.settings.dead_letter_exchange is not None:
            self.call_model("basic.get", self.backend.topology.refresh)  # as for a consumer
        if isinstance(found, BackendQueue) and not self.inner.closed:
            self.call_model("basic.get", self.backend.kombu.check_backlog, found)
        got = self._with_queue("basic.get", queue, partial(super().get, queue, no_ack))
        self.flush("basic.get")  # send dead letters, acks and surplus leases
        return got

    def cancel(self, tag: str) -> list[Entry]:
        """Cancel a consumer, and requeue the messages leased for it but not yet delivered.

        If the channel has unacked messages, the requeue is deferred until the `requeue_unseen` call
        that follows. Some backends redeliver in the order of requeueing, so all messages must be
        requeued together.
        """
        backend = self.backend
        if backend.vhost.broker.inherited_by_fork:
            return []
        backend.writes.defer_requeues(True)
        try:
            prefetched = super().cancel(tag)
            backend.fetcher.interrupt()
            backend.fetcher.wait_for_fetches()
        finally:
            backend.writes.defer_requeues(bool(self.inner._unacked))
        self.flush("basic.cancel")
        self.call_model("basic.cancel", self._update_registration)
        return prefetched

    def requeue_unseen(self, tags: Sequence[int]) -> None:
        """Requeue the given deliveries in one backend call."""
        if not self.backend.closed:
            super().requeue_unseen(tags)
            self.flush("basic.nack")

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Ack a delivery, immediately or, with the `ack_window` option, in a batch.

        Raises:
            LeaseLost: The lease expired, so another consumer may have the message.
        """
        lost = self._mark_expired_leases(tag, multiple)
        super().ack(tag, multiple)
        backend = self.backend
        if not backend.more_follows:
            if not backend.leases.held or len(backend.leases.acks) >= self._ack_window:
                self.flush("basic.ack")
            elif len(backend.leases.acks) == 1:
                backend.renewer.flush_soon()
            backend.fetcher.on_settled()
        if lost is not None or backend.leases.lost_acks:
            self._raise_if_lost(lost)

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Nack deliveries immediately. Raises `LeaseLost` if a lease has expired."""
        if not requeue and not self.call_model(
            "basic.nack", self._dead_letters_routable, tag, multiple
        ):
            self.refresh_topology("basic.nack")
        lost = self._mark_expired_leases(tag, multiple)
        super().nack(tag, multiple, requeue)
        self.flush("basic.nack")
        self.backend.fetcher.on_settled()
        self._raise_if_lost(lost)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject a delivery immediately. Raises `LeaseLost` if its lease has expired."""
        if not requeue and not self.call_model(
            "basic.reject", self._dead_letters_routable, tag, False
        ):
            self.refresh_topology("basic.reject")
        lost = self._mark_expired_leases(tag, False)
        super().reject(tag, requeue)
        self.flush("basic.reject")
        self.backend.fetcher.on_settled()
        self._raise_if_lost(lost)

    def _dead_letters_routable(self, tag: int, multiple: bool) -> bool:
        """Return whether the cached topology is fresh enough and can route these dead letters."""
        unacked = self.inner._unacked
        is_stale = self._polls_topology and self.backend.topology.is_stale()
        with self.backend.lock:
            for each in [at for at in unacked if not tag or at <= tag] if multiple else [tag]:
                entry = unacked.get(each)
                if (
                    entry is not None
                    and (settings := entry.queue.settings).dead_letter_exchange is not None
                ):
                    key, message = settings.dead_letter_routing_key, entry.message
                    key = message.routing_key if key is None else key
                    letter = Message(settings.dead_letter_exchange, key, message.properties, b"")
                    if is_stale or not self.backend.topology.routes(letter):
                        return False
        return True

    def _mark_expired_leases(self, tag: int, multiple: bool) -> int | None:
        """Mark the selected deliveries whose lease has expired, and return the lowest such tag."""
        if multiple:
            tags = [each for each in self.inner._unacked if not tag or each <= tag]
            return min(
                [each for each in tags if self._mark_expired_leases(each, False)], default=None
            )
        entry = self.inner._unacked.get(tag)
        if isinstance(entry, BackendEntry) and (entry.lost or entry.deadline < time.monotonic()):
            entry.lost = True
            return tag
        return None

    def _raise_if_lost(self, lost: int | None) -> None:
        if lost is not None:
            raise exceptions.LeaseLost.expired(lost)
        if self.backend.leases.lost_acks:
            count = self.backend.leases.take_lost_acks()
            text = (
                f"{count} deliveries were acked after their leases had expired and will be "
                "redelivered"
            )
            raise exceptions.LeaseLost(text)

    def close(self) -> None:
        """Close the channel and requeue its unacked messages immediately."""
        consumed = bool(self.inner.consumers)
        super().close()
        if not self.backend.closed:
            if consumed:
                self.backend.fetcher.interrupt()
            self.flush("channel.close")
            self.call_model("channel.close", self._update_registration)
