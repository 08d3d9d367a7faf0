"""Transactions on a blocking channel, which an earlier publish may have put in confirm mode.

AMQP cannot take a channel out of confirm mode, so `select` replaces the transport channel. That
would requeue its deliveries. If it may have any, the publishes use a second channel instead, and
the acks are sent after its commit. A failure between the two redelivers messages, but loses none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast

from minibroker.common.signals import suppress_errors
from minibroker.wire.amqp import spec

from ..exceptions import AMQPError, PreconditionFailed
from ..transport.base import ClientChannel, Listener
from ..transport.steps import TRANSPORT_ERRORS, ChannelIO, run
from .channel_lifecycle import BlockingChannelLifecycle
from .publisher import Publisher


class Transactions:
    """The transaction methods of a `Channel`."""

    __slots__ = ("_channel", "_publisher", "_split")

    def __init__(self, channel: BlockingChannelLifecycle, publisher: Publisher) -> None:
        self._channel, self._publisher = channel, publisher
        self._split: SplitTransaction | None = None

    def select(self, call: Callable[[spec.MethodRecord], object]) -> None:
        """Put the channel in transaction mode. `call` executes a method and records its effect."""
        channel, publisher = self._channel, self._publisher
        publisher.confirms.expects_returns = True
        selected = publisher.confirms.selected
        if not (channel.transaction.enabled or channel.confirming or selected is None):
            publisher.wait_for_confirms()
            raw = channel.usable_transport
            if raw is selected:
                if raw.highest_tag or channel.consumers.active:
                    self._begin_split(raw)
                    return
                with channel.engine.lock:
                    raw.close()
                    run(channel.reopen(channel.session.open_transport()))
        if self._split is not None:
            return
        try:
            call(spec.TxSelect())
        except PreconditionFailed as error:
            if channel.confirming:
                error.add_note(
                    "Use transactions without confirm_select(), confirm_publish and confirm_window."
                )
            raise

    def _begin_split(self, raw: ClientChannel) -> None:
        channel = self._channel

        def on_error() -> None:
            raw.close()
            channel.fail(raw)

        listener = Listener(self._publisher.on_returned)
        second = channel.session.open_transport().channel(listener)
        self._split = SplitTransaction(raw, second, on_error)
        channel.record(spec.TxSelect())

    def split_of(self, raw: ClientChannel) -> SplitTransaction | None:
        """Return the split transaction of the current transport channel, and end an earlier one."""
        if self._split is not None and self._split.deliveries is not raw:
            self.close()
        return self._split

    def _target(self) -> ChannelIO:
        raw = self._channel.usable_transport
        return cast("ChannelIO", self._split or raw)

    def send(self, *message: Any) -> None:
        """Publish a message within the transaction."""
        target, transaction = self._target(), self._channel.transaction
        try:
            target.publish(*message)
        except BaseException:
            if target.lost and not self._channel.engine.is_retrying():
                transaction.discard()
            raise
        transaction.record_publish(target)

    def on_error(self) -> None:
        """Start a new transaction if the error that a call is raising reports a connection loss.

        After a loss that no call has raised, the next commit fails instead.
        """
        channel = self._channel
        if channel.transport.lost and channel.engine.raises_connection_errors():
            channel.transaction.discard()

    def settle(self, call: Callable[..., None], *args: Any, **named: Any) -> None:
        """Call `ack`, `nack` or `reject` within the transaction."""
        try:
            call(*args, **named)
        except TRANSPORT_ERRORS:
            self.on_error()
            raise

    def end(self, commit: bool) -> None:
        """Commit or roll back."""
        run(self._channel.transaction.end(lambda call: call(self._target()), commit))
        self._publisher.raise_returns()

    def close(self) -> None:
        """Close the second channel, if there is one."""
        split, self._split = self._split, None
        if split is not None:
            split.close()


class SplitTransaction:
    """The part of `ChannelIO` that a transaction uses, on two transport channels."""

    def __init__(
        self, deliveries: ClientChannel, publishes: ClientChannel, on_error: Callable[[], None]
    ) -> None:
        """Begin a transaction. `on_error` is called after an error has closed `publishes`."""
        self.deliveries, self._publishes, self._on_error = deliveries, publishes, on_error
        publishes.call(spec.TxSelect())
        self._settlements: list[Callable[[], None]] = []
        self.publish = partial(self._send, publishes.publish)
        self.ack = partial(self._defer, deliveries.ack)
        self.nack = partial(self._defer, deliveries.nack)
        self.reject = partial(self._defer, deliveries.reject)

    @property
    def lost(self) -> bool:
        """Whether the connection has ended."""
        return self.deliveries.lost

    def _send(self, send: Callable[..., Any], *args: Any) -> Any:
        try:
            return send(*args)
        except AMQPError:
            if self._publishes.closed and not self.lost:
                self._on_error()
            raise

    def _defer(self, settle: Callable[..., None], *args: Any, **named: Any) -> None:
        self._settlements.append(partial(settle, *args, **named))

    def call(self, method: spec.TxCommit | spec.TxRollback) -> Any:
        """Commit or roll back."""
        settlements, self._settlements = self._settlements, []
        reply = self._send(self._publishes.call, method)
        if isinstance(method, spec.TxCommit) and settlements:
            for settle in settlements:
                settle()
            # Cancelling an unknown consumer tag is a harmless round trip (amqp 1.8.3.5).
            self.deliveries.cancel("")
        return reply

    def requeue_unseen(self, tags: Sequence[int]) -> None:
        """Do nothing: the deliveries' channel has requeued them, and no rollback undoes that."""

    def close(self) -> None:
        """Discard the uncommitted publishes."""
        with suppress_errors(*TRANSPORT_ERRORS):
            self._publishes.close()
