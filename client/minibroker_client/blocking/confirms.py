"""Confirm mode on a blocking channel, and the publish that waits for its own confirm."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from minibroker.common.real_time import monotonic
from minibroker.common.signals import reraise_interrupt, suppress_errors
from minibroker.wire.amqp import spec
from minibroker.wire.properties import PSEUDO_QUEUE

from ..exceptions import (
    AMQPError,
    ChannelLimitExceeded,
    MessageNacked,
    OperationalError,
    PublisherBlocked,
    RecoverableConnectionError,
)
from ..lifecycle.message_kinds import MAX_KINDS, kind_of
from ..message import returned_error
from ..transport import deadlines
from ..transport.base import ClientChannel, Listener, Returned
from ..transport.deadlines import ReplyDeadline, time_until
from ..transport.publishes import NACK_HINT, nack_error
from ..transport.steps import TRANSPORT_ERRORS
from .channel_lifecycle import BlockingChannelLifecycle

type Content = tuple[str, str, bytes, Any, bool]
"""A message's exchange, routing key, body, properties record and `mandatory` flag."""
MAX_ABANDONED = 1000
"""The number of timed-out or interrupted publishes that `wait_for_confirms` still waits for."""


class PublishTimedOut(OperationalError, TimeoutError):
    """The broker was unreachable or silent until a publish's timeout."""


class ConfirmBlocked(OperationalError, PublisherBlocked):
    """The broker has begun to block publishers after a message was sent, before confirming it."""


