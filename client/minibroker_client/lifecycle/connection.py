"""The states of a connection, and the step that takes it from a new transport to a restored one.

`CLOSED` is final. The blocking `Connection` can be used again after `close()`, as in Kombu, but it
then has a new `ConnectionLifecycle`. A call that was retrying still holds the closed one, so it
ends instead of reopening the connection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, MutableSet
from contextlib import contextmanager, suppress
from enum import Enum, auto
from operator import attrgetter
from weakref import WeakSet

from minibroker.common.signals import suppress_errors

from ..exceptions import ConnectionLost, RecoverableConnectionError
from ..transport.steps import TRANSPORT_ERRORS, ChannelSource, ConnectionIO, resolve
from .channel import ChannelLifecycle, ChannelState
from .consumers import StartedConsumer
from .policy import RecoveryPolicy
from .recovery import Rejections, Replay
from .topology import Topology

EXCLUSIVE_QUEUE_TIMEOUT = 180
"""Seconds that a broker may take to notice a lost connection and release its exclusive queues. That
is three of RabbitMQ's default heartbeat intervals.
"""


class ConnectionState(Enum):
    """The state of a client connection."""

    NEW = auto()
    """No attempt has reached a broker yet."""
    RESTORING = auto()
    """A transport is connected, and declarations, channels and consumers are being restored."""
    OPEN = auto()
    DISCONNECTED = auto()
    """The transport was lost or dropped. Everything needed to recover is retained."""
    FAILED = auto()
    """The connection was lost, and the client makes no further attempts."""
    CLOSED = auto()
    """The application has closed the connection."""


class ConnectionEvent(Enum):
    """An event that may change a connection's state."""

    CONNECTED = auto()
    RESTORED = auto()
    LOST = auto()
    GAVE_UP = auto()
    CLOSE = auto()


_State, _Event = ConnectionState, ConnectionEvent
TRANSITIONS: dict[tuple[ConnectionState, ConnectionEvent], ConnectionState] = {
    (_State.NEW, _Event.CONNECTED): _State.RESTORING,
    (_State.NEW, _Event.LOST): _State.NEW,
    (_State.RESTORING, _Event.RESTORED): _State.OPEN,
    (_State.RESTORING, _Event.LOST): _State.DISCONNECTED,
    (_State.OPEN, _Event.LOST): _State.DISCONNECTED,
    (_State.DISCONNECTED, _Event.CONNECTED): _State.RESTORING,
    # Another thread dropped the transport just as recovery finished.
    (_State.NEW, _Event.RESTORED): _State.NEW,
    (_State.DISCONNECTED, _Event.RESTORED): _State.DISCONNECTED,
    (_State.DISCONNECTED, _Event.LOST): _State.DISCONNECTED,
    (_State.DISCONNECTED, _Event.GAVE_UP): _State.FAILED,
    (_State.FAILED, _Event.LOST): _State.FAILED,
    **{(state, _Event.CLOSE): _State.CLOSED for state in _State},
    **{(_State.CLOSED, event): _State.CLOSED for event in _Event},
}


