"""`memory://`: a broker in this process. With `file`, which builds on it, the only module of the
client that knows `minibroker`.

`memory://name` shares one broker per name within the process; it is made by the first connection
and gone when the last one is closed. A connection that was given a `Broker` uses that one and
leaves it open. Errors of the broker become errors of the client in one place,
`MemoryConnection.failed`, which closes the channel or the connection as RabbitMQ would.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, ParamSpec, TypeVar

from minibroker import Broker
from minibroker.broker.local import LocalConnection
from minibroker.broker.outbox_reader import OutboxReader
from minibroker.errors import (
    AMQPError,
    BrokerElsewhere,
    ChannelException,
    LogError,
    MiniBrokerError,
    PublisherBlocked,
    PublisherRefused,
)
from minibroker.events import Blocked, Cancelled, ChannelClosed, Confirmed, Unblocked
from minibroker.model import method_table as methods
from minibroker.model.channel import Channel
from minibroker.model.connection import Event
from minibroker.model.queues import Entry
from minibroker.wire.amqp.spec import ConfirmSelect, MethodRecord
from minibroker.wire.properties import Properties

from .. import exceptions
from .base import (
    OF_MINIBROKER,
    Address,
    Arguments,
    EmbeddedBroker,
    Fetched,
    Listener,
    Returned,
    TransportChannel,
    name_of,
)
from .confirms import Confirms
from .property_records import local_record, record_of, table_of
from .released import ReleasedMethods
from .shared_brokers import NamedBrokers, Release

P = ParamSpec("P")
T = TypeVar("T")


brokers: NamedBrokers[Broker] = NamedBrokers()
"""Those of `memory://name`."""


class MemoryConnection:
    """A `Connection` to a broker in this process.

    One thread at a time drains it; any number may publish, and wait for their confirms.
    """

    def __init__(
        self,
        inner: LocalConnection,
        address: Address,
        release: Release | None,
        write_out: Callable[[], None] | None = None,
    ) -> None:
        """`release` is called when this is closed: it gives the broker back. `write_out` gives the
        operating system what has happened, where the broker has a log.
        """
        self.inner = inner
        self._release = release
        self._write_out = write_out
        self._on_blocked = address.options.get("on_blocked")
        self._on_unblocked = address.options.get("on_unblocked")
        self._channels: dict[Channel, MemoryChannel] = {}
        self._popleft = inner.outbox.popleft
        self.reader = OutboxReader(inner, self._dispatch, partial(self.failed, method=""))
        self.confirming = False
        """Whether a channel was put in confirm mode."""

    @property
    def closed(self) -> bool:
        """Whether it was closed, from here, by an error or with its broker."""
        return self.inner.closed

    def channel(self, listener: Listener) -> MemoryChannel:
        """channel.open."""
        try:
            inner = self.inner.channel()
        except MiniBrokerError as error:
            raise self.failed(error, "channel.open") from error
        if self._write_out is None:
            channel = MemoryChannel(self, inner, listener)
        else:
            channel = LoggedChannel(self, inner, listener, self._write_out)
        self._channels[inner] = channel
        return channel

    def lost(self, inner: Channel) -> bool:
        """Whether a channel was open when the connection ended."""
        return self.inner.closed and inner in self._channels

    def forget(self, inner: Channel) -> None:
        """A channel is closed."""
        self._channels.pop(inner, None)

    def _ended(self, inner: Channel) -> None:
        """An error has closed a channel."""
        channel = self._channels.pop(inner, None)
        if channel is not None:
            channel.listener.ended()

    def drain(self, timeout: float | None = None) -> None:
        """Deal with the next delivery or event; see `Connection`."""
        item: Entry | Event | None
        if self.confirming:
            item = self.reader.take(timeout)
        else:
            try:
                item = self._popleft()
            except IndexError:  # asked first, because waiting takes a lock
                item = self.reader.take(timeout)
        if isinstance(item, Entry):
            item.consumer.callback(item)  # type: ignore[union-attr, misc]  # consume() gave one
        elif item is not None:
            self._dispatch(item)

    # -- for an event loop

    def watch(self, wake: Callable[[], None]) -> None:
        """Call `wake` whenever something may have come: by any thread, under the broker's lock.

        After that it is `dispatch_one` that deals with what came, and `drain` is not to be used.
        """
        self.inner.watch(wake)

    def when_unblocked(self, callback: Callable[[], None]) -> str | None:
        """Call back once when the broker takes messages again, under its lock; why it does not.

        None, and no call, when it does, or waiting for that is no use: `publish` says why.
        """
        model = self.inner.vhost.broker
        try:
            with model.guard:
                if not model.gate.holds:
                    return None
                model.gate.when_open(callback)
                return model.gate.detail
        except MiniBrokerError as error:
            raise self.failed(error, "basic.publish") from error

    def relieve(self, room: int) -> None:
        """What came was dealt with: take so many bytes of deliveries more."""
        with self.inner.vhost.guard:
            self.inner.relieve(room)

    @property
    def blocked(self) -> str | None:
        """Why the broker takes no messages at present."""
        model = self.inner.vhost.broker
        with model.guard:
            return model.gate.detail if model.gate.on else None

    def dispatch_one(self) -> bool:
        """Deal with one delivery or event; False when there is none."""
        if not self.inner.outbox:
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
            self._ended(event.channel)
            raise translated(event.error, "") from event.error
        elif (channel := self._channels.get(event.channel)) is None:
            return  # it was closed since
        elif isinstance(event, Confirmed):
            channel.answered(event)
        elif isinstance(event, Cancelled):
            if event.consumer_tag not in channel.inner.consumers:  # else another has the tag by now
                channel.listener.cancelled(event.consumer_tag)
        else:
            channel.listener.returned(Returned(event.message, event.reply_code, event.reply_text))

    def failed(
        self, error: MiniBrokerError, method: str, channel: Channel | None = None
    ) -> Exception:
        """The client's exception for an error of the broker, with the closing that it asks for."""
        if isinstance(error, PublisherBlocked):
            return translated(error, method)
        elsewhere = isinstance(error, BrokerElsewhere)
        if self.inner.closed or (channel is not None and channel.closed):
            what = "connection" if self.inner.closed else "channel"
            why = str(error) if elsewhere else f"the {what} is closed"
            return exceptions.RecoverableConnectionError(why, method)
        if elsewhere:  # it stays so, for every call
            return translated(error, method)
        if channel is not None and isinstance(error, ChannelException):
            channel.close()
            self._ended(channel)
        else:
            self.close()
        return translated(error, method)

    def heartbeat_check(self) -> None:
        """Nothing to check: there is no wire between them."""

    def close(self) -> None:
        """connection.close."""
        self.inner.close()
        release, self._release = self._release, None
        if release is not None:
            try:
                release()
            except LogError as error:
                raise exceptions.OperationalError(str(error)) from error


