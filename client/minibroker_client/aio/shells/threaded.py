"""The asyncio shell for a backend (Redis, SQS and so on), whose blocking driver runs on threads.

One thread makes the calls in order. A second thread leases messages while there are consumers.
Deliveries are dispatched in the event loop.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent import futures
from concurrent.futures import Executor, Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from minibroker.common.green import join_thread
from minibroker.common.threads import submit
from minibroker.wire.amqp import spec

from ...exceptions import ConnectionLost, MiniBrokerClientError, RecoverableConnectionError
from ...remote.driver import Features, SupportsCountLimit
from ...transport.base import Address, Arguments, Delivery, Fetched, Listener, PropertyValues
from ...transport.declaration_scope import async_declaring
from ...transport.steps import MaybeAwaitable
from .base import AsyncShell
from .call_queue import CALL, GET, SEND, CallQueue

if TYPE_CHECKING:
    from minibroker.jobs.requests import JobRequest
    from minibroker.model.contents import JobResult

    from ...backends.core.channel import BackendChannel
    from ...backends.core.transport_connection import BackendTransportConnection
    from ...backends.postgresql.transactions import Target
    from ...backends.transport import RemoteTransport

FETCH_TIMEOUT = 1.0
"""Seconds that a request for messages may wait. A longer wait can delay `close`, and a shorter one
means more requests, which some backends charge for.
"""


class ThreadedChannel:
    """A `ChannelIO` that makes a backend channel's calls on the shell's thread."""

    directory_id = ""
    socket_channel = None

    def __init__(self, shell: ThreadedShell, raw: BackendChannel) -> None:
        self._shell = shell
        self.raw = raw
        self.publish_tracker = raw.publish_tracker

    # -- Members that do not call the backend

    @property
    def channel_id(self) -> int:
        """The channel number."""
        return self.raw.channel_id

    @property
    def closed(self) -> bool:
        """Whether either side has closed the channel."""
        return self.raw.closed

    @property
    def lost(self) -> bool:
        """Whether the channel was still open when its connection ended."""
        return self.raw.lost

    @property
    def unconfirmed(self) -> int:
        """The number of publishes whose confirm has not been read."""
        return self.raw.unconfirmed

    @property
    def highest_tag(self) -> int:
        """The highest delivery tag so far."""
        return self.raw.highest_tag

    def properties(self, values: Mapping[str, Any]) -> PropertyValues:
        """Build a properties record for `publish`."""
        return self.raw.properties(values)

    # -- Calls that are awaited

    def continue_delivery_tags(self, lost: Self) -> Awaitable[None]:
        """Continue the delivery tags of a lost channel, and requeue its leased messages."""
        return self._shell.call(partial(self.raw.continue_delivery_tags, lost.raw))

    def call(self, method: spec.MethodRecord) -> Awaitable[Any]:
        """Execute an AMQP method and return the record of its reply."""
        if isinstance(method, spec.QueueBind | spec.ExchangeBind):
            return self._bind(method)
        return self._shell.call(partial(self.raw.call, method))

    async def _bind(self, method: spec.MethodRecord) -> Any:
        """Create a binding, and wait until it is effective without occupying the thread."""
        async with async_declaring():
            return await self._shell.call(partial(copy_context().run, self.raw.call, method))

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: PropertyValues,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> Awaitable[int]:
        """Publish a message, in one batch with the other publishes that wait for the thread.

        `timeout` is ignored. Cancel the result instead, which skips a publish that has not begun.
        """
        publish = partial(self.raw.publish, exchange, routing_key, body, properties, mandatory)
        return self._shell.send(publish)

    def consume(
        self,
        queue: str,
        callback: Callable[[Delivery], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
    ) -> Awaitable[str]:
        """Start a consumer and return its tag."""
        consume = partial(
            self.raw.consume, queue, callback,
            tag=tag, no_ack=no_ack, exclusive=exclusive, arguments=arguments,
        )  # fmt: skip
        return self._shell.call(consume)

    def requeue_unseen(self, tags: Sequence[int]) -> Awaitable[None]:
        """Requeue deliveries that the application has not seen."""
        return self._shell.call(partial(self.raw.requeue_unseen, tags))

    def get(self, queue: str, no_ack: bool = False) -> Awaitable[Fetched | None]:
        """Fetch a message, in one request with the other `get` calls that wait for the thread."""
        return self._shell.get(self.raw, queue, no_ack)

    # -- Calls that also work after the connection has ended. They need no thread then.

    def cancel(self, tag: str) -> MaybeAwaitable[Sequence[Delivery]]:
        """Cancel a consumer and return the deliveries that its callback has not received."""
        cancel = partial(self.raw.cancel, tag)
        return cancel() if self._shell.closed else self._shell.call(cancel)

    def close(self) -> MaybeAwaitable[None]:
        """Close the channel."""
        close = self.raw.close
        return close() if self._shell.closed else self._shell.call(close)

    # -- Calls that are not awaited. `ThreadedShell.dispatch` raises their errors.

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Acknowledge deliveries."""
        self._shell.send_nowait(partial(self.raw.ack, tag, multiple))

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Reject deliveries."""
        self._shell.send_nowait(partial(self.raw.nack, tag, multiple, requeue))

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject one delivery."""
        self._shell.send_nowait(partial(self.raw.reject, tag, requeue))


