"""The transport channel for backends.

It extends the `memory://` channel, running on a model whose queues are in the backend. It decides
when each AMQP method refreshes the topology and flushes the write batch.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias, TypeVar

from minibroker.errors import MiniBrokerError, NotFound
from minibroker.model.channel import SERVER_NAMED_PREFIX, Channel
from minibroker.model.events import Confirmed
from minibroker.model.message import Message
from minibroker.model.queues import Entry
from minibroker.wire.amqp import spec
from minibroker.wire.properties import Properties

from ... import exceptions
from ...exceptions import NotPublished
from ...local.model_channel import MemoryChannel
from ...local.model_connection import ModelConnection
from ...remote.driver import HidesQueues
from ...settings.sqs_arguments import DELAY_HEADER, pop_delay
from ...transport.base import Arguments, Fetched, Listener, TransportChannel, UnknownCount, name_of
from .connection import BackendConnection
from .deadlines import NO_RESPONSE, Deadline, NotStarted, TimedCalls, TimedReader
from .fetch_scheduler import MIN_POLL_INTERVAL
from .queue import BackendQueue
from .stored_queue import BackendEntry
from .unsupported import arguments_with, check_consumer, check_levels, check_queue, check_temporary
from .write_batch import Nacked, PendingPublish

T = TypeVar("T")
TOPOLOGY_METHODS = (
    spec.ExchangeDeclare, spec.ExchangeDelete, spec.ExchangeBind, spec.ExchangeUnbind,
    spec.QueueDeclare, spec.QueueDelete, spec.QueueBind, spec.QueueUnbind, spec.QueuePurge,
)  # fmt: skip
"""The methods that depend on topology that other clients may have changed."""
NOT_PUBLISHED = f"basic.publish: {NO_RESPONSE}, so the message was not published"
NOT_CONFIRMED = f"basic.publish: {NO_RESPONSE}; unconfirmed messages may still be stored"
PublishArguments: TypeAlias = tuple[str, str, bytes, Properties, bool]
"""The exchange, routing key, body, properties and `mandatory` flag of a publish."""
MAX_UNDECLARED_WARNINGS = 100


class LastTimedPublish(threading.local):
    """The sequence number and deadline of each thread's latest publish with a timeout."""

    publish: tuple[int, Deadline] | None = None


