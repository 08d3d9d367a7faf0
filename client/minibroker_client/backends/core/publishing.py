"""Publishing on a backend channel: routing into the write batch, timeouts and confirms."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from minibroker.common.signals import reraise_interrupt, suppress_errors
from minibroker.errors import MiniBrokerError
from minibroker.model.channel import Channel
from minibroker.model.events import Confirmed
from minibroker.model.message import Message
from minibroker.wire.properties import Properties

from ...exceptions import NotPublished
from ...local.model_channel import MemoryChannel
from ...local.model_connection import ModelConnection
from ...remote.driver import HidesQueues
from ...settings.sqs_arguments import DELAY_HEADER, pop_delay
from ...transport.base import Listener
from ...transport.publishes import is_explicit
from .connection import BackendConnection
from .deadlines import NO_RESPONSE, Deadline, NotStarted, TimedCalls, TimedReader
from .fetch_scheduler import MIN_POLL_INTERVAL
from .write_batch import Nacked, PendingPublish

NOT_PUBLISHED = f"basic.publish: {NO_RESPONSE}, so the message was not published"
NOT_CONFIRMED = f"basic.publish: {NO_RESPONSE}; unconfirmed messages may still be stored"
type PublishArguments = tuple[str, str, bytes, Properties, bool]
"""The exchange, routing key, body, properties and `mandatory` flag of a publish."""


class LastTimedPublish(threading.local):
    """The sequence number and deadline of each thread's latest publish with a timeout."""

    publish: tuple[int, Deadline] | None = None


class PublishingChannel(MemoryChannel):
    """The publishing half of `BackendChannel`."""

    def __init__(
        self,
        connection: ModelConnection,
        inner: Channel,
        listener: Listener,
        timed_calls: TimedCalls,
    ) -> None:
        super().__init__(connection, inner, listener)
        assert isinstance(inner.connection, BackendConnection)
        assert isinstance(connection.reader, TimedReader)
        self.backend, self._reader = inner.connection, connection.reader
        features = self.backend.driver.features
        inner.max_message_size = features.max_message_size
        inner._update_fast_path()
        self._batch = features.batch
        self._polls_topology = features.refresh > 0
        self._misses_deletions = not features.reports_deleted_queues
        self._checks_bindings = self.backend.topology.checks_bindings
        self._timed_calls = timed_calls
        self._last_timed = LastTimedPublish()

    @property
    def local_channel(self) -> None:
        """`None`, because the queues are in the backend."""

    def refresh_topology(self, method: str) -> None:
        """Load topology changes from the backend. `method` is the AMQP method named in errors."""
        if not self.inner.closed:
            self.call_model(method, self.backend.topology.refresh, True)

    def flush(self, method: str) -> None:
        """Send pending publishes, acks and requeues. Errors name the AMQP `method`."""
        if method != "basic.cancel":
            self.backend.writes.defer_requeues(False)
        self.call_model(method, self.backend.writes.flush)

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
            PublisherRefused: The backend's settings would lose the message.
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
        if self._must_check_settings():
            self.call_model("basic.publish", self.backend.publish_check.run)
        if self.backend.lifetime.is_check_due():
            self.call_model("basic.publish", self.backend.lifetime.remove_abandoned_queues)
        if (must_check := self._must_refresh(exchange, mandatory)) or self._polls_topology:
            self.call_model("basic.publish", self.backend.topology.refresh, must_check)
        found = self.inner.exchanges.get(exchange)
        if found is not None and found.route_cache.get(key):
            return None
        message, kombu = Message(exchange, key, properties, body), self.backend.kombu
        names: list[str] | None = None
        if kombu.is_active and not self.inner.closed:
            names = self.call_model("basic.publish", kombu.prepare_publish, message, mandatory)
        elif not self.backend.topology.routes(message):
            self.refresh_topology("basic.publish")
        if key and not (exchange or names) and self._may_be_forbidden(key):
            # Instead of confirming the message as unroutable, let `put` nack it with the reason.
            return [key] if self.inner._confirm_mode and not is_explicit(mandatory) else names
        return names

    def _must_check_settings(self) -> bool:
        """Return whether a check is due. A worker is exempt, because it publishes to consume."""
        backend = self.backend
        return backend.publish_check.is_due() and not (
            backend.writes.is_worker or self.inner.closed
        )

    def _must_refresh(self, exchange: str, mandatory: bool) -> bool:
        """Return whether a batch begins with a message that a stale topology could lose.

        Its queue may have been deleted, or its exchange may have a new binding.
        """
        if (mandatory and self._misses_deletions) or (exchange and self._checks_bindings):
            return not (self.backend.writes.puts or self.inner.closed)
        return False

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

    def _route(self, message: PublishArguments, foreign: list[str] | None) -> int:
        """Add a message to the pending puts and return its sequence number. Needs the lock."""
        writes = self.backend.writes
        if writes.is_routing:
            raise RuntimeError(
                "a signal handler cannot publish while it has interrupted a publish on the same "
                "connection. Set a flag in the handler, and publish afterwards"
            )
        try:
            writes.is_routing = True
            return self._add_puts(message, foreign)
        finally:
            writes.is_routing = False

    def _add_puts(self, message: PublishArguments, foreign: list[str] | None) -> int:
        backend = self.backend
        first = backend.writes.publish_start = len(backend.writes.puts)
        earlier, last_number = len(backend.writes.publishes), self.publish_tracker.last
        try:
            if (headers := message[3].headers) and DELAY_HEADER in headers:
                properties, backend.writes.delay = pop_delay(message[3])
                message = *message[:3], properties, message[4]
            if foreign is None:
                number = super().publish(*message)
            else:
                with backend.kombu.publishing(message[0], foreign):
                    number = super().publish(*message)
            if (end := len(backend.writes.puts)) > first:
                is_returnable = message[4] and not foreign  # otherwise a refusal keeps its reason
                publish = PendingPublish(self.inner, number, first, end, is_returnable)
                backend.writes.publishes.append(publish)
        except BaseException:  # the message goes to all of its queues or to none
            del backend.writes.puts[first:], backend.writes.publishes[earlier:]
            if self.publish_tracker.last != last_number:  # interrupted: no confirm will follow
                self.publish_tracker.record_confirm(self.publish_tracker.last, False, False)
            raise
        finally:
            backend.writes.delay = 0
        return number

    def _publish_until(self, deadline: Deadline, message: PublishArguments) -> int:
        """Publish without calling the backend in this thread."""
        if self.inner._confirm_mode:
            try:
                number = self.call_model("basic.publish", self._add_to_batch, deadline, message)
            except TimeoutError:
                reraise_interrupt()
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
        exchange, key, body, properties, mandatory = message
        with deadline.holding(backend.lock):
            needs_backend = (
                len(backend.writes.puts) >= self._batch
                or (self._polls_topology and backend.topology.is_stale())
                or self._must_refresh(exchange, mandatory)
                or self._must_check_settings()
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
            with suppress_errors(TimeoutError):
                self._timed_calls.run(partial(self.flush, "basic.publish"), deadline)
            with suppress(NotStarted):
                self._reader.handle_events_until(deadline)
            if answered():
                return
            if not deadline.remaining():
                raise TimeoutError(NOT_CONFIRMED)
            time.sleep(MIN_POLL_INTERVAL)  # another thread is dispatching the confirms
        self._wait_for(answered, None)
