"""A connection as Kombu's code for py-amqp expects it, on a connection within the process.

Its deliveries and events are dealt with one by one, by whoever calls `drain_events`, and never
under the broker's lock.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..broker.broker import Broker
from ..broker.local import LocalConnection
from ..broker.outbox_reader import OutboxReader
from ..errors import AMQPError, ConnectionForced, MiniBrokerError
from ..events import Blocked, ChannelClosed, Unblocked
from ..model.channel import Channel as Inner
from ..model.connection import Event
from ..model.queues import Entry
from ..wire.amqp.spec import ChannelOpen
from .conversions import already_closed, as_amqp_error, exceptions
from .kombu_channel import Channel
from .shared_names import why_not_here


class Connection:
    """One connection. One thread at a time should drain it; any may publish and settle.

    `client` is the `kombu.Connection` that it is of, which Kombu wants to find here.
    """

    heartbeat = 0

    def __init__(self, client: Any, inner: LocalConnection, broker: Broker, name: str) -> None:
        options = client.transport_options or {}
        self.inner = inner
        self.broker = broker
        self.broker_name = name
        self.client = client
        self.confirm_publish: bool = bool(options.get("confirm_publish"))
        self.on_blocked: Callable[[str], object] | None = options.get("on_blocked")
        self.on_unblocked: Callable[[], object] | None = options.get("on_unblocked")
        self.channels: dict[int, Channel] = {}
        self.elsewhere: int | None = None
        """The process that has the broker, if this one was forked from it."""
        profile = broker.profile
        self.server_properties = {"product": profile.product, "version": profile.version}
        self.reader = OutboxReader(inner, self._deal_with, lambda _: self.why_closed())
        self._pipe: Pipe | None = None
        self._noticed = False
        inner.watch(self._woken)

    @property
    def connected(self) -> bool:
        """Whether it is open, as far as anybody was told.

        Kombu connects anew without a word where this is False, and so its consumers would never
        be started again if it were so before an error has said that they are gone.
        """
        return self.elsewhere is None and not (self.inner.closed and self._noticed)

    def replace(self, reason: ConnectionForced) -> None:
        """The broker leaves: who consumes is told by an error, all others only connect anew."""
        self._noticed = not any(channel.inner.consumers for channel in self.channels.values())
        self.inner.close(reason)

    def already_closed(self) -> Any:
        """What to raise for anything done after it was closed."""
        self._noticed = True
        return already_closed("connection")

    def why_closed(self) -> Any:
        """What to raise for a wait that the end of the connection has ended."""
        self._noticed = True
        return as_amqp_error(self.inner.ended_by())

    def fail(self) -> None:
        """Close it for an error that is being raised, which AMQP closes a connection for."""
        self._noticed = True
        self.inner.close()

    def channel(self, channel_id: int | None = None) -> Channel:
        """Open a channel."""
        self.ensure_here()
        try:
            inner = self.inner.channel(channel_id)
        except MiniBrokerError as error:
            if self.inner.closed:
                raise self.already_closed() from error
            self.fail()
            raise as_amqp_error(error, ChannelOpen) from error
        made = self.channels[inner.number] = Channel(self, inner)
        return made

    def ensure_here(self) -> None:
        """Raises amqp.exceptions.NotAllowed in a child of the process that has the broker."""
        if self.elsewhere is not None:
            raise exceptions.NotAllowed(why_not_here(self.elsewhere))

    # -- what comes

    def drain_events(self, timeout: float | None = None) -> None:
        """Deal with the next delivery or event; wait for it up to `timeout` seconds.

        None: for ever. Raises TimeoutError when nothing came, what the event is about when the
        broker has ended a channel, a consumer or the connection, and whatever a callback raises.
        """
        self.ensure_here()
        try:
            item = self.reader.take(timeout)
        finally:
            if self._pipe is not None:
                self._calm()
        self._deal_with(item)

    def take_end_of(self, channel: Inner) -> AMQPError | None:
        """Why the broker has closed a channel, unless that was taken out of the outbox before."""
        with self.inner.vhost.guard:
            for item in list(self.inner.outbox):
                if isinstance(item, ChannelClosed) and item.channel is channel:
                    with suppress(ValueError):  # a thread that drains has taken it
                        self.inner.outbox.remove(item)
                        return item.error
        return None

    def _deal_with(self, item: Entry | Event | None) -> None:
        if isinstance(item, Entry):
            item.consumer.callback(item)  # type: ignore[union-attr, misc]  # basic_consume gave one
        elif isinstance(item, Blocked):
            if self.on_blocked is not None:
                self.on_blocked(item.reason)
        elif isinstance(item, Unblocked):
            if self.on_unblocked is not None:
                self.on_unblocked()
        elif item is not None:
            channel = self.channels.get(item.channel.number)
            if channel is not None and channel.inner is item.channel:
                channel.handle(item)

    # -- an event loop

    def _woken(self) -> None:
        """Something was put into the outbox, or the connection was closed: under the lock."""
        if self._pipe is not None:
            self._pipe.write()

    def watch(self, loop: Any, callback: Callable[..., object], *args: Any) -> None:
        """Let a hub of Kombu call back whenever something may have come."""
        with self.inner.vhost.guard:
            if self._pipe is None:
                self._pipe = Pipe()
            pipe = self._pipe
            if self.inner.outbox or self.inner.closed:
                pipe.write()
        loop.add_reader(pipe.fileno(), callback, *args)

    def unwatch(self, loop: Any = None) -> None:
        """Stop that; without a hub the pipe is only closed."""
        with self.inner.vhost.guard:
            pipe, self._pipe = self._pipe, None
        if pipe is not None:
            if loop is not None:
                loop.remove_reader(pipe.fileno())
            pipe.close()

    def _calm(self) -> None:
        """Let the hub sleep if there is nothing more for it: it asks for one thing at a time."""
        with self.inner.vhost.guard:
            if self._pipe is not None and not self.inner.outbox and not self.inner.closed:
                self._pipe.clear()

    # -- the end

    def close(self) -> None:
        """Close it with its channels. Closing twice does nothing."""
        self._noticed = True
        self.collect()
        if self.elsewhere is None:
            self.inner.close()
            self.unwatch()

    def collect(self) -> None:
        """Forget the channels, and tell the broker nothing: what a forked child may do."""
        channels, self.channels = self.channels, {}
        for channel in channels.values():
            channel.collect()


class Pipe:
    """A pipe with at most one byte in it. Whoever uses it holds a lock."""

    def __init__(self) -> None:
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        self._ready = False

    def fileno(self) -> int:
        """What a loop waits for."""
        return self._reader

    def write(self) -> None:
        """Make it ready, if it is not."""
        if not self._ready:
            self._ready = True
            os.write(self._writer, b"\0")

    def clear(self) -> None:
        """Make it not ready."""
        if self._ready:
            self._ready = False
            os.read(self._reader, 1)

    def close(self) -> None:
        """Give the descriptors back."""
        os.close(self._reader)
        os.close(self._writer)
