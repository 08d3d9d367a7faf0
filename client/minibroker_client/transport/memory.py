"""The `memory://` transport, which connects to an in-process broker.

This module and `file`, which builds on it, are the client's link to `minibroker.Broker`.

`memory://name` shares one broker per name within the process. The first connection creates it, and
it is discarded when the last connection closes. A connection that was given a `Broker` uses that
broker and leaves it open. `ModelConnection.handle_error` converts all broker errors to client
exceptions, and closes the channel or connection as RabbitMQ would.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from time import sleep
from typing import Any, ParamSpec, TypeVar, cast

from minibroker import Broker
from minibroker.broker.delivery_reader import DeliveryReader
from minibroker.broker.local import LocalConnection
from minibroker.common.delivery_index import DeliveryIndex
from minibroker.common.real_time import monotonic
from minibroker.errors import (
    AMQPError,
    BrokerElsewhere,
    ChannelException,
    LogError,
    MiniBrokerError,
    PublisherBlocked,
    PublisherRefused,
)
from minibroker.model import method_table as methods
from minibroker.model.channel import Channel
from minibroker.model.connection import Event, WaitableConnection
from minibroker.model.events import Blocked, Cancelled, ChannelClosed, Confirmed, Unblocked
from minibroker.model.queues import Entry
from minibroker.wire.amqp.spec import ConfirmSelect, MethodRecord
from minibroker.wire.properties import Properties

from .. import exceptions
from ..lifecycle.publishes import PublishTracker
from .base import (
    MINIBROKER_CAPABILITIES,
    Address,
    Arguments,
    EmbeddedBroker,
    Fetched,
    Listener,
    Returned,
    TransportChannel,
    name_of,
)
from .property_records import local_record, make_record, to_field_table
from .released import ReleasedMethods
from .shared_brokers import NamedBrokers, Release

P = ParamSpec("P")
T = TypeVar("T")


brokers: NamedBrokers[Broker] = NamedBrokers()
"""The brokers for `memory://name` URLs, by name."""
STORAGE_RETRY_DELAY = 0.05
"""Seconds between the attempts of a call that waits for the data directory."""


class ModelConnection:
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
        if self.confirming:
            item = self.reader.take(timeout)
        else:
            try:
                item = self._popleft()
            except IndexError:  # the fast path above avoids the lock that waiting needs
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
            channel.close()
            self._on_channel_error(channel)
        else:
            self.close()
        return to_client_error(error, method)

    def heartbeat_check(self) -> None:
        """Do nothing: an in-process connection has no heartbeats."""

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

    def refill_send_budget(self, room: int) -> None:
        """Allow `room` more bytes of deliveries, after earlier deliveries were dispatched."""
        with self.inner.vhost.lock:
            self.inner._refill_send_budget(room)

    @property
    def blocked(self) -> str | None:
        """The reason why the broker is blocking publishers, or `None` if it is not."""
        model = self.inner.vhost.broker
        with model.lock:
            return model.flow_control.detail if model.flow_control.blocked else None


class MemoryChannel(ReleasedMethods):
    """A `TransportChannel` that wraps a channel of an in-process broker."""

    def __init__(self, connection: ModelConnection, inner: Channel, listener: Listener) -> None:
        self.connection = connection
        self.inner = inner
        self.listener = listener
        self._publish = inner.publish
        self._ack = inner.ack
        self.confirms = PublishTracker()
        self.tag_offset = 0
        """The highest delivery tag that belongs to a lost connection."""

    def call(self, method: MethodRecord) -> Any:
        """Execute an AMQP method on the model and return its reply; see `TransportChannel.call`."""
        if isinstance(method, ConfirmSelect):
            self.connection.confirming = True
        return self.call_model(name_of(method), methods.call, self.inner, method)

    def call_model(
        self, method: str, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call a model function and convert its errors. Not for the per-message fast path.

        `method` is the AMQP method named in errors.
        """
        try:
            return function(*args, **kwargs)
        except MiniBrokerError as error:
            raise self.connection.handle_error(error, method, self.inner) from error

    @property
    def channel_id(self) -> int:
        """The channel number, starting at 1."""
        return self.inner.number

    @property
    def closed(self) -> bool:
        """Whether the channel was closed, by the client or by an error."""
        return self.inner.closed

    @property
    def lost(self) -> bool:
        """Whether the channel was still open when its connection ended."""
        return self.connection.lost(self.inner)

    @property
    def unconfirmed(self) -> int:
        """The number of publishes whose confirm has not been read yet."""
        return len(self.confirms.outstanding)

    @property
    def highest_tag(self) -> int:
        """The highest delivery tag issued so far."""
        return self.inner._last_tag

    def continue_delivery_tags(self, lost: TransportChannel) -> None:
        """Make the broker's channel continue from the lost channel's highest delivery tag."""
        self.tag_offset = self.inner._last_tag = lost.highest_tag

    def properties(self, values: Mapping[str, Any]) -> Properties:
        """Build the broker's properties record.

        Raises `TypeError` or `ValueError` for a value that AMQP cannot encode. An in-memory broker
        accepts such a value instead, and warns on each publish.
        """
        try:
            return local_record(values)
        except (TypeError, ValueError):
            if not self.inner._is_in_memory:
                raise
        return make_record(values)

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish a message, and return its sequence number in confirm mode, otherwise 0."""
        inner = self.inner
        try:
            if not inner._confirm_mode:
                return self._publish(exchange, routing_key, body, properties, mandatory, timeout)
            if not inner.acquire(False):
                inner.vhost.broker.wait_for_lock(inner.lock)
            try:  # see `on_confirm`
                number = self._publish(exchange, routing_key, body, properties, mandatory, timeout)
                self.confirms.published(number)
                if not mandatory:  # otherwise a return must be dispatched before the confirm
                    self._take_immediate_confirm(number)
            finally:
                inner.release()
        except MiniBrokerError as error:
            raise self.connection.handle_error(error, "basic.publish", inner) from error
        return number

    def _take_immediate_confirm(self, number: int) -> None:
        """Take the last publish's confirm if the broker sent it immediately. Needs the lock."""
        delivery_queue = self.inner.connection.delivery_queue
        try:
            last = delivery_queue[-1] if delivery_queue else None
            if type(last) is not Confirmed or last.tag != number or last.channel is not self.inner:
                return
            delivery_queue.pop()
        except IndexError:  # a draining thread has taken it
            return
        self.confirms.record_confirm(number, False, last.ok)

    def on_confirm(self, event: Confirmed) -> None:
        """Record a confirm. Any thread may call this."""
        if event.multiple or event.tag > self.confirms.last:
            with self.inner.lock:  # a publisher holds it until it has recorded its number
                self.confirms.record_confirm(event.tag, event.multiple, event.ok)
        else:
            self.confirms.record_confirm(event.tag, False, event.ok)

    def confirmed(self, number: int, timeout: float | None = None) -> bool:
        """Wait for the confirm of a publish, and return `True` for an ack."""
        confirms = self.confirms
        if timeout is None and number in confirms.outstanding:
            self.connection.reader.commit_and_confirm()
        if number in confirms.outstanding:
            self._wait_for(lambda: number not in confirms.outstanding, timeout)
        return confirms.take(number)

    def _wait_for(self, answered: Callable[[], bool], timeout: float | None) -> None:
        """Wait until `answered()` is true. Raises if the channel closes first."""
        if not self.connection.reader.wait_for(answered, self.inner, timeout):
            self.call_model("basic.publish", self.inner._ensure_open)

    def answer(self, number: int) -> bool | None:
        """Return `True` for an acked publish, `False` for a nacked one, or `None` if unknown."""
        return None if self.confirms.is_pending(number) else self.confirms.take(number)

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Wait until at most `outstanding` publishes are unconfirmed."""
        confirms = self.confirms
        if len(confirms) > outstanding:
            self._wait_for(lambda: len(confirms) <= outstanding, timeout)

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> list[int]:
        """Wait until at most `outstanding` publishes are unconfirmed; return the nacked numbers."""
        self.wait_for_answers(outstanding, timeout)
        return self.confirms.take_nacked()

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
        """Start a consumer and return its tag."""
        return self.call_model(
            "basic.consume",
            self.inner.consume,
            queue,
            tag=tag,
            no_ack=no_ack,
            exclusive=exclusive,
            arguments=to_field_table(arguments) if arguments else None,
            callback=callback,
        )

    def cancel(self, tag: str) -> list[Entry]:
        """Cancel a consumer, and return the deliveries that its callback has not received."""
        return self.call_model("basic.cancel", self._cancel, tag)

    def _cancel(self, tag: str) -> list[Entry]:
        inner = self.inner
        with inner.lock:  # no delivery may arrive between the two steps
            if not inner.closed:
                inner.cancel(tag)
            return inner.connection._take_pending(inner, tag)

    def requeue_unseen(self, tags: Sequence[int]) -> None:
        """Requeue the given deliveries immediately, even in transaction mode."""
        base = self.tag_offset
        mine = [tag for tag in tags if tag > base]
        self.call_model("basic.nack", self.inner._requeue_unseen, mine)

    def get(self, queue: str, no_ack: bool = False) -> Fetched | None:
        """Fetch one message, or return `None` if the queue is empty."""
        try:
            got = self.inner.get(queue, no_ack)
        except MiniBrokerError as error:
            raise self.connection.handle_error(error, "basic.get", self.inner) from error
        # `GetOk` has the same fields, and this skips the named tuple's constructor.
        return None if got is None else tuple.__new__(Fetched, got)

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Acknowledge one or more deliveries."""
        try:
            self._ack(tag, multiple)
        except MiniBrokerError as error:
            self._check_lease(tag)
            raise self.connection.handle_error(error, "basic.ack", self.inner) from error

    def _check_lease(self, tag: int) -> None:
        if 0 < tag <= self.tag_offset:
            raise exceptions.LeaseLost.of(tag)

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Reject one or more deliveries."""
        self._check_lease(tag)
        self.call_model("basic.nack", self.inner.nack, tag, multiple, requeue)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject one delivery."""
        self._check_lease(tag)
        self.call_model("basic.reject", self.inner.reject, tag, requeue)

    def close(self) -> None:
        """Close the channel."""
        self.connection.remove_channel(self.inner)
        self.inner.close()


