"""The end of a link that publishes to the target exchange and receives the confirms."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable

from minibroker.wire.amqp.spec import ConfirmSelect, ExchangeDeclare

from ..exceptions import PublisherBlocked
from ..lifecycle.delayed_exchanges import DelayedExchanges, UnknownType
from ..transport import is_end
from ..transport.base import ClientChannel, ClientConnection, Listener, PropertyValues, Returned
from ..transport.publishes import has_plugin_delay
from ..transport.steps import run
from .declaring import declare_target, has_bridge_methods
from .ends import ERRORS, End, EndFailed
from .link import BridgeLink
from .status import StatusReporter
from .transforms import OutgoingMessage

BLOCKED_TIMEOUT = 0.2
"""Seconds that a publish waits while the target blocks publishers."""
PROBE_INTERVAL = 4.0
"""Seconds between liveness probes of a target that has no heartbeats."""
ATTEMPTED = -1
"""The sequence number of a publish that failed before it was assigned one."""


class TargetBusy(Exception):
    """The target is blocked or has nacked a message. The connection is still usable."""


class UnfitMessage(Exception):
    """The message cannot be encoded for the target, or the target will never accept it."""


class TargetEnd(End):
    """The end of a link that publishes messages and receives confirms."""

    side = "to"

    def __init__(self, link: BridgeLink) -> None:
        super().__init__(link, link._target_connection(), StatusReporter(link, ""))
        self.takes_reports = is_end(link._source_connection().parameters.transport)
        """Whether the link reports its state here, because its source is an MQTT server."""
        self._exchange = link.exchange
        self._returns: deque[Returned] = deque()
        """The returned messages that are not matched yet. Any reading thread may append to it."""
        self._capabilities = self.connection.capabilities
        self._delays = DelayedExchanges()
        self._probed_at = 0.0
        self.round_trip_time = 0.0
        """The duration of one small request, in seconds, measured when the channel was opened."""

    def _declare(self, transport: ClientConnection) -> None:
        if self.takes_reports and has_bridge_methods(transport):
            self.status.open(transport)
        declare_target(transport, self._link)

    def _open_channel(self, transport: ClientConnection) -> ClientChannel:
        # Report returns immediately: a confirm that has been read is acted on even if the
        # connection is never drained again.
        self._returns, self._delays = deque(), DelayedExchanges()
        self._capabilities = self.connection.capabilities  # failover may have changed the transport
        channel = transport.channel(Listener(self._returns.append, at_once=True))
        if self._exchange:
            channel.call(ExchangeDeclare(self._exchange, passive=True))
        started = time.monotonic()
        channel.call(ConfirmSelect())
        self._probed_at = time.monotonic()
        self.round_trip_time = self._probed_at - started
        return channel

    @property
    def uses_driver_timeout(self) -> bool:
        """Whether the target is a backend, whose client library decides how long a call blocks."""
        return self.connection.capabilities._is_backend

    @property
    def unconfirmed(self) -> int:
        """The number of publishes that the target has not acked or nacked yet."""
        return self.raw.unconfirmed if self.raw is not None else 0

    @property
    def answer(self) -> Callable[[int], bool | None]:
        """A function that maps a publish sequence number to its confirm.

        The function returns `True` for an ack, `False` for a nack, and `None` if there is no
        confirm yet or the channel is not open.
        """
        if self.raw is None:
            return lambda _: None
        return self._answer_or_none if self.connection.capabilities._is_backend else self.raw.answer

    def _answer_or_none(self, number: int) -> bool | None:
        """Return the confirm for a publish, or `None` if the channel raises an error.

        A backend's channel first sends its pending batch, which may fail.
        """
        try:
            return self.channel.answer(number)
        except ERRORS:
            return None

    def mark_returned(self, published: Iterable[OutgoingMessage]) -> None:
        """Set `returned` on each published message that the target has returned as unroutable.

        Call this after `answer`, because a return arrives before its confirm. The messages are
        registered with the tracker only when there is a return, because that hashes their bodies.
        """
        if not self._returns or self.raw is None:
            return
        tracker = self.raw.publish_tracker
        tracker.expect_unawaited_return()  # the link forgets its publishes if the source is lost
        expected = {
            each: tracker.expect_return(
                self._exchange, each.routing_key, each.body, PropertyValues(**each.values)
            )
            for each in published
            if each.returned is None
        }
        while self._returns:
            tracker.record_return(self._returns.popleft())
        for outgoing, publishes in expected.items():
            returned = tracker.finish(publishes)
            if returned is not None:
                where = f"exchange {self._exchange!r}, routing key {outgoing.routing_key!r}"
                outgoing.returned = f"the message is unroutable ({returned.reply_text}; {where})"

    def refusal(self, number: int) -> Exception | None:
        """Return the error for a permanent nack, or `None` if it is not known to be permanent.

        Call this once per nack, after `answer`.
        """
        reason = self.channel.publish_tracker.take_permanent_reason(number)
        return UnfitMessage(reason) if isinstance(reason, str) else reason

    def nack_reason(self, number: int) -> str:
        """Return the reason for a nack, or an empty string."""
        return self.channel.publish_tracker.reason_for(number)

    def publish(self, outgoing: OutgoingMessage) -> None:
        """Publish a message and store its publish sequence number in `outgoing.number`.

        Raises:
            EndFailed: The connection or channel failed.
            TargetBusy: The target is blocking publishers.
            UnfitMessage: The message cannot be encoded for the target.
        """
        channel = self.channel
        outgoing.number = ATTEMPTED
        try:
            properties = channel.properties(outgoing.values)
            mandatory = self._capabilities.returns and outgoing.is_delayed is not True
            message = self._exchange, outgoing.routing_key, outgoing.body, properties, mandatory
            try:
                outgoing.number = channel.publish(*message, 0)
            except PublisherBlocked:
                if self.uses_driver_timeout:
                    raise
                outgoing.number = self._publish_when_unblocked(message)
        except PublisherBlocked as error:
            outgoing.number = 0
            raise TargetBusy(f"{self.side} {self.url}: {error}") from error
        except ERRORS as error:
            raise EndFailed(self, error) from error
        except (TypeError, ValueError, OverflowError) as error:
            outgoing.number = 0
            raise UnfitMessage(str(error)) from error

    def is_delayed(
        self, outgoing: OutgoingMessage, clock: Callable[[], float]
    ) -> bool | UnknownType:
        """Return whether RabbitMQ's plugin would hold a message. May raise `EndFailed`."""
        exchange, delays = self._exchange, self._delays
        if not has_plugin_delay(self._capabilities, exchange, outgoing.values.get("headers")):
            return False
        if delays.is_check_due(exchange, clock()):
            self._call(run, delays.check(self.transport, exchange, clock))
        return delays.result(exchange) or False

    def _publish_when_unblocked(self, message: tuple[str, str, bytes, PropertyValues, bool]) -> int:
        socket = self.channel.socket_channel
        if socket is None:
            return self.channel.publish(*message, BLOCKED_TIMEOUT)
        # A timeout for `publish` would also apply to a slow link, which may stall for much longer.
        socket.wait_while_blocked(BLOCKED_TIMEOUT)
        return self.channel.publish(*message, 0)

    def read_confirms(self) -> None:
        """Process the pending confirms and returns without blocking. May raise `EndFailed`."""
        drain = self.transport.drain
        try:
            while True:
                drain(0)
        except TimeoutError:
            pass
        except ERRORS as error:
            raise EndFailed(self, error) from error

    def check_alive(self) -> None:
        """Probe a backend target periodically, as it has no heartbeats. May raise `EndFailed`."""
        if (
            not self.connection.capabilities._is_backend
            or time.monotonic() - self._probed_at < PROBE_INTERVAL
        ):
            return
        probe = ExchangeDeclare(self._exchange or "amq.direct", passive=True)
        self._call(self.channel.call, probe)
        self._probed_at = time.monotonic()

    def wait(self, outstanding: int, seconds: float) -> None:
        """Wait up to `seconds` until at most `outstanding` publishes are unconfirmed.

        Raises:
            EndFailed: The connection or channel failed. A timeout is not an error.
        """
        self._call_ignoring_timeout(self.channel.wait_for_answers, outstanding, seconds)
