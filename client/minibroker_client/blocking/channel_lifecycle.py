"""The state of a blocking channel, on which its publisher and its transactions are built."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

from minibroker.common.interrupts import interruptible

from ..exceptions import MessageReturned
from ..lifecycle.channel import ChannelFacade, ChannelLifecycle, ChannelState
from ..lifecycle.connection import ConnectionState
from ..message import returned_error
from ..transport.base import ClientChannel, Returned
from .engine import Engine, Lifecycle

FAILED = ChannelState.FAILED  # a module constant is several times faster than an enum attribute


class BlockingFacade(ChannelFacade, Protocol):
    """The blocking `Channel`, which also has the application's callbacks for returned messages."""

    events: dict[str, set[Callable[..., object]]]


class BlockingChannelLifecycle(ChannelLifecycle):
    """The state of a blocking channel. It also implements the outbox's `Publisher`."""

    facade: BlockingFacade
    transport: ClientChannel

    def __init__(self, facade: BlockingFacade, engine: Engine) -> None:
        self.engine = engine
        self.session: Lifecycle = engine.lifecycle
        """The lifecycle of the connection. The engine has another one after `Connection.close`."""
        super().__init__(facade, self.session, confirming=False)

    @property
    def channel_id(self) -> int:
        """The channel number."""
        return self.transport.channel_id

    @property
    def usable_transport(self) -> ClientChannel:
        """The transport channel, reopened first if an error has closed it."""
        if self.state is FAILED:
            self.engine.reopen(self.session, self)
        return self.transport

    def excluding_recovery(self) -> AbstractContextManager[object]:
        """Return a context for a call whose effect is recorded, to be restored after a reconnect.

        An outbox's thread may be reconnecting. It would miss a call that it is about to replay.
        """
        is_down = self.transport.lost or self.session.state is not ConnectionState.OPEN
        has_outbox = self.engine.connection.buffer is not None
        return self.engine.lock if is_down and has_outbox else nullcontext()

    @property
    def has_return_callbacks(self) -> bool:
        """Whether the application handles returned messages with a callback."""
        return bool(self.facade.events["basic_return"])

    def dispatch_return(self, returned: Returned) -> MessageReturned | None:
        """Pass a returned message to the callbacks, or return its error if there are none."""
        return self.call_return_callbacks(returned_error(returned))

    @interruptible
    def call_return_callbacks(self, error: MessageReturned) -> MessageReturned | None:
        """Call the return callbacks, or return the error if there are none."""
        callbacks = tuple(self.facade.events["basic_return"])
        for callback in callbacks:
            callback(error, error.exchange, error.routing_key, error.message)
        return None if callbacks else error
