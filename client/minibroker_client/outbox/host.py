"""The interfaces that the outbox requires from a client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping, Sequence
from threading import RLock
from typing import Any, Protocol

from ..exceptions import MessageReturned
from ..lifecycle.reconnect import Outage
from ..lifecycle.topology import Topology
from ..settings.records import RetrySettings, Settings
from ..transport.base import Capabilities, Listener, PropertyValues, Returned
from ..transport.publishes import PublishTracker
from ..transport.steps import ChannelSource, MaybeAwaitable, SocketChannel, run

type Recovery = Callable[[], Coroutine[Any, Any, None]]
"""A part of sending that needs replies from the broker, such as opening a channel."""


class Publisher(Protocol):
    """An application's channel, which is notified of its returned messages."""

    @property
    def channel_id(self) -> int:
        """The channel number."""
        ...

    @property
    def has_return_callbacks(self) -> bool:
        """Whether the application handles returned messages with a callback."""
        ...

    def dispatch_return(self, returned: Returned) -> MessageReturned | None:
        """Pass a returned message to the callbacks, or return its error if there are none."""
        ...


class Waiter(Protocol):
    """A publish call that is waiting for the outcome of its own message."""

    @property
    def is_waiting(self) -> bool:
        """Whether the call has neither returned nor been cancelled."""
        ...

    def claim(self, error: Exception) -> bool:
        """Return whether the call will report an error. The message then leaves the store."""
        ...

    def finish(self, error: Exception | None) -> None:
        """End the wait, with the error that was claimed, if any."""


class SendingChannel(Protocol):
    """The part of a `ClientChannel` that sends stored messages."""

    publish_tracker: PublishTracker

    @property
    def socket_channel(self) -> SocketChannel | None:
        """The socket channel behind this one, or `None`."""
        ...

    @property
    def closed(self) -> bool:
        """Whether either side has closed the channel."""
        ...

    def properties(self, values: Mapping[str, Any]) -> PropertyValues:
        """Build a properties record for `publish`."""
        ...

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Any,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish a message and return its sequence number."""
        ...

    def answer(self, number: int) -> bool | Exception | None:
        """Return whether a publish was acked, why it was not sent, or `None` if it is in flight."""
        ...

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Wait until at most `outstanding` publishes are in flight, or raise `TimeoutError`."""

    def close(self) -> MaybeAwaitable[None]:
        """Close the channel."""


class Session(Protocol):
    """One lifecycle of a client connection, which spans any number of reconnects."""

    closed: bool
    topology: Topology

    @property
    def connected(self) -> bool:
        """Whether there is an open transport connection."""
        ...

    def raise_if_closed(self) -> None:
        """Raise `ConnectionLost` if the application has closed the connection."""


class Host(Protocol):
    """The client connection on which an `OutboxSender` publishes."""

    lock: RLock
    """Protects the stored messages."""
    connection_errors: tuple[type[Exception], ...]
    """The errors that mean that the connection was lost."""
    needs_polling: bool = True
    """Whether confirms are processed periodically, instead of as soon as they arrive."""

    @property
    def settings(self) -> Settings:
        """The connection's options."""
        ...

    @property
    def capabilities(self) -> Capabilities:
        """The features of the current URL's transport."""
        ...

    def open_channel(self, session: Session, listener: Listener) -> MaybeAwaitable[SendingChannel]:
        """Open a channel in confirm mode, or raise one of `connection_errors`."""
        ...

    def transport(self, session: Session) -> ChannelSource:
        """Return the transport connection, for declarations."""
        ...

    def recover(self, recovery: Recovery) -> None:
        """Run a recovery. A host that runs it in the background must not send until it ends."""
        run(recovery())

    async def wait_until_answered(self, channel: SendingChannel) -> None:
        """Wait until no publish is in flight on a channel, or raise the error that closes it."""
        channel.wait_for_answers(0)

    def publishers(self) -> Sequence[Publisher]:
        """Return the application's open channels."""
        ...

    def time_left(self) -> float | None:
        """Return the seconds for which the current call may wait for confirms, if it is limited."""
        ...

    def sleep(self, seconds: float) -> None:
        """Wait before a retry."""


class ConnectingHost(Host, Protocol):
    """A connection that does not reconnect by itself, so that a `Buffer` makes the attempts."""

    @property
    def is_closed(self) -> bool:
        """Whether the application has closed the connection and not used it since."""
        ...

    @property
    def connect_timeout(self) -> float | None:
        """The timeout for one connection attempt, in seconds."""
        ...

    @property
    def temporary_errors(self) -> tuple[type[Exception], ...]:
        """The errors of `reconnect_once` that a later attempt may resolve."""
        ...

    def session(self) -> Session:
        """Return the session in which this thread's current call began. It may be closed."""
        ...

    def call_in(self, session: Session, call: Callable[[], object], timeout: float | None) -> None:
        """Make a call that belongs to `session`, with a time limit for connecting."""

    def outage(self, retry: RetrySettings, now: float) -> Outage:
        """Begin a series of attempts on the connection's URLs."""
        ...

    def notice_loss(self) -> None:
        """Check whether an idle connection was lost."""

    def reconnect_once(self, session: Session, timeout: float | None) -> None:
        """Make one attempt, which calls `Buffer.on_connected` if it succeeds.

        It does not acquire `lock` while it dials, and runs no callback of a consumer.
        """

    def report_rejections(self) -> None:
        """Raise `RecoveryIncomplete` once, if the broker has rejected restored declarations."""

    def release_leaked_locks(self) -> None:
        """Release the locks that an interrupt has left to this thread. They would stall others."""

    def forked(self) -> None:
        """Replace `lock` in a forked child."""
