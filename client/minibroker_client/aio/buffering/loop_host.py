"""Adapts an asyncio connection to the interface that the outbox requires."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import dataclass
from threading import RLock
from typing import cast

from ...exceptions import ConnectionException, ConnectionLost, MessageReturned
from ...lifecycle.topology import Topology
from ...message import returned_error
from ...outbox.host import Host, Publisher, Recovery, SendingChannel, Session
from ...settings.records import Settings
from ...transport import get_transport
from ...transport.base import Capabilities, Listener, Returned
from ...transport.steps import ChannelSource
from ..async_channel import Channel
from ..async_connection import Connection
from .loop_channel import LoopChannel
from .offline import OFFLINE


@dataclass(slots=True)
class LoopPublisher(Publisher):
    """An application's channel, which receives its returned messages."""

    channel: Channel

    @property
    def channel_id(self) -> int:
        """The channel number."""
        return self.channel._transport.channel_id

    @property
    def has_return_callbacks(self) -> bool:
        """Whether the channel has an `on_return` callback."""
        return self.channel.on_return is not None

    def dispatch_return(self, returned: Returned) -> MessageReturned | None:
        """Call `notify`, and return the error if no callback has received it."""
        error = returned_error(returned)
        return None if self.notify(error) else error

    def notify(self, error: MessageReturned) -> bool:
        """Call `on_return`, and return whether the channel has that callback."""
        callback = self.channel.on_return
        if callback is None:
            return False
        try:
            callback(error)
        except Exception as failure:  # noqa: BLE001 -- as for any other callback
            context = {"message": "error in an on_return callback", "exception": failure}
            self.channel._client._loop.call_exception_handler(context)
        return True


class LoopHost(Host, Session):
    """The outbox's view of an asyncio connection. See `LoopChannel` for the first two callbacks."""

    needs_polling = False

    def __init__(
        self,
        connection: Connection,
        on_answer: Callable[[], None],
        on_blocked: Callable[[], None],
        on_recovered: Callable[[BaseException | None], None],
    ) -> None:
        self._connection, self._callbacks = connection, (on_answer, on_blocked)
        self._on_recovered = on_recovered
        self.loop = connection._loop
        self.lock = RLock()
        self.recoveries: set[asyncio.Task[None]] = set()
        """The unfinished recoveries. Nothing else is sent until they have ended."""
        self.connection_errors = ConnectionException, OSError
        self.closed = False
        self.topology = Topology()
        """A copy of the connection's declarations, which the disk thread can read."""
        self.shell = OFFLINE
        """The latest transport connection on which the declarations have been restored."""

    def copy_topology(self) -> None:
        """Update `topology`."""
        current = self._connection._topology
        if current.changes != self.topology.changes:
            snapshot = Topology()
            vars(snapshot).update({name: copy(value) for name, value in vars(current).items()})
            self.topology = snapshot

    @property
    def connected(self) -> bool:
        """Whether the connection is open and restored."""
        return not (self.closed or self.shell.closed)

    def report_loss(self) -> None:
        """Make the connection check its shell, because a backend only reports a loss in a call."""
        self.loop.call_soon(self._connection._on_lost)

    def raise_if_closed(self) -> None:
        """Do nothing, because a publish that began before `close` must still be stored."""

    @property
    def settings(self) -> Settings:
        """The connection's options."""
        return self._connection._settings

    @property
    def capabilities(self) -> Capabilities:
        """The features of the current URL's transport."""
        return get_transport(self._connection._urls[0].transport).capabilities

    async def open_channel(self, session: Session, listener: Listener) -> SendingChannel:
        """Open a confirm channel on the restored transport connection."""
        if not self.connected:
            raise ConnectionLost("the connection was lost")
        channel = LoopChannel(self.shell, *self._callbacks)
        await channel.open(listener)
        return channel

    def transport(self, session: Session) -> ChannelSource:
        """Return the restored transport connection."""
        return self.shell

    def recover(self, recovery: Recovery) -> None:
        """Start a task that runs a recovery, and then calls `on_recovered` with its error."""
        task = self.loop.create_task(recovery())
        self.recoveries.add(task)
        task.add_done_callback(self._end_recovery)

    def _end_recovery(self, task: asyncio.Task[None]) -> None:
        self.recoveries.remove(task)
        self._on_recovered(None if task.cancelled() else task.exception())

    async def wait_until_answered(self, channel: SendingChannel) -> None:
        """Wait until no publish is in flight on a channel, or raise the error that closes it."""
        await cast("LoopChannel", channel).wait_until_answered()

    def publishers(self) -> Sequence[Publisher]:
        """Return the application's open channels."""
        return [LoopPublisher(each) for each in self._connection._channels]

    def time_left(self) -> float:
        """Return 0, because the event loop must not wait for the confirm window."""
        return 0

    def sleep(self, seconds: float) -> None:
        """Return immediately, because the buffer retries periodically."""