class PersistentChannel(MemoryChannel):
    """A channel of a broker with a data directory. Completed calls survive a process crash.

    The per-message methods avoid `super()`, which is slow.
    """

    def __init__(
        self,
        connection: ModelConnection,
        inner: Channel,
        listener: Listener,
        write_out: Callable[[], str | None],
    ) -> None:
        """Create the channel. `write_out` passes pending writes to the operating system."""
        super().__init__(connection, inner, listener)
        self._write_out = write_out
        self.waits_for_storage = True
        """Whether a call waits for a failed write. The asyncio client does the waiting itself."""
        self.write_failed = False
        """Whether the last publish or settlement has not been written yet."""

    def storage_retries(self, settles: bool, timeout: float | None = None) -> Iterator[float]:
        """Retry a failed write until it succeeds, and yield the seconds to sleep in between.

        Raises:
            PublisherBlocked: `timeout`, or by default the broker's `blocked_timeout`, has expired.
            PublisherRefused: Waiting cannot help. This is `LeaseLost` if the call `settles`.
        """
        flow_control = self.inner.flow_control
        timeout = flow_control.timeout if timeout is None else timeout
        end = inf if timeout is None else monotonic() + timeout
        while (failure := self._write_out()) is not None:
            text = f"{failure}. The operation may still take effect later"
            if self.inner.closed or (flow_control.blocked and not flow_control.should_wait):
                raise (exceptions.LeaseLost if settles else exceptions.PublisherRefused)(text)
            if monotonic() >= end:
                raise exceptions.PublisherBlocked(text)
            yield STORAGE_RETRY_DELAY
        self.write_failed = False

    def _on_write_failure(self, settles: bool, timeout: float | None = None) -> None:
        self.write_failed = True
        for delay in self.storage_retries(settles, timeout) if self.waits_for_storage else ():
            sleep(delay)

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish a message and write it out. In confirm mode, the confirm guarantees that."""
        number = MemoryChannel.publish(
            self, exchange, routing_key, body, properties, mandatory, timeout
        )
        if not number and self._write_out():
            self._on_write_failure(False, timeout)
        return number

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
        """Start a consumer. With `no_ack`, a message's removal is written before the callback."""
        write_out = self._write_out

        def write_out_first(entry: Entry) -> None:
            write_out()
            callback(entry)

        receive = write_out_first if no_ack else callback
        return super().consume(
            queue, receive, tag=tag, no_ack=no_ack, exclusive=exclusive, arguments=arguments
        )

    def get(self, queue: str, no_ack: bool = False) -> Fetched | None:
        """Fetch one message. With `no_ack`, write its removal to the operating system."""
        fetched = MemoryChannel.get(self, queue, no_ack)
        if no_ack:
            self._write_out()
        return fetched

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Acknowledge deliveries, and write the change to the operating system."""
        try:
            self._ack(tag, multiple)
        except MiniBrokerError as error:
            self._check_lease(tag)
            raise self.connection.handle_error(error, "basic.ack", self.inner) from error
        if self._write_out():
            self._on_write_failure(True)

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Reject deliveries, and write the change to the operating system."""
        super().nack(tag, multiple, requeue)
        if self._write_out():
            self._on_write_failure(True)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject one delivery, and write the change to the operating system."""
        super().reject(tag, requeue)
        if self._write_out():
            self._on_write_failure(True)


def to_client_error(error: MiniBrokerError, method: str) -> Exception:
    """Convert a broker error to the corresponding client exception."""
    if isinstance(error, PublisherRefused):
        return exceptions.PublisherRefused(str(error))
    if isinstance(error, PublisherBlocked):
        return exceptions.PublisherBlocked(str(error))
    if isinstance(error, BrokerElsewhere):  # not a broker reply, and too long for a reply text
        return exceptions.ConnectionException(str(error), method)
    assert isinstance(error, AMQPError), error
    return exceptions.error_for_code(error.reply_code, error.reply_text, method)


class LocalTransport:
    """A transport that connects to in-process brokers."""

    default_port: int | None = None
    capabilities = replace(MINIBROKER_CAPABILITIES, heartbeats=False, asynchronous=False)

    def __init__(self, acquire: Callable[[Address], tuple[EmbeddedBroker, Release | None]]) -> None:
        """Store `acquire`, which returns an address's broker and a function that releases it."""
        self._acquire = acquire

    def connect(self, address: Address) -> MemoryConnection:
        """Connect to the broker for an address.

        Raises:
            NotAllowed: The virtual host does not exist, or the user has no access to it.
            ConnectionForced: The broker is closed.
        """
        broker, release = self._acquire(address)
        try:
            inner = broker.connect(address.virtual_host, address.userid or "guest")
        except AMQPError as error:
            if release is not None:
                release()
            raise to_client_error(error, "connection.open") from error
        on_disk = getattr(broker, "directory", None) is not None
        write_out = getattr(broker, "write_out", None) if on_disk else None
        return MemoryConnection(cast("LocalConnection", inner), address, release, write_out)


def _acquire(address: Address) -> tuple[EmbeddedBroker, Release | None]:
    """Return the broker passed to the connection, or else the shared broker for the name."""
    if address.broker is not None:
        return address.broker, None
    return brokers.acquire(address.hostname or "", partial(new_broker, address))


def new_broker(address: Address) -> Broker:
    """Create the broker for an unused name. Warns if the parent of this fork used the name."""
    url = f"memory://{address.hostname or ''}"
    if brokers.inherited.pop(address.hostname or "", None) is not None:
        warnings.warn(
            f"{url} was in use in the parent of this forked process. Here it is a separate "
            "broker, which shares no messages with the parent's. To share a broker, call "
            "broker.listen() in one process and connect to it from all processes. Otherwise "
            "use a different name here",
            RuntimeWarning,
            stacklevel=2,
        )
    broker = Broker()
    broker._location = url
    return broker


transport = LocalTransport(_acquire)