class ConnectionLifecycle[T: ConnectionIO]:
    """The state of one client connection, from its creation until it is closed.

    The caller must not run `establish` in two threads at once. Any thread or signal handler may
    call `disconnect` or `close` at any time.
    """

    def __init__(self, policy: RecoveryPolicy) -> None:
        self.policy = policy
        self.state = ConnectionState.NEW
        self.closed = False
        """Whether `close` was called. Unlike `state`, no concurrent event can overwrite it."""
        self.failure: Exception | None = None
        """The error that ended the connection, in the state `FAILED`."""
        self.transport: T | None = None
        """The transport connection, which may have been lost. `None` after `disconnect`."""
        self.topology = Topology()
        self.rejections = Rejections()
        """The declarations that recovery could not restore. The client raises or retries them."""
        self.has_interrupted_consumers = False
        """Whether an error may have closed a channel whose consumers must be restarted."""
        self._channels: MutableSet[ChannelLifecycle] = set() if policy.owns_channels else WeakSet()
        self._consuming_channels: list[ChannelLifecycle] = []
        """Strong references to the channels with consumers, while no transport refers to them."""
        self._recovery_started_at: float | None = None

    def _handle(self, event: ConnectionEvent) -> None:
        self.state = TRANSITIONS[self.state, event]
        if self.closed:  # `close` may have run between reading and writing the state
            self.state = ConnectionState.CLOSED

    @property
    def connected(self) -> bool:
        """Whether there is an open transport connection. It may still be restoring."""
        transport = self.transport
        return transport is not None and not transport.closed

    def raise_if_closed(self) -> None:
        """Raise `ConnectionLost` if the application has closed the connection."""
        if self.closed:
            raise ConnectionLost("the connection is closed")

    def open_transport(self) -> T:
        """Return the transport connection. Raises `RecoverableConnectionError` unless it's open."""
        transport = self.transport
        if transport is None or transport.closed:
            raise RecoverableConnectionError("the connection is closed")
        return transport

    # -- Events

    async def establish(
        self,
        transport: T,
        now: float,
        resume: Callable[[], object] | None = None,
        notify: bool = True,
    ) -> None:
        """Adopt a new transport connection, and restore declarations, channels and consumers.

        If this fails, the transport is closed and the connection is `DISCONNECTED`.

        Args:
            transport: The newly opened transport connection.
            now: The monotonic time, in seconds.
            resume: Called as the last step of restoring.
            notify: Whether this thread may call `on_cancel` for the consumers that were dropped.
                Otherwise `restart_interrupted_consumers` does.

        Raises:
            ExclusiveQueueLocked: The lost connection still owns an exclusive queue.
        """
        channels = self.interrupted_channels()
        self._handle(ConnectionEvent.LOST)
        self._handle(ConnectionEvent.CONNECTED)
        self.transport = transport
        try:
            self.raise_if_closed()  # after the assignment, so that `close` cannot miss a transport
            await self._restore(transport, channels, now)
            if resume is not None:
                resume()
        except BaseException:
            if self.transport is transport:
                self.disconnect()
            with suppress_errors(*TRANSPORT_ERRORS):
                await resolve(transport.close())
            raise
        if self.transport is transport:
            self._handle(ConnectionEvent.RESTORED)
        if self.transport is None:  # `disconnect` may have run while the state was being written
            self._handle(ConnectionEvent.LOST)
        for channel in channels:
            if notify:
                channel.consumers.notify_dropped()
            elif channel.consumers.cancel_callbacks:
                self.on_consumers_interrupted()

    async def _restore(self, transport: T, channels: list[ChannelLifecycle], now: float) -> None:
        if self._recovery_started_at is None:
            self._recovery_started_at = now
        self.rejections = Rejections()
        retry_if_locked = now < self._recovery_started_at + EXCLUSIVE_QUEUE_TIMEOUT
        await self.replay(transport).restore_all(retry_if_locked)
        for channel in channels:
            await channel.reopen(transport)
        # A deletion can go unnoticed: another client may have recreated the queue without these
        # bindings, and RabbitMQ accepts a binding to an exchange that it is about to delete.
        await self.restore_consumed_queues(transport)
        self._recovery_started_at, self._consuming_channels = None, []

    def replay(self, source: ChannelSource) -> Replay:
        """Prepare to declare recorded entities again."""
        return Replay(self.topology, source, self.consumers(), self.rejections)

    async def restore_consumed_queues(self, source: ChannelSource) -> None:
        """Declare the auto-delete entities that consumers depend on again, with their bindings."""
        await self.replay(source).restore_consumed()
        if self.rejections.errors:
            self.on_declarations_rejected()

    def on_declarations_rejected(self) -> None:
        """Handle new `rejections`. Each client overrides this."""

    def disconnect(self) -> T | None:
        """Record that the transport is lost or unwanted, and return it for the caller to close."""
        self._handle(ConnectionEvent.LOST)
        self._consuming_channels = [
            each for each in self.channels() if each.consumers.active or each.consumers.missing
        ]
        transport, self.transport = self.transport, None
        return transport

    def give_up(self, error: Exception) -> None:
        """Record that a lost connection will not be recovered, because of `error`."""
        self.failure = error
        self._handle(ConnectionEvent.GAVE_UP)

    def close(self) -> T | None:
        """End the lifecycle, and return the transport for the caller to close."""
        self.closed = True
        self._handle(ConnectionEvent.CLOSE)
        return self.disconnect()

    # -- Channels

    def channels(self) -> list[ChannelLifecycle]:
        """Return the channels that are open or will be restored."""
        while True:
            with suppress(RuntimeError):  # another thread changed the set during the copy
                return list(self._channels)

    def interrupted_channels(self) -> list[ChannelLifecycle]:
        """Return the channels that need a new transport channel, ordered by channel number."""
        channels = [each for each in self.channels() if each.needs_reopening()]
        return sorted(channels, key=attrgetter("transport.channel_id"))

    def track(self, channel: ChannelLifecycle) -> None:
        """Restore a channel after each reconnect from now on."""
        self._channels.add(channel)

    def untrack(self, channel: ChannelLifecycle) -> None:
        """Stop restoring a channel."""
        self._channels.discard(channel)

    def consumers(self) -> list[StartedConsumer]:
        """Return the consumers of all channels, including those that wait for their queues."""
        return [each for channel in self.channels() for each in channel.consumers.all()]

    def is_consumed(self, queue: str) -> bool:
        """Return whether any channel has a consumer of a queue. This scans all consumers."""
        return any(each.queue == queue for each in self.consumers())

    @contextmanager
    def deleting_queue(self, name: str) -> Iterator[None]:
        """Let a queue's consumers end without an error, unless the block fails to delete it."""
        ending = [each for each in self.consumers() if each.queue == name and not each.ends_quietly]
        for each in ending:  # first, because another thread may receive the cancel before the reply
            each.ends_quietly = True
        try:
            yield
        except BaseException:
            for each in ending:
                each.ends_quietly = False
            raise

    def on_consumer_lost(self, consumer: StartedConsumer) -> None:
        """Record the unreported end of a consumer. Each client overrides this."""

    def on_consumers_interrupted(self) -> None:
        """Record that an error has closed a channel whose consumers are to be restarted."""
        self.has_interrupted_consumers = True

    def restart_interrupted_consumers(self, reopen: Callable[[ChannelLifecycle], object]) -> None:
        """Call `reopen` for each failed channel that has consumers. After an error, call again."""
        self.has_interrupted_consumers = False
        try:
            for channel in self.channels():
                if channel.state is ChannelState.FAILED and channel.consumers.active:
                    reopen(channel)
                channel.consumers.notify_dropped()
        except BaseException:
            self.has_interrupted_consumers = True
            raise

    def discard_transactions(self) -> None:
        """Forget the lost transactions of the channels that have consumers."""
        for channel in self.channels():
            if channel.consumers.active and channel.transport.lost:
                channel.transaction.discard()