class BackendChannel(MemoryChannel):
    """A `TransportChannel` on a backend connection, with that connection's thread safety."""

    def __init__(
        self,
        connection: ModelConnection,
        inner: Channel,
        listener: Listener,
        timed_calls: TimedCalls,
        ack_window: int,
    ) -> None:
        super().__init__(connection, inner, listener)
        assert isinstance(inner.connection, BackendConnection)
        assert isinstance(connection.reader, TimedReader)
        self.backend, self._reader = inner.connection, connection.reader
        self._ack_window = ack_window
        features = self.backend.driver.features
        inner.max_message_size = features.max_message_size
        inner._update_fast_path()
        self._batch = features.batch
        self._polls_topology = features.refresh > 0
        self._timed_calls = timed_calls
        self._last_timed = LastTimedPublish()

    def continue_delivery_tags(self, lost: TransportChannel) -> None:
        """Continue the delivery tags of a lost channel, and requeue its connection's leases."""
        super().continue_delivery_tags(lost)
        if isinstance(lost, BackendChannel) and lost.backend.driver is not self.backend.driver:
            self.call_model("channel.open", self.backend.requeue_leases_of, lost.backend)

    def call(self, method: spec.MethodRecord) -> Any:
        """Execute an AMQP method. Raises `NotSupported` for features that the backend lacks."""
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

    def _with_queue(self, method: str, queue: str, operation: Callable[[], T]) -> T:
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
        for argument in arguments_with("ignored", method):
            self.backend.calls.warn_once(
                f"the queue argument {argument} has no effect on a backend"
            )
        with self.backend.lock:
            queue = self.backend.vhost.queues.get(answer.queue)
            if shared is not method and isinstance(queue, BackendQueue):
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

    def refresh_topology(self, method: str) -> None:
        """Load topology changes from the backend. `method` is the AMQP method named in errors."""
        if not self.inner.closed:
            self.call_model(method, self.backend.topology.refresh, True)

    def flush(self, method: str) -> None:
        """Send pending publishes, acks and requeues. Errors name the AMQP `method`."""
        if method != "basic.cancel":
            self.backend.writes.defer_requeues(False)
        self.call_model(method, self.backend.writes.flush)

    # -- Publishing

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish a message. In confirm mode it may be batched with the next publishes.

        `timeout` limits the wait for the backend, including the wait in the `confirmed` call that
        follows, unless that call has its own timeout. With a timeout of 0, this method still waits
        for the backend, unless an earlier call has timed out and is not finished yet.

        Raises:
            PublisherBlocked: The timeout expired and the message was not published. The exception
                is also a `TimeoutError`.
            TimeoutError: Without confirms, the timeout expired and the message may still be stored.
        """
        if timeout is not None and self._timed_calls.applies_to(timeout):
            message = exchange, routing_key, body, properties, mandatory
            return self._publish_until(Deadline(timeout), message)
        backend = self.backend
        try:
            with backend.vhost.lock:
                foreign = self._prepare_route(exchange, routing_key, body, properties, mandatory)
                first = len(backend.writes.puts)
                number = self._route((exchange, routing_key, body, properties, mandatory), foreign)
                more = backend.more_follows
                if (
                    number
                    and first < len(backend.writes.puts) < self._batch
                    and (backend.writes.published_recently if more is None else more)
                ):
                    if not first:
                        backend.renewer.flush_soon()
                else:  # under the lock, so that no other thread receives this publish's rejection
                    self.flush("basic.publish")
                return number
        except MiniBrokerError as error:  # in a forked child, acquiring the lock raises
            raise self.connection.handle_error(error, "basic.publish", self.inner) from error

    def _prepare_route(
        self, exchange: str, key: str, body: bytes, properties: Properties, mandatory: bool
    ) -> list[str] | None:
        """Refresh the topology if it is stale or has no route, and return any foreign queues."""
        if self.backend.lifetime.is_check_due():
            self.call_model("basic.publish", self.backend.lifetime.remove_abandoned_queues)
        if self._polls_topology:
            self.call_model("basic.publish", self.backend.topology.refresh)
        found = self.inner.exchanges.get(exchange)
        if found is not None and found.route_cache.get(key):
            return None
        message, kombu = Message(exchange, key, properties, body), self.backend.kombu
        names: list[str] | None = None
        if kombu.is_active and not self.inner.closed:
            names = self.call_model("basic.publish", kombu.prepare_publish, message, mandatory)
        elif not self.backend.topology.routes(message):
            self.refresh_topology("basic.publish")
            if not (mandatory or self.inner.closed):
                self._warn_if_undeclared(message)
        if key and not (exchange or names) and self._may_be_forbidden(key):
            # Instead of confirming the message as unroutable, let `put` nack it with the reason.
            return [key] if self.inner._confirm_mode and not mandatory else names
        return names

    def _may_be_forbidden(self, queue: str) -> bool:
        """Return whether the backend may have hidden a queue because access to it is denied."""
        backend, driver = self.backend, self.backend.driver
        if (
            self.inner.closed
            or queue in backend.vhost.queues
            or not isinstance(driver, HidesQueues)
        ):
            return False
        return bool(self.call_model("basic.publish", backend.calls.call, driver.may_hide_queues))

    def _warn_if_undeclared(self, message: Message) -> None:
        """Warn about a message for a missing queue, which Kombu would have stored by its name."""
        queue, properties = message.routing_key, message.properties
        # A reply queue normally ends with its caller.
        is_reply = queue.startswith(SERVER_NAMED_PREFIX) or (
            properties.correlation_id is not None and not properties.reply_to
        )
        if queue and not (message.exchange or is_reply or self.backend.topology.routes(message)):
            self.backend.calls.warn_once(
                f"dropped a message for queue {queue!r}, which is not declared. Declare it before "
                f"publishing, for example with declare=[Queue({queue!r})]",
                MAX_UNDECLARED_WARNINGS,
            )

    def _route(self, message: PublishArguments, foreign: list[str] | None) -> int:
        """Add a message to the pending puts and return its sequence number. Needs the lock."""
        backend = self.backend
        first = backend.writes.publish_start = len(backend.writes.puts)
        try:
            if (headers := message[3].headers) and DELAY_HEADER in headers:
                properties, backend.writes.delay = pop_delay(message[3])
                message = *message[:3], properties, message[4]
            if foreign is None:
                number = super().publish(*message)
            else:
                with backend.kombu.publishing(message[0], foreign):
                    number = super().publish(*message)
        except BaseException:  # the message goes to all of its queues or to none
            del backend.writes.puts[first:]
            raise
        finally:
            backend.writes.delay = 0
        end = len(backend.writes.puts)
        if end > first:
            publish = PendingPublish(self.inner, number, first, end, message[4])
            backend.writes.publishes.append(publish)
        return number

    def _publish_until(self, deadline: Deadline, message: PublishArguments) -> int:
        """Publish without calling the backend in this thread."""
        if self.inner._confirm_mode:
            try:
                number = self.call_model("basic.publish", self._add_to_batch, deadline, message)
            except TimeoutError:
                raise NotPublished(NOT_PUBLISHED) from None
            self._last_timed.publish = number, deadline
            return number
        try:
            return self._timed_calls.run(partial(self.publish, *message), deadline)
        except NotStarted:
            raise NotPublished(NOT_PUBLISHED) from None

    def _add_to_batch(self, deadline: Deadline, message: PublishArguments) -> int:
        """Route a message in confirm mode. The wait for its confirm, or the renewer, sends it.

        All backend calls come before the routing, so that a timeout cannot hide the sequence
        number of a message that was published.
        """
        backend = self.backend
        exchange, key, body, properties, _ = message
        with deadline.holding(backend.lock):
            needs_backend = (
                len(backend.writes.puts) >= self._batch
                or (self._polls_topology and backend.topology.is_stale())
                or backend.lifetime.is_check_due()
                or (backend.kombu.is_active and bool(exchange))
                or not backend.topology.routes(Message(exchange, key, properties, body))
            )
        foreign = None
        if needs_backend:
            foreign = self._timed_calls.run(partial(self._prepare_batch, message), deadline)
        with deadline.holding(backend.lock):
            first = len(backend.writes.puts)
            number = self._route(message, foreign)
            if backend.writes.puts and not first:
                backend.renewer.flush_soon()
        return number

    def _prepare_batch(self, message: PublishArguments) -> list[str] | None:
        if len(self.backend.writes.puts) >= self._batch:
            self.flush("basic.publish")
        return self._prepare_route(*message)

    def on_confirm(self, event: Confirmed) -> None:
        """Record a confirm, and the reason for a nack."""
        if isinstance(event, Nacked):
            self.publish_tracker.record_reason(event.tag, event.reason, event.is_permanent)
        super().on_confirm(event)

    def confirmed(self, number: int, timeout: float | None = None) -> bool:
        """Send the publish if it is still pending, then wait for its confirm."""
        timed = self._last_timed.publish
        if timed is not None and timed[0] == number:
            self._last_timed.publish = None
            if timeout is None and self.publish_tracker.is_pending(number):
                self._wait_until(timed[1], lambda: not self.publish_tracker.is_pending(number))
        return super().confirmed(number, timeout)

    def answer(self, number: int) -> bool | None:
        """Send the publish if it is pending, then return its confirm (`None` if unknown)."""
        if self.publish_tracker.is_pending(number) and not self._timed_calls.overdue:
            self.flush("basic.publish")
            self._reader.handle_events()
        return super().answer(number)

    def _wait_for(self, answered: Callable[[], bool], timeout: float | None) -> None:
        """Send pending publishes, then wait until `answered()` is true."""
        if timeout is not None and self._timed_calls.applies_to(timeout):
            self._wait_until(Deadline(timeout), answered)
        else:
            self.flush("basic.publish")
            super()._wait_for(answered, timeout)

    def _wait_until(self, deadline: Deadline, answered: Callable[[], bool]) -> None:
        """Wait for confirms without calling the backend in this thread."""
        while self._timed_calls.usable() and not self.inner.closed:
            with suppress(TimeoutError):
                self._timed_calls.run(partial(self.flush, "basic.publish"), deadline)
            with suppress(NotStarted):
                self._reader.handle_events_until(deadline)
            if answered():
                return
            if not deadline.remaining():
                raise TimeoutError(NOT_CONFIRMED)
            time.sleep(MIN_POLL_INTERVAL)  # another thread is dispatching the confirms
        self._wait_for(answered, None)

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
        """Return whether the cached topology can route the dead letters for these deliveries."""
        unacked = self.inner._unacked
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
                    if not self.backend.topology.routes(letter):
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
