"""An in-process connection wrapped in py-amqp's API, which Kombu expects.

Deliveries and events are handled one at a time by the thread that calls `drain_events`, and never
under the broker's lock.
"""

from __future__ import annotations

import socket
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..broker.broker import Broker
from ..common.interrupts import uninterruptible
from ..core.delivery_reader import DeliveryReader
from ..core.local import LocalConnection
from ..errors import AMQPError, ConnectionForced, MiniBrokerError
from ..model.channel import Channel as Inner
from ..model.connection import Event
from ..model.events import Blocked, ChannelClosed, Unblocked
from ..model.queues import Entry
from ..wire.amqp.spec import ChannelOpen
from .children import guards
from .conversions import already_closed, as_amqp_error, exceptions
from .kombu_channel import Channel
from .shared_names import fork_error_text


class Connection:
    """A py-amqp-compatible connection.

    Only one thread at a time should drain events; any thread may publish and settle deliveries.
    `client` is the owning `kombu.Connection`, an attribute that Kombu requires.
    """

    heartbeat = 0

    def __init__(self, client: Any, inner: LocalConnection, broker: Broker, name: str) -> None:
        options = client.transport_options or {}
        self.inner = inner
        self.broker = broker
        self.broker_name = name
        self.guard = guards.get(name)
        self.client = client
        self.confirm_publish: bool = bool(options.get("confirm_publish"))
        self.on_blocked: Callable[[str], object] | None = options.get("on_blocked")
        self.on_unblocked: Callable[[], object] | None = options.get("on_unblocked")
        self.channels: dict[int, Channel] = {}
        self.owner_pid: int | None = None
        """The id of the process that owns the broker, if this process was forked from it."""
        profile = broker.profile
        self.server_properties = {"product": profile.product, "version": profile.version}
        self.reader = DeliveryReader(inner, self._dispatch, lambda _: self.close_error())
        self._pipe: WakeupPipe | None = None
        self._close_reported = False
        inner._add_wake_callback(self._wake_hub)

    @property
    def connected(self) -> bool:
        """Whether the connection is open, or its closing has not been reported yet.

        Kombu reconnects silently when this is false. If it became false before an error was raised,
        the application would never restart its consumers.
        """
        return self.owner_pid is None and not (self.inner.closed and self._close_reported)

    def disconnect(self, reason: ConnectionForced) -> None:
        """Close the connection because its broker is being replaced.

        A connection with consumers raises an error; any other one reconnects silently.
        """
        self._close_reported = not any(
            channel.inner.consumers for channel in self.channels.values()
        )
        self.inner.close(reason)

    def already_closed(self) -> Any:
        """Return the error to raise for an operation on the closed connection."""
        self._close_reported = True
        return already_closed("connection")

    def close_error(self) -> Any:
        """Return the error to raise for a wait that was interrupted by the connection closing."""
        self._close_reported = True
        return as_amqp_error(self.inner._close_reason())

    def fail(self) -> None:
        """Close the connection for a connection-level error that the caller is about to raise."""
        self._close_reported = True
        self.inner.close()

    @uninterruptible
    def channel(self, channel_id: int | None = None) -> Channel:
        """Open a channel."""
        self.check_process()
        try:
            inner = self.inner.channel(channel_id)
        except MiniBrokerError as error:
            if self.inner.closed:
                raise self.already_closed() from error
            self.fail()
            raise as_amqp_error(error, ChannelOpen) from error
        channel = self.channels[inner.number] = Channel(self, inner)
        return channel

    def check_process(self) -> None:
        """Raise `amqp.exceptions.NotAllowed` if this process was forked from the broker's."""
        if self.owner_pid is not None:
            raise exceptions.NotAllowed(fork_error_text(self.owner_pid))

    # -- Events

    def drain_events(self, timeout: float | None = None) -> None:
        """Handle the next delivery or event. Exceptions from callbacks propagate.

        Args:
            timeout: Maximum time to wait, in seconds. `None` waits indefinitely.

        Raises:
            TimeoutError: Nothing arrived in time.
            amqp.exceptions.AMQPError: The broker closed a channel or the connection, or cancelled a
                consumer.
        """
        self.check_process()
        try:
            item = self.reader.take(timeout)
        finally:
            if self._pipe is not None:
                self._clear_wakeup()
        self._dispatch(item)

    def pop_channel_error(self, channel: Inner) -> AMQPError | None:
        """Remove and return the error that closed a channel, if its event is still queued."""
        with self.inner.vhost.lock:
            if self.inner._delivery_index.holds(None):  # replace the placeholders by their items
                self.inner.delivery_queue.extend(self.inner._take_all())
            for item in list(self.inner.delivery_queue):
                if isinstance(item, ChannelClosed) and item.channel is channel:
                    with suppress(ValueError):  # a draining thread took it first
                        self.inner.delivery_queue.remove(item)
                        return item.error
        return None

    def _dispatch(self, item: Entry | Event | None) -> None:
        if isinstance(item, Entry):
            item.consumer.callback(item)  # type: ignore[union-attr, misc]  # set by basic_consume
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

    # -- Event loop integration

    def _wake_hub(self) -> None:
        """Wake the hub for a new delivery or event, or a close. Runs under the broker's lock."""
        if self._pipe is not None:
            self._pipe.write()

    def watch(self, loop: Any, callback: Callable[..., object], *args: Any) -> None:
        """Register with a Kombu hub, which then calls `callback` whenever events may be pending."""
        with self.inner.vhost.lock:
            if self._pipe is None:
                self._pipe = WakeupPipe()
            pipe = self._pipe
            if self.inner.delivery_queue or self.inner.closed:
                pipe.write()
        loop.add_reader(pipe.fileno(), callback, *args)

    def unwatch(self, loop: Any = None) -> None:
        """Unregister from a Kombu hub, if one is given, and close the wakeup pipe."""
        with self.inner.vhost.lock:
            pipe, self._pipe = self._pipe, None
        if pipe is not None:
            if loop is not None:
                loop.remove_reader(pipe.fileno())
            pipe.close()

    def _clear_wakeup(self) -> None:
        """Clear the wakeup pipe once nothing is pending; the hub handles one event per wakeup."""
        with self.inner.vhost.lock:
            if self._pipe is not None and not self.inner.delivery_queue and not self.inner.closed:
                self._pipe.clear()

    # -- Closing

    @uninterruptible
    def close(self) -> None:
        """Close the connection and its channels. Idempotent."""
        self._close_reported = True
        self.collect()
        if self.owner_pid is None:
            self.inner.close()
            self.unwatch()

    def collect(self) -> None:
        """Release the channels without notifying the broker, which is safe in a forked child."""
        channels, self.channels = self.channels, {}
        for channel in channels.values():
            channel.collect()


class WakeupPipe:
    """A pipe that wakes an event loop and holds at most one byte. Callers must hold a lock.

    It is a socket pair, because `select` on Windows accepts only sockets.
    """

    def __init__(self) -> None:
        self._reader, self._writer = pair = socket.socketpair()
        self._reader.setblocking(False)
        with suppress(OSError):  # only Windows, where the pair uses TCP, has the option
            self._writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._ready = False
        for each in pair:  # Kombu's `collect` discards a connection without closing it
            weakref.finalize(self, each.close).atexit = False

    def fileno(self) -> int:
        """Return the file descriptor for the event loop to watch."""
        return self._reader.fileno()

    def write(self) -> None:
        """Make the pipe readable, unless it already is."""
        if not self._ready:
            self._ready = True
            self._writer.send(b"\0")

    def clear(self) -> None:
        """Drain the pipe so that it is no longer readable."""
        if self._ready:
            with suppress(BlockingIOError):  # over TCP, the byte may still be in transit
                self._reader.recv(1)
                self._ready = False

    def close(self) -> None:
        """Close both file descriptors."""
        self._reader.close()
        self._writer.close()
