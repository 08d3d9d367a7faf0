"""Adapts an asyncio connection to the blocking interface that the outbox requires."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from threading import RLock

from ...exceptions import ConnectionException, ConnectionLost, MessageReturned
from ...lifecycle.recovery import restore_topology
from ...lifecycle.topology import Topology
from ...message import returned_error
from ...outbox.host import Host, Publisher, SendingChannel, Session
from ...settings.records import Settings
from ...transport import get_transport
from ...transport.base import Capabilities, Listener, Returned
from ..async_channel import Channel
from ..async_connection import Connection
from .loop_channel import LoopChannel, call_in_loop
from .offline import OFFLINE


@dataclass(slots=True)
class LoopPublisher(Publisher):
    """An application's channel, whose `on_return` callback must run in the event loop."""

    channel: Channel

    @property
    def channel_id(self) -> int:
        """The channel number."""
        return self.channel._transport.channel_id

    @property
    def _has_return_callbacks(self) -> bool:
        """Whether the channel has an `on_return` callback."""
        return self.channel.on_return is not None

    def _dispatch_return(self, returned: Returned) -> MessageReturned | None:
        """Run `notify` in the event loop, and return the error if no callback has received it."""
        error = returned_error(returned)
        is_handled = call_in_loop(self.channel._client._loop, partial(self.notify, error))
        return None if is_handled else error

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
    """The outbox's view of an asyncio connection. See `LoopChannel` for the callbacks."""

    def __init__(
        self, connection: Connection, on_answer: Callable[[], None], on_blocked: Callable[[], None]
    ) -> None:
        self._connection, self._callbacks = connection, (on_answer, on_blocked)
        self.loop = connection._loop
        self.lock = RLock()
        """Never acquired by the event loop."""
        self.connection_errors = ConnectionException, OSError
        self.closed = False
        self.topology = Topology()
        """A copy of the connection's declarations, which the event loop does not modify."""
        self.shell = OFFLINE
        """The latest transport connection on which the declarations have been restored."""

    def copy_topology(self) -> None:
        """Update `topology`. Only the event loop may call this."""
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
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(self._connection._on_lost)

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

    def open_channel(self, session: Session, listener: Listener) -> SendingChannel:
        """Open a confirm channel on the restored transport connection."""
        if not self.connected:
            raise ConnectionLost("the connection was lost")
        return LoopChannel(self.loop, self.shell, listener, *self._callbacks)

    def declare(self, session: Session, topology: Topology) -> None:
        """Replay stored declarations."""
        call_in_loop(self.loop, partial(restore_topology, topology, self.shell))

    def publishers(self) -> Sequence[Publisher]:
        """Return the application's open channels."""
        return [LoopPublisher(each) for each in self._connection._channels]

    def time_left(self) -> float:
        """Return 0, because waiting for the confirm window would delay storing other messages."""
        return 0

    def sleep(self, seconds: float) -> None:
        """Return immediately, because the thread retries periodically."""