class Confirms:
    """The confirm mode of a channel, across all of its transport channels. Thread-safe.

    Args:
        channel: The channel's state.
        on_returned: Receives a returned message that no publisher is waiting for.
    """

    __slots__ = (
        "_accepted", "_channel", "_on_returned", "_thread", "abandoned", "expects_returns",
        "selected",
    )  # fmt: skip

    def __init__(
        self, channel: BlockingChannelLifecycle, on_returned: Callable[[Returned], None]
    ) -> None:
        self._channel, self._on_returned = channel, on_returned
        self._thread: int | None = None
        """The only thread that has published so far, or 0 once there are several."""
        self._accepted = {kind_of("", b"", lambda _: None)}
        """The kinds of message that do not close the channel."""
        self.selected: ClientChannel | None = None
        """The latest transport channel that `select` has prepared."""
        self.expects_returns = False
        """Whether the application may have asked for a return, so a window recreates no queue."""
        self.abandoned: deque[tuple[ClientChannel, int]] = deque(maxlen=MAX_ABANDONED)
        """The publishes that have stopped waiting for their confirms, with their numbers."""

    def select(self, raw: ClientChannel) -> None:
        """Put the channel's current transport channel in confirm mode, before its first publish."""
        if raw.socket_channel is not None or not self._channel.confirming:
            _select_confirms(raw)
        self.selected = raw

    def send(  # noqa: PLR0913 -- as `Channel.publish`
        self, exchange: str, routing_key: str, body: bytes, record: Any, mandatory: bool = False,
        timeout: float | None = None, confirm_timeout: float | None = None,
    ) -> None:  # fmt: skip
        """Publish a message, wait for its confirm, and raise if it has failed."""
        raw, message = self._channel.transport, (exchange, routing_key, body, record, mandatory)
        if confirm_timeout is None and self.sends_on_trial(message, timeout):
            return
        end = None if timeout is None else monotonic() + timeout
        try:
            if raw is not self.selected:
                self.select(raw)
            self._send_on(raw, message, timeout, confirm_timeout)
        except AMQPError as error:
            if not self._may_be_collateral(raw, error):
                raise
        else:
            return
        self._send_alone(message, time_until(end), confirm_timeout)

    def add_thread(self) -> bool:
        """Record that this thread publishes on the channel, and return whether others do too."""
        thread = threading.get_ident()
        self._thread = thread if self._thread in {None, thread} else 0
        return not self._thread

    def sends_on_trial(self, message: Content, timeout: float | None) -> bool:
        """Publish the first message of a kind on a channel of its own, if threads share this one.

        Its rejection would lose the other threads' confirms, and their retries would be duplicates.
        Returns whether the message was published.
        """
        if self._thread == threading.get_ident() or not self.add_thread():
            return False
        exchange, _, body, record, _ = message
        kind = kind_of(exchange, body, partial(getattr, record))
        if kind in self._accepted or len(self._accepted) >= MAX_KINDS:
            return False
        socket = self._channel.transport.socket_channel
        # Direct reply-to requires this channel, and a blocked broker would not open another.
        if record.reply_to == PSEUDO_QUEUE or (socket is not None and socket.is_blocked):
            return False
        try:
            self._send_alone(message, timeout, None)
        except ChannelLimitExceeded:
            return False
        self._accepted.add(kind)
        return True

    def _send_on(
        self, raw: ClientChannel, message: Content, timeout: float | None,
        confirm_timeout: float | None,
    ) -> None:  # fmt: skip
        exchange, routing_key, body, record, mandatory = message
        tracker, number = raw.publish_tracker, 0
        expected = returned = acked = None
        if mandatory and not self._channel.has_return_callbacks:
            expected = tracker.expect_return(exchange, routing_key, body, record)
        end = None if timeout is None else monotonic() + timeout
        try:
            number = raw.publish(exchange, routing_key, body, record, mandatory, timeout)
            if end is None or confirm_timeout is not None or self._is_backend:
                acked = raw.confirmed(number, confirm_timeout)
            else:
                acked = wait_within(raw, partial(raw.confirmed, number), end - monotonic())
        finally:
            if expected is not None:
                returned = tracker.finish(expected, confirmed=acked is not None)
            if acked is None and number:
                self.abandoned.append((raw, number))
        if not acked:
            raise nack_error(exchange, routing_key, number, tracker.reason_for(number))
        if returned is not None:
            raise returned_error(returned)

    @property
    def _is_backend(self) -> bool:
        """Whether the transport applies a publish's timeout to its confirm, too."""
        return self._channel.engine.connection.capabilities._is_backend

    def _may_be_collateral(self, raw: ClientChannel, error: AMQPError) -> bool:
        """Return whether a publish may have failed because another call closed the channel.

        A server does not say which publish it has rejected.
        """
        if raw.socket_channel is None or not raw.closed or raw.lost or self._channel.closed:
            return False
        if isinstance(error, RecoverableConnectionError):  # another call has received the cause
            return True
        return error.method == "basic.publish" and raw.unconfirmed > 1

    def _send_alone(
        self, message: Content, timeout: float | None, confirm_timeout: float | None
    ) -> None:
        """Publish a message on a separate transport channel, which no other call can close."""

        def on_returned(returned: Returned) -> None:
            if not raw.publish_tracker.record_return(returned):
                self._on_returned(returned)

        with ReplyDeadline(timeout):
            raw = self._channel.session.open_transport().channel(Listener(on_returned))
        try:
            _select_confirms(raw)
            self._send_on(raw, message, timeout, confirm_timeout)
        finally:
            with ReplyDeadline(0), suppress_errors(*TRANSPORT_ERRORS):
                raw.close()

    def wait_for_abandoned(self, timeout: float | None) -> None:
        """Wait for the confirms that publishes have stopped waiting for, and raise for a nack."""
        abandoned = [each for each in self.abandoned.copy() if not each[0].closed]
        end = None if timeout is None else monotonic() + timeout
        for raw, number in abandoned:
            raw.wait_for_answer(number, time_until(end))
        if [number for raw, number in abandoned if raw.answer(number) is False]:
            raise MessageNacked(f"the broker rejected a message after its timeout: {NACK_HINT}")


def _select_confirms(raw: ClientChannel) -> None:
    if raw.socket_channel is None:
        raw.call(spec.ConfirmSelect())
    else:
        raw.socket_channel.track_confirms()


def wait_within[T](raw: ClientChannel, wait: Callable[[float], T], timeout: float) -> T:
    """Call `wait(seconds)` for a confirm, within what is left of a publish's `timeout`."""
    seconds = max(timeout, deadlines.REPLY_GRACE)
    try:
        return wait(seconds)
    except TimeoutError:
        reraise_interrupt()
        raise silence_error(raw, seconds) from None


def silence_error(raw: ClientChannel, seconds: float) -> OperationalError:
    """Build the error for a wait in which no confirm has arrived."""
    text = f"the broker has not confirmed any message for {seconds:.3g} seconds"
    reason = None if raw.socket_channel is None else raw.socket_channel.blocked_reason
    if reason is None:
        return PublishTimedOut(f"{text}; the message may still be delivered")
    return ConfirmBlocked(
        f"{text}, because it is blocking publishers: {reason}. The operation may still take "
        "effect later"
    )