class ThreadedShell(AsyncShell[ThreadedChannel]):
    """A connection to a backend, in one event loop."""

    is_synchronous = False
    is_backend = True

    def __init__(
        self,
        inner: BackendTransportConnection,
        thread: Executor,
        on_event: Callable[[], None],
        on_lost: Callable[[], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._inner = inner
        self._on_event = on_event
        self._on_lost = on_lost
        self._ended = False
        self._closing = False
        self._thread = thread
        self._queue = CallQueue(inner.backend, thread.submit, self._on_calls_finished)
        self._failures: deque[Exception] = deque()
        """The errors of acks, nacks and rejects that `dispatch` has not raised yet."""
        self._fetch_thread: threading.Thread | None = None
        self._is_starting_consumers = False
        self._may_lease = threading.Event()
        self._may_lease.set()

    @classmethod
    async def connect(
        cls,
        transport: RemoteTransport,
        address: Address,
        on_event: Callable[[], None],
        on_lost: Callable[[], None],
    ) -> ThreadedShell:
        """Connect on a new thread. Raises the errors of the transport's `connect`."""
        try:
            thread: Executor = futures.ThreadPoolExecutor(1, "minibroker-calls")
            connecting = thread.submit(transport.connect, address)
        except RuntimeError:  # during the exit, Python neither imports nor runs a thread pool
            thread = Executor()  # it rejects all calls, so `CallQueue` makes them itself
            connecting = submit("minibroker-calls", partial(transport.connect, address))
        try:
            return cls(await asyncio.wrap_future(connecting), thread, on_event, on_lost)
        except BaseException:
            connecting.add_done_callback(_close_abandoned)
            thread.shutdown(wait=False)
            raise

    @property
    def closed(self) -> bool:
        """Whether either side has closed the connection."""
        return self._inner.closed

    @property
    def reason(self) -> Exception | None:
        """The backend's failure, if one has ended the connection."""
        if (failure := self._inner.backend.failure) is None:
            return None
        error = ConnectionLost(f"the connection was lost: {failure}")
        error.__cause__ = failure.__cause__
        return error

    @property
    def has_implicit_queues(self) -> bool:
        """Whether a Kombu program may consume from a queue of which the backend has no record."""
        return self._inner.backend.kombu.has_implicit_queues

    @property
    def stores_declarations(self) -> bool:
        """Whether the backend stores the declarations, which it does not with `create=False`."""
        return not self._inner.backend.topology.is_local

    @property
    def features(self) -> Features:
        """The backend's features and limits."""
        return self._inner.backend.driver.features

    @property
    def lease_seconds(self) -> float:
        """The duration of a lease that is not renewed."""
        return self._inner.backend.driver.lease_seconds

    @property
    def has_job_requests(self) -> bool:
        """Whether `run_job_request` is available."""
        return self._inner.has_job_requests

    async def channel(self, listener: Listener) -> ThreadedChannel:
        """Open a channel."""
        return ThreadedChannel(self, await self.call(partial(self._inner.channel, listener)))

    async def may_have_other_consumers(self, queue: str) -> bool:
        """Return whether another connection consumes from a queue, or that is unknown."""
        backend = self._inner.backend

        def check() -> bool:
            with backend.lock:
                return backend.lifetime.has_other_consumers(queue, default=True)

        return await self.call(check)

    def nack_forbidden_publishes(self) -> None:
        """Nack a publish that the credentials do not allow, instead of ending the connection."""
        self._inner.backend.writes.nacks_denied = True

    def admit_job_output(self) -> None:
        """Mark the connection as a worker's, whose publishes a full backend should accept."""
        self._inner.backend.writes.is_worker = True

    def limit_counts(self, limit: int) -> None:
        """Let the backend stop counting a queue's messages at `limit`, if that saves time."""
        if isinstance(driver := self._inner.backend.driver, SupportsCountLimit):
            driver.limit_counts(limit)

    def mark_optional(self, queue: str) -> None:
        """Let a full backend fail a queue's declaration with `QueueDoesNotFit`, not disconnect."""
        self._inner.mark_optional(queue)

    def is_missing(self, queue: str) -> bool:
        """Return whether a consumed queue is known to be missing in the backend."""
        return self._inner.is_missing(queue)

    async def is_provisioned(self, queue: str) -> bool:
        """Return whether a queue exists in a backend that stores no declarations."""
        return await self.call(partial(self._inner.is_provisioned, queue))

    async def mark_draining(self, queue: str) -> None:
        """Record that only earlier releases publish to a delay queue, if that queue exists."""
        await self.call(partial(self._inner.mark_draining, queue))

    async def run_job_request(self, request: JobRequest) -> JobResult:
        """List or change jobs."""
        return await self.call(partial(self._inner.run_job_request, request))

    async def transaction_target(self, queue: str) -> Target:
        """Describe a PostgreSQL queue for `transaction=`. Raises `NotFound` if it is missing."""
        from ...backends.postgresql.transactions import find_target  # noqa: PLC0415 -- optional

        return await self.call(partial(find_target, self._inner, queue))

    # -- Calls

    async def call[T](self, function: Callable[[], T]) -> T:
        """Run a function on the thread, after all earlier calls, and return its result."""
        self._ensure_open()
        result = await self._queue.request(CALL, function)
        self._start_fetching()
        return result

    async def get(self, raw: BackendChannel, queue: str, no_ack: bool) -> Fetched | None:
        """Fetch a message on the thread, after all earlier calls."""
        self._ensure_open()
        return await self._queue.request(GET, partial(raw.get, queue, no_ack), queue)

    def send(self, publish: Callable[[], int]) -> asyncio.Future[int]:
        """Queue a publish at once, so that a caller can queue several before it awaits any."""
        self._ensure_open()
        return self._queue.request(SEND, publish)

    def send_nowait(self, function: Callable[[], None]) -> None:
        """Run an ack, nack or reject on the thread. If it fails, `dispatch` raises the error."""
        self._ensure_open()
        self._queue.send_nowait(function)

    def _ensure_open(self) -> None:
        if self._ended:
            raise RecoverableConnectionError("the connection is closed")

    def _on_calls_finished(self, errors: list[Exception]) -> None:
        if not self._inner.closed:
            self._failures += errors
        self._poll()

    # -- Events

    async def start_consumers(self, start: Awaitable[object], is_recovery: bool = True) -> None:
        """Await a step that starts consumers, and make their first fetch, which may raise."""
        self._is_starting_consumers = True
        try:
            await start
            if self._fetch_thread is None and self._inner.has_consumers:
                await self.call(partial(self._inner.check_consumers, is_recovery))
        finally:
            self._is_starting_consumers = False
            self._start_fetching()

    def _start_fetching(self) -> None:
        if not (self._fetch_thread or self._is_starting_consumers) and self._inner.has_consumers:
            self._fetch_thread = threading.Thread(
                target=self._fetch_until_closed, name="minibroker-leasing", daemon=True
            )
            self._fetch_thread.start()

    def _fetch_until_closed(self) -> None:
        self._inner.backend.fetcher.has_fetch_thread = True
        wait = min(FETCH_TIMEOUT, self.features.longest_wait / 2)
        while not self._closing and not self._inner.closed:
            self._may_lease.wait()
            with suppress(MiniBrokerClientError):  # the error has closed the connection
                self._inner.fetch(wait)
            self._poll_soon()
        if not self._closing:  # the lease renewer may have detected the loss after the last poll
            self._poll_soon()

    def _poll_soon(self) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._poll)

    def _poll(self) -> None:
        """Dispatch any queued events, or report that the connection has ended."""
        if self._inner.closed:
            self._end()
        else:
            self._on_event()

    def dispatch(self) -> bool:
        """Dispatch one delivery or event, or raise the error of an ack, nack or reject."""
        if self._failures:
            raise self._failures.popleft()
        return self._inner.dispatch_one()

    def hold(self, held: bool) -> None:
        """Stop or resume leasing messages."""
        if held:
            self._may_lease.clear()
        else:
            self._may_lease.set()

    # -- Publishing

    async def confirmed(self, channel: ThreadedChannel, number: int) -> bool:
        """Send the batch that holds a publish, and return its confirm."""
        confirms = channel.raw.publish_tracker
        if confirms.is_pending(number):
            self._poll()  # the confirm may already be queued
        if confirms.is_pending(number):
            await self.call(partial(channel.raw.flush, "basic.publish"))
            self._poll()
        if confirms.is_pending(number):
            raise RecoverableConnectionError("the connection is closed", "basic.publish")
        return confirms.take(number)

    # -- Closing

    async def close(self) -> None:
        """Close the connection, after all queued calls."""
        self._closing = True
        self._may_lease.set()
        try:
            if not self._ended:
                await self._queue.request(CALL, self._close)
        finally:
            self._end()

    def _close(self) -> None:
        """Stop fetching and close. This is one call, because the awaiting task may be cancelled."""
        if self._fetch_thread is not None:
            with suppress(MiniBrokerClientError):  # the error has closed the connection
                self._inner.backend.fetcher.interrupt()
            while self._fetch_thread.is_alive():  # it may have read `_closing` just too early
                self._inner.backend.fetcher.notify_credit()
                join_thread(self._fetch_thread, 0.05)
        if not self._inner.closed:
            self._inner.close()

    def _end(self) -> None:
        if self._ended:
            return
        self._ended = True
        self._may_lease.set()
        self._thread.shutdown(wait=False)
        self._on_lost()


def _close_abandoned(connecting: Future[BackendTransportConnection]) -> None:
    """Close a connection that was established after its caller stopped waiting."""
    if not connecting.cancelled() and connecting.exception() is None:
        connecting.result().close()