class MemoryChannel(ReleasedMethods):
    """A `TransportChannel` on a channel of a broker in this process."""

    def __init__(self, connection: MemoryConnection, inner: Channel, listener: Listener) -> None:
        self.connection = connection
        self.inner = inner
        self.listener = listener
        self._publish = inner.publish
        self._ack = inner.ack
        self.confirms = Confirms()
        self.base = 0
        """Delivery tags up to here are of a connection that was lost."""

    def call(self, method: MethodRecord) -> Any:
        """See `TransportChannel`: the model's own answer."""
        if isinstance(method, ConfirmSelect):
            self.connection.confirming = True
        return self.attempt(name_of(method), methods.call, self.inner, method)

    def attempt(
        self, method: str, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Do what is not done per message; `method` is its name in AMQP, for errors."""
        try:
            return function(*args, **kwargs)
        except MiniBrokerError as error:
            raise self.connection.failed(error, method, self.inner) from error

    @property
    def channel_id(self) -> int:
        """Its number on its connection, from 1."""
        return self.inner.number

    @property
    def closed(self) -> bool:
        """Whether it was closed, from here or by an error."""
        return self.inner.closed

    @property
    def lost(self) -> bool:
        """Whether it was open when its connection ended."""
        return self.connection.lost(self.inner)

    @property
    def unconfirmed(self) -> int:
        """How many publishes have no answer yet, as far as was looked."""
        return len(self.confirms)

    @property
    def highest_tag(self) -> int:
        """The highest delivery tag that it has handed out."""
        return self.inner.last_tag

    def go_on_from(self, lost: TransportChannel) -> None:
        """See `TransportChannel`: the broker's own channel counts on from there."""
        self.base = self.inner.last_tag = lost.highest_tag

    def properties(self, values: Mapping[str, Any]) -> Properties:
        """The broker's own record. `TypeError` or `ValueError` names what AMQP cannot carry, but
        for a broker in memory: that warns of it at each publish.
        """
        try:
            return local_record(values)
        except (TypeError, ValueError):
            if not self.inner.is_in_memory:
                raise
        return record_of(values)

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """basic.publish."""
        inner = self.inner
        try:
            if not inner.confirms:
                return self._publish(exchange, routing_key, body, properties, mandatory, timeout)
            if not inner.acquire(False):
                inner.vhost.broker.wait_for_guard(inner.guard)
            try:  # see `answered`
                number = self._publish(exchange, routing_key, body, properties, mandatory, timeout)
                self.confirms.published(number)
                if not mandatory:  # else its return has to be heard first
                    self._take_answer(number)
            finally:
                inner.release()
        except MiniBrokerError as error:
            raise self.connection.failed(error, "basic.publish", inner) from error
        return number

    def _take_answer(self, number: int) -> None:
        """Under the lock: take the confirm of the last publish, if that was given at once."""
        outbox = self.inner.connection.outbox
        try:
            last = outbox[-1] if outbox else None
            if type(last) is not Confirmed or last.tag != number or last.channel is not self.inner:
                return
            outbox.pop()
        except IndexError:  # a thread that drains has taken it
            return
        self.confirms.answered(number, False, last.ok)

    def answered(self, event: Confirmed) -> None:
        """A confirm was read, by any thread."""
        if event.multiple or event.tag > self.confirms.last:
            with self.inner.guard:  # which a publisher keeps until it has noted its number
                self.confirms.answered(event.tag, event.multiple, event.ok)
        else:
            self.confirms.answered(event.tag, False, event.ok)

    def confirmed(self, number: int, timeout: float | None = None) -> bool:
        """Wait for the confirm of a publish; see `TransportChannel`."""
        confirms = self.confirms
        if confirms.waits(number):
            self._wait_for(lambda: not confirms.waits(number), timeout)
        return confirms.take(number)

    def _wait_for(self, answered: Callable[[], bool], timeout: float | None) -> None:
        """Wait for answers, which do not come any more when the channel is closed."""
        if not self.connection.reader.wait_for(answered, self.inner, timeout):
            self.attempt("basic.publish", self.inner.ensure_open)

    def answer(self, number: int) -> bool | None:
        """Whether a publish was acked; see `TransportChannel`."""
        return None if self.confirms.waits(number) else self.confirms.take(number)

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Wait until no more publishes than that are unconfirmed; see `TransportChannel`."""
        confirms = self.confirms
        if len(confirms) > outstanding:
            self._wait_for(lambda: len(confirms) <= outstanding, timeout)

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> list[int]:
        """As `wait_for_answers`; the numbers that were refused."""
        self.wait_for_answers(outstanding, timeout)
        return self.confirms.take_refused()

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
        """basic.consume."""
        return self.attempt(
            "basic.consume",
            self.inner.consume,
            queue,
            tag=tag,
            no_ack=no_ack,
            exclusive=exclusive,
            arguments=table_of(arguments) if arguments else None,
            callback=callback,
        )

    def cancel(self, tag: str) -> list[Entry]:
        """basic.cancel."""
        return self.attempt("basic.cancel", self._cancel, tag)

    def _cancel(self, tag: str) -> list[Entry]:
        inner = self.inner
        with inner.guard:  # nothing comes between the two
            if not inner.closed:
                inner.cancel(tag)
            return inner.connection.take_back(inner, tag)

    def give_back(self, tags: Sequence[int]) -> None:
        """basic.nack of each, which no transaction holds up."""
        base = self.base
        mine = [tag for tag in tags if tag > base]
        self.attempt("basic.nack", self.inner.put_back, mine)

    def get(self, queue: str, no_ack: bool = False) -> Fetched | None:
        """basic.get."""
        try:
            got = self.inner.get(queue, no_ack)
        except MiniBrokerError as error:
            raise self.connection.failed(error, "basic.get", self.inner) from error
        return None if got is None else Fetched(got.entry, got.message_count)

    def ack(self, tag: int, multiple: bool = False) -> None:
        """basic.ack."""
        try:
            self._ack(tag, multiple)
        except MiniBrokerError as error:
            self._check_lease(tag)
            raise self.connection.failed(error, "basic.ack", self.inner) from error

    def _check_lease(self, tag: int) -> None:
        if 0 < tag <= self.base:
            raise exceptions.LeaseLost.of(tag)

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """basic.nack."""
        self._check_lease(tag)
        self.attempt("basic.nack", self.inner.nack, tag, multiple, requeue)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """basic.reject."""
        self._check_lease(tag)
        self.attempt("basic.reject", self.inner.reject, tag, requeue)

    def close(self) -> None:
        """channel.close."""
        self.connection.forget(self.inner)
        self.inner.close()


class LoggedChannel(MemoryChannel):
    """A channel of a broker with a log: what it returned for outlives the process."""

    def __init__(
        self,
        connection: MemoryConnection,
        inner: Channel,
        listener: Listener,
        write_out: Callable[[], None],
    ) -> None:
        """`write_out` gives the operating system what has happened."""
        super().__init__(connection, inner, listener)
        self._write_out = write_out

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """basic.publish; a confirm says more than that it is written."""
        number = super().publish(exchange, routing_key, body, properties, mandatory, timeout)
        if not number:
            self._write_out()
        return number

    def ack(self, tag: int, multiple: bool = False) -> None:
        """basic.ack."""
        super().ack(tag, multiple)
        self._write_out()

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """basic.nack."""
        super().nack(tag, multiple, requeue)
        self._write_out()

    def reject(self, tag: int, requeue: bool = True) -> None:
        """basic.reject."""
        super().reject(tag, requeue)
        self._write_out()


def translated(error: MiniBrokerError, method: str) -> Exception:
    """The client's exception for one of the broker."""
    if isinstance(error, PublisherRefused):
        return exceptions.PublisherRefused(str(error))
    if isinstance(error, PublisherBlocked):
        return exceptions.PublisherBlocked(str(error))
    if isinstance(error, BrokerElsewhere):  # no reply from a broker, and longer than one may be
        return exceptions.ConnectionException(str(error), method)
    assert isinstance(error, AMQPError), error
    return exceptions.error_for_code(error.reply_code, error.reply_text, method)


class LocalTransport:
    """Connects to brokers in this process."""

    default_port: int | None = None
    capabilities = replace(OF_MINIBROKER, heartbeats=False, asynchronous=False)

    def __init__(self, acquire: Callable[[Address], tuple[EmbeddedBroker, Release | None]]) -> None:
        """`acquire` gives the broker of an address, and what gives that back."""
        self._acquire = acquire

    def connect(self, address: Address) -> MemoryConnection:
        """Connect to the broker of the address.

        `NotAllowed` for a virtual host that is not there or not for this user; `ConnectionForced`
        when the broker is closed.
        """
        broker, release = self._acquire(address)
        try:
            inner: LocalConnection = broker.connect(address.virtual_host, address.userid or "guest")
        except AMQPError as error:
            if release is not None:
                release()
            raise translated(error, "connection.open") from error
        on_disk = getattr(broker, "directory", None) is not None
        write_out = getattr(broker, "write_out", None) if on_disk else None
        return MemoryConnection(inner, address, release, write_out)


def _acquire(address: Address) -> tuple[EmbeddedBroker, Release | None]:
    """The broker that the connection was given, or else the one of its name."""
    if address.broker is not None:
        return address.broker, None
    return brokers.acquire(address.hostname or "", partial(new_broker, address))


def new_broker(address: Address) -> Broker:
    """The broker of a name that nobody uses; a warning where a forked child may expect another."""
    url = f"memory://{address.hostname or ''}"
    if brokers.inherited.pop(address.hostname or "", None) is not None:
        warnings.warn(
            f"{url} was in use in the process that this one was forked from, and here it is "
            "another broker: nothing that is published to one of them comes to the other. Let one "
            "process serve a broker, by broker.listen(), for all to connect to; or use another "
            "name here",
            RuntimeWarning,
            stacklevel=2,
        )
    broker = Broker()
    broker.where = url
    return broker


transport = LocalTransport(_acquire)
