"""Transport connections to a broker model in this process.

`ModelConnection.handle_error` converts all broker errors to client exceptions, and closes the
channel or connection as RabbitMQ would.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, cast

from minibroker.common.delivery_index import DeliveryIndex
from minibroker.common.interrupts import uninterruptible
from minibroker.core.delivery_reader import DeliveryReader
from minibroker.core.local import LocalConnection
from minibroker.errors import (
    AMQPError,
    BrokerElsewhere,
    ChannelException,
    LogError,
    MiniBrokerError,
    PublisherBlocked,
)
from minibroker.model.channel import Channel
from minibroker.model.connection import Event, WaitableConnection
from minibroker.model.events import Blocked, Cancelled, ChannelClosed, Confirmed, Unblocked
from minibroker.model.queues import Entry

from .. import exceptions
from ..transport.base import (
    Address,
    ConnectionExtras,
    Listener,
    Returned,
)
from .model_channel import MemoryChannel, PersistentChannel, to_client_error
from .shared_brokers import Release

if TYPE_CHECKING:
    from minibroker.broker.broker import Broker
    from minibroker.jobs.requests import JobRequest
    from minibroker.model.contents import JobResult


class ModelConnection(ConnectionExtras):
    """A transport `Connection` to a broker model in this process: a broker's, or a backend's.

    Only one thread at a time may drain it. Any number of threads may publish and wait for confirms.
    """

    def __init__(
        self,
        inner: WaitableConnection,
        address: Address,
        release: Release | None,
        write_out: Callable[[], str | None] | None = None,
    ) -> None:
        """Wrap a broker connection.

        `release` is called on close to release a shared broker. For a broker with a data directory,
        `write_out` passes its pending writes to the operating system.
        """
        self.inner = inner
        inner._marks_jobs = True
        inner._probes_queues = bool(address.options.get("runs_jobs"))
        self._release = release
        self._write_out = write_out
        self._on_blocked = address.options.get("on_blocked")
        self._on_unblocked = address.options.get("on_unblocked")
        self._channels: dict[Channel, MemoryChannel] = {}
        self._popleft = inner.delivery_queue.popleft
        self.reader = DeliveryReader(inner, self._dispatch, partial(self.handle_error, method=""))
        self.confirming = False
        """Whether any channel has been put in confirm mode."""

    @property
    def closed(self) -> bool:
        """Whether the connection was closed, by the client, by an error or with its broker."""
        return self.inner.closed

    def channel(self, listener: Listener) -> MemoryChannel:
        """Open a channel."""
        try:
            inner = self.inner.channel()
        except MiniBrokerError as error:
            raise self.handle_error(error, "channel.open") from error
        if self._write_out is None:
            channel = MemoryChannel(self, inner, listener)
        else:
            channel = PersistentChannel(self, inner, listener, self._write_out)
        self._channels[inner] = channel
        return channel

    def lost(self, inner: Channel) -> bool:
        """Return whether a channel was still open when the connection ended."""
        return self.inner.closed and inner in self._channels

    def remove_channel(self, inner: Channel) -> None:
        """Stop tracking a closed channel."""
        self._channels.pop(inner, None)

    def _on_channel_error(self, inner: Channel) -> None:
        """Stop tracking a channel that an error has closed, and notify its listener."""
        channel = self._channels.pop(inner, None)
        if channel is not None:
            channel.listener.ended()

    def drain(self, timeout: float | None = None) -> None:
        """Wait for the next delivery or event and dispatch it; see `Connection.drain`."""
        item: Entry | Event | None
        try:
            item = None if self.confirming else self._popleft()  # without the lock of `take`
        except IndexError:
            item = None
        if item is None:
            item = self.reader.take(timeout)
        if isinstance(item, Entry):
            item.consumer.callback(item)  # type: ignore[union-attr, misc]  # consume() gave one
        elif item is not None:
            self._dispatch_other(item)

    def _dispatch_other(self, item: Event | DeliveryIndex[Entry | Event]) -> None:
        """Dispatch an event, or the item that a placeholder stands for."""
        found = item.pop() if isinstance(item, DeliveryIndex) else item
        if isinstance(found, Entry):
            found.consumer.callback(found)  # type: ignore[union-attr, misc]  # consume() gave one
        elif found is not None:
            self._dispatch(found)

    def dispatch_one(self) -> bool:
        """Dispatch one delivery or event. Returns `False` if none is queued."""
        if not self.inner.delivery_queue:
            return False
        self.drain()
        return True

    def _dispatch(self, event: Event) -> None:
        if isinstance(event, Blocked):
            if self._on_blocked is not None:
                self._on_blocked(event.reason)
        elif isinstance(event, Unblocked):
            if self._on_unblocked is not None:
                self._on_unblocked()
        elif isinstance(event, ChannelClosed):
            self._on_channel_error(event.channel)
            raise to_client_error(event.error, "") from event.error
        elif (channel := self._channels.get(event.channel)) is None:
            return  # the channel has been closed since
        elif isinstance(event, Confirmed):
            channel.on_confirm(event)
        elif isinstance(event, Cancelled):
            if event.consumer_tag not in channel.inner.consumers:  # else the tag was reused
                channel.listener.cancelled(event.consumer_tag)
        else:
            channel.listener.returned(Returned(event.message, event.reply_code, event.reply_text))

    @uninterruptible
    def handle_error(
        self, error: MiniBrokerError, method: str, channel: Channel | None = None
    ) -> Exception:
        """Convert a broker error to a client exception, closing the channel or connection."""
        if isinstance(error, PublisherBlocked):
            return to_client_error(error, method)
        elsewhere = isinstance(error, BrokerElsewhere)
        if self.inner.closed or (channel is not None and channel.closed):
            subject = "connection" if self.inner.closed else "channel"
            reason = str(error) if elsewhere else f"the {subject} is closed"
            return exceptions.RecoverableConnectionError(reason, method)
        if elsewhere:  # permanent: every later call fails in the same way
            return to_client_error(error, method)
        if channel is not None and isinstance(error, ChannelException):
            self.inner._record_error("channel", error)
            channel.close()
            self._on_channel_error(channel)
        else:
            if isinstance(error, AMQPError):
                self.inner._record_error("connection", error)
            self.close()
        return to_client_error(error, method)

    def heartbeat_check(self) -> None:
        """Do nothing: an in-process connection has no heartbeats."""

    @uninterruptible
    def close(self) -> None:
        """Close the connection and release its broker."""
        self.inner.close()
        release, self._release = self._release, None
        if release is not None:
            try:
                release()
            except LogError as error:
                raise exceptions.OperationalError(str(error)) from error


class MemoryConnection(ModelConnection):
    """A transport `Connection` to an in-process broker, which can also wake an event loop."""

    has_local_broker = True
    inner: LocalConnection

    def add_wake_callback(self, wake: Callable[[], None]) -> None:
        """Register `wake` to be called when an event may have arrived.

        Any thread may call it, under the broker's lock. From then on, use `dispatch_one` instead of
        `drain`.
        """
        self.inner._add_wake_callback(wake)

    def when_unblocked(self, callback: Callable[[], None]) -> str | None:
        """Register a callback for the end of flow control, and return the reason for blocking.

        The callback runs once, under the broker's lock. If the broker is not blocked, or waiting
        cannot help (`publish` then raises the reason), this returns `None` and registers nothing.
        """
        model = self.inner.vhost.broker
        try:
            with model.lock:
                if not model.flow_control.should_wait:
                    return None
                model.flow_control.call_when_unblocked(callback)
                return model.flow_control.detail
        except MiniBrokerError as error:
            raise self.handle_error(error, "basic.publish") from error

    def run_job_request(self, request: JobRequest, may_block: bool) -> JobResult | None:
        """List or change jobs, in any thread, or return `None` if that must not block but would."""
        from minibroker.model.jobs import check_access  # noqa: PLC0415 -- slow to import

        check_access(self.inner, request)
        contents = cast("Broker", self.inner._broker_ref).contents
        run = contents._run_job_request if may_block else contents._try_job_request
        return run(request, self.inner.vhost.name)

    def mark_bridge_source(self) -> None:
        """Let `drop_oldest` drop the deliveries that this connection has not acked."""
        self.inner._is_bridge_source = True

    def refill_send_budget(self, room: int) -> None:
        """Allow `room` more bytes of deliveries, after earlier deliveries were dispatched."""
        with self.inner.vhost.lock:
            self.inner._refill_send_budget(room)

    @property
    def blocked(self) -> str | None:
        """The reason why the broker is blocking publishers, or `None` if it is not."""
        model = self.inner.vhost.broker
        if not model.flow_control.blocked:  # a stalled write may hold the lock
            return None
        with model.lock:
            return model.flow_control.detail or None
