"""Support for logic that is written once, as coroutines, and shared by both clients.

The asyncio client awaits the coroutines. The blocking client calls them through `run`. Its
transports return results instead of awaitables, so the coroutines never suspend. `ChannelIO` and
`ConnectionIO` describe a transport of either kind.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from inspect import isawaitable
from typing import Any, Protocol, Self, cast

from minibroker.wire.amqp import spec

from ..exceptions import MiniBrokerClientError
from .base import Arguments, ChannelExtras, Delivery, Fetched, Listener, PropertyValues

type MaybeAwaitable[T] = Awaitable[T] | T
"""The result of a transport call. Pass it to `resolve`."""
TRANSPORT_ERRORS = (MiniBrokerClientError, OSError)
"""The errors that a transport raises when it is lost or when the broker rejects a call."""


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a shared coroutine on a blocking transport, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    except RuntimeError as error:
        if isinstance(error.__cause__, StopIteration):  # Python wraps it when it leaves a coroutine
            raise error.__cause__ from None
        raise
    raise TypeError("a blocking transport returned an awaitable")


async def resolve[T](value: MaybeAwaitable[T]) -> T:
    """Return the result of a transport call, awaiting it if necessary."""
    return cast("T", await value if isawaitable(value) else value)


class ChannelIO(ChannelExtras, Protocol):
    """A `TransportChannel` whose calls may return awaitables. See that class for the contract."""

    @property
    def channel_id(self) -> int:
        """The channel number."""
        ...

    @property
    def closed(self) -> bool:
        """Whether either side has closed the channel."""
        ...

    @property
    def lost(self) -> bool:
        """Whether the channel was still open when its connection ended."""
        ...

    @property
    def unconfirmed(self) -> int:
        """The number of publishes whose confirm has not been read."""
        ...

    @property
    def highest_tag(self) -> int:
        """The highest delivery tag so far."""
        ...

    def continue_delivery_tags(self, lost: Self) -> MaybeAwaitable[None]:
        """Continue the delivery tags of the channel that this one replaces."""
        ...

    def call(self, method: spec.MethodRecord) -> MaybeAwaitable[Any]:
        """Execute an AMQP method and return the record of its reply."""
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
    ) -> MaybeAwaitable[int]:
        """Publish a message and return its sequence number."""
        ...

    def consume(
        self,
        queue: str,
        callback: Callable[[Any], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
    ) -> MaybeAwaitable[str]:
        """Start a consumer and return its tag."""
        ...

    def cancel(self, tag: str) -> MaybeAwaitable[Sequence[Delivery]]:
        """Cancel a consumer and return the deliveries that its callback has not received."""
        ...

    def requeue_unseen(self, tags: Sequence[int]) -> MaybeAwaitable[None]:
        """Requeue deliveries that the application has not seen."""
        ...

    def get(self, queue: str, no_ack: bool = False) -> MaybeAwaitable[Fetched | None]:
        """Fetch the first ready message of a queue."""
        ...

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Acknowledge deliveries."""

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Reject deliveries."""

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject one delivery."""

    def close(self) -> MaybeAwaitable[None]:
        """Close the channel."""
        ...


class ChannelSource(Protocol):
    """An object that opens transport channels."""

    def channel(self, listener: Listener) -> MaybeAwaitable[ChannelIO]:
        """Open a channel."""
        ...


class ConnectionIO(ChannelSource, Protocol):
    """A transport `Connection` whose calls may return awaitables."""

    @property
    def closed(self) -> bool:
        """Whether either side has closed the connection."""
        ...

    def close(self) -> MaybeAwaitable[None]:
        """Close the connection."""
        ...


class SocketChannel(Protocol):
    """The additional operations of a channel over a socket, which may lead to RabbitMQ."""

    @property
    def connection(self) -> ChannelSource:
        """The channel's connection."""
        ...

    @property
    def server_properties(self) -> Mapping[str, Any]:
        """The properties that the broker sent during the handshake."""
        ...

    @property
    def is_blocked(self) -> bool:
        """Whether the broker is blocking the connection's publishers."""
        ...

    @property
    def blocked_reason(self) -> str | None:
        """The reason why the broker is blocking the connection's publishers, if it is."""
        ...

    @property
    def returns_rejected(self) -> bool:
        """Whether a refused message is back when `publish` returns, as on a shared directory.

        A rejected message then has the reply code 406.
        """
        ...

    def track_confirms(self) -> None:
        """Enter confirm mode without a round trip, for a caller that waits for every confirm.

        A return that the publish tracker expects is then recorded as soon as it is read, instead of
        being passed to the listener. While a confirm is outstanding, `publish` does not read.
        """

    def read_confirms(self, dispatch: bool = True) -> bool:
        """Read what has arrived, and return whether any returned message awaits its dispatch."""
        ...

    def confirm_earlier(self, timeout: float | None) -> bool:
        """With `returns_rejected`, wait until the earlier publishes are on disk."""
        ...

    def take_close_reason(self) -> Exception | None:
        """Return the error that has ended the channel. No call on the channel raises it again."""
        ...

    def wait_while_blocked(self, timeout: float | None, properties: Any = None) -> None:
        """Block until the broker accepts publishes, or raise `PublisherBlocked` after `timeout`.

        The timeout of `publish` covers both flow control and a full send buffer. Call this first to
        give flow control a different one. Only for the blocking client.
        """

    def consume_with_prefetch(
        self, method: spec.BasicConsume, callback: Callable[[Any], None], prefetch_count: int
    ) -> MaybeAwaitable[str]:
        """Start a consumer with a prefetch limit, on a channel that otherwise has none.

        The requests that set and remove the limit are sent together with `basic.consume`, so that
        no other thread's request comes between them. RabbitMQ and MiniBroker answer them in order.
        """
        ...

    def send_nowait(self, method: Any) -> None:
        """Send a method that has no reply."""

    def may_be_clustered(self) -> bool:
        """Return whether a queue may be on another node than the connection, as in RabbitMQ."""
        ...

    def may_refuse_nack(self, delivery: Any) -> bool:
        """Return whether nacking a delivery might make the broker close the connection."""
        ...

    def has_stream_offset(self, delivery: Any) -> bool:
        """Return whether a delivery's consumer was started with an explicit stream offset."""
        ...

    def has_prefetched(self, tag: str) -> bool:
        """Return whether a delivery for a consumer has been read but not dispatched."""
        ...

    def unsettled(self, tags: Sequence[int]) -> list[int]:
        """Return the delivery tags that can still be settled."""
        ...
