"""Publishing on a blocking channel, and how the application learns that a message has failed.

| Mode | `publish` returns when | A failure is raised by |
| --- | --- | --- |
| default, in process or on a shared directory | the broker has accepted the message | the call |
| default, on a server | the operating system has the message | a later call |
| confirms; the default on a backend | the message is confirmed | the call |
| confirms with a window | the window has room | a later call |
| `confirm_publish=False` | the operating system has the message | no call |

`UnconfirmedPublishes` implements the two modes in which a later call raises.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ..exceptions import (
    MessageNacked,
    MessageReturned,
    MiniBrokerClientError,
    PreconditionFailed,
    RecoveryIncomplete,
)
from ..lifecycle.failures import failed_message, name_messages, state_after
from ..lifecycle.named_queues import OwnQueue, requires_queue
from ..message import returned_error
from ..transport.base import PublishedMessage, Returned
from ..transport.publishes import default_mandatory, nack_error
from ..transport.steps import run
from .channel_lifecycle import BlockingChannelLifecycle
from .closing import finish_all

if TYPE_CHECKING:
    from .unconfirmed import UnconfirmedPublishes

type Content = tuple[str, str, bytes, Any, bool]
"""A message's exchange, routing key, body, properties record and `mandatory` flag."""
type Attempt = tuple[str, str, bytes, Any, bool, float | None, float | None]
"""`Content`, followed by `timeout` and `confirm_timeout`."""


class Publisher:
    """The publishing half of a `Channel`. Thread-safe.

    Args:
        channel: The channel's state.
        attempt: Called with an `Attempt` to publish it once, in the channel's current mode.
        rebind: Called when `choose_send` has a new result although the channel's state is the same.
    """

    __slots__ = (
        "_attempt",
        "_channel",
        "_rebind",
        "default_mandatory",
        "expects_returns",
        "topology",
        "unconfirmed",
        "window",
    )

    def __init__(
        self,
        channel: BlockingChannelLifecycle,
        attempt: Callable[[*Attempt], None],
        rebind: Callable[[], None],
    ) -> None:
        self._channel, self._attempt, self._rebind = channel, attempt, rebind
        self.unconfirmed: UnconfirmedPublishes | None = None
        """The publishes that have returned without their confirm, once there were any."""
        self.topology = channel.session.topology
        self.window = 0
        self.default_mandatory = False
        """The default of `mandatory` for a message that is addressed to a named queue."""
        self.expects_returns = False
        """Whether the application may have asked for a return, which then recreates no queue."""

    @property
    def reports_failures(self) -> bool:
        """Whether the application learns of each failed publish, unlike with fire and forget."""
        channel = self._channel
        return channel.confirming or channel.engine.settings.confirm_publish is None

    def on_state_change(self) -> None:
        """Update what depends on the channel's modes and its transport channel."""
        channel, connection = self._channel, self._channel.engine.connection
        has_outbox = connection.buffer is not None
        self.window = channel.batch_size or channel.engine.settings.confirm_window
        self.default_mandatory = self.reports_failures and default_mandatory(
            connection.capabilities
        )
        if (local := channel.transport.local_channel) is not None:
            has_other_mode = has_outbox or channel.confirming or channel.transaction.enabled
            local.raise_refusals(
                self._on_refused if self.reports_failures and not has_other_mode else None
            )

    def choose_send(self) -> Callable[..., object]:
        """Return the function that publishes a message in the current mode."""
        channel, raw = self._channel, self._channel.transport
        if channel.confirming:
            if not self.window:
                return self._send_confirmed
        elif raw.local_channel is not None or not (
            self.reports_failures and channel.engine.connection.capabilities.confirms
        ):
            return raw.publish
        elif raw.socket_channel is not None and raw.socket_channel.returns_rejected:
            return self._send_to_directory
        return self._send_first_unconfirmed if self.unconfirmed is None else self.unconfirmed.send

    # -- Publishing

    def publish(  # noqa: PLR0913 -- as `Channel.publish`
        self, exchange: str, routing_key: str, body: bytes, record: Any, mandatory: bool | None,
        timeout: float | None, confirm_timeout: float | None, own: OwnQueue | None = None,
    ) -> None:  # fmt: skip
        """Publish a message with a properties record. For `own`, see `requires_queue`."""
        is_implied = mandatory is None
        if mandatory is None:
            mandatory = (
                requires_queue(exchange, routing_key, record, self.topology, own)
                and self.default_mandatory
            )
        elif mandatory:
            self.expects_returns = True
        attempt = exchange, routing_key, body, record, mandatory, timeout, confirm_timeout
        try:
            self._attempt(*attempt)
        except MiniBrokerClientError as error:
            if not self.handle_failure(error, is_implied, attempt):
                raise

    def handle_failure(
        self, error: MiniBrokerClientError, is_implied: bool, attempt: Attempt
    ) -> bool:
        """Handle the error of a publish, and return whether its message has now been published.

        `is_implied` is whether the application has left `mandatory` at its default.
        """
        is_missing = is_implied and isinstance(error, MessageReturned) and not error.failed_messages
        if not (is_missing and run(self._channel.declare_again(*attempt[:2]))):
            self._name_messages(error, attempt)
            return False
        try:
            self._attempt(*attempt)
        except MiniBrokerClientError as again:
            self._name_messages(again, attempt)
            raise
        return True

    def _name_messages(self, error: MiniBrokerClientError, attempt: Attempt) -> None:
        """Add a publish's message to its error, and the earlier messages that were lost to it."""
        if error.failed_messages or isinstance(error, RecoveryIncomplete):
            return
        if self.unconfirmed and (lost := self.unconfirmed.take_lost()):
            name_messages(error, [*lost, failed_message("unknown", *attempt[:4])])
        else:
            error.failed_messages = (failed_message(state_after(error), *attempt[:4]),)
            # Retrying would wait for room in a full queue, which only confirm mode asks for.
            error._is_final = isinstance(error, MessageNacked) and self._has_default_mode

    @property
    def _has_default_mode(self) -> bool:
        channel, connection = self._channel, self._channel.engine.connection
        is_default = channel.engine.settings.confirm_publish is None
        return is_default and (connection.capabilities._is_backend or not channel.confirming)

    def send_and_wait(
        self,
        send: Callable[..., object],
        message: Content,
        timeout: float | None,
        confirm_timeout: float,
    ) -> None:
        """Publish a message with a `confirm_timeout`. `send` is the channel's usual function."""
        channel = self._channel
        if not channel.confirming:
            send(*message, timeout)
            if self.reports_failures:
                self.wait_for_confirms(0, confirm_timeout)
            return
        capabilities = channel.engine.connection.capabilities
        if capabilities._is_backend:  # it may wait for the confirm in `publish`
            timeout = min(timeout or confirm_timeout, confirm_timeout)
        elif confirm_timeout and (socket := channel.transport.socket_channel) is not None:
            socket.wait_while_blocked(timeout, message[3])  # `confirm_timeout` begins after this
            timeout = min(timeout or confirm_timeout, confirm_timeout)
        self._send_confirmed(*message, timeout, confirm_timeout)

    def _send_confirmed(  # noqa: PLR0913 -- as `Channel.publish`
        self, exchange: str, routing_key: str, body: bytes, record: Any, mandatory: bool = False,
        timeout: float | None = None, confirm_timeout: float | None = None,
    ) -> None:  # fmt: skip
        """Publish a message and wait for its confirm."""
        if self.unconfirmed and not self.window:  # left by a batch, or by the previous mode
            self.unconfirmed.wait(
                0, timeout, timeout, (exchange, routing_key, body, record, mandatory, None)
            )
        channel = self._channel
        raw, publishes = channel.transport, channel.publishes
        expected = returned = acked = None
        if mandatory and not channel.facade.events["basic_return"]:
            expected = publishes.expect_return(exchange, routing_key, body, record)
        try:
            number = raw.publish(exchange, routing_key, body, record, mandatory, timeout)
            if timeout is None or confirm_timeout is not None or not (socket := raw.socket_channel):
                acked = raw.confirmed(number, confirm_timeout)
            else:
                acked = socket.wait_unless_stalled(partial(raw.confirmed, number), timeout)
        finally:
            if expected is not None:
                returned = publishes.finish(expected, confirmed=acked is not None)
        if not acked:
            raise nack_error(exchange, routing_key, number, publishes.reason_for(number))
        if returned is not None:
            raise returned_error(returned)

    def _send_to_directory(
        self, exchange: str, routing_key: str, body: bytes, record: Any, mandatory: bool = False,
        timeout: float | None = None,
    ) -> None:  # fmt: skip
        """Publish to a shared directory, whose broker has answered when `publish` returns."""
        raw, publishes = self._channel.transport, self._channel.publishes
        expected, is_answered = publishes.expect_return(exchange, routing_key, body, record), False
        try:
            raw.publish(exchange, routing_key, body, record, mandatory, timeout)
            is_answered = True
        finally:
            returned = publishes.finish(expected, is_answered)
        if returned is not None and _is_rejection(returned):
            raise nack_error(exchange, routing_key, 0)
        if returned is not None:
            raise returned_error(returned)

    def _send_first_unconfirmed(self, *message: Any) -> None:
        send = self._tracked().send
        self._rebind()  # later publishes call `send` directly
        send(*message)

    def _tracked(self) -> UnconfirmedPublishes:
        if self.unconfirmed is None:
            from .unconfirmed import UnconfirmedPublishes  # noqa: PLC0415 -- often not needed

            created = UnconfirmedPublishes(self._channel, self)
            if self.unconfirmed is None:  # another thread may have been faster
                self.unconfirmed = created
        return self.unconfirmed

    # -- Returns

    def _on_refused(self, message: PublishedMessage, returned: Returned | None) -> None:
        """Make a publish raise what a broker in this process has just decided."""
        if returned is None:
            raise nack_error(message.exchange, message.routing_key, 0)
        if not self._channel.has_return_callbacks:
            raise returned_error(returned)
        self._tracked().hold()  # so that closing calls the callbacks, unless `drain_events` has

    def on_returned(self, returned: Returned) -> None:
        """Pass a returned message to the callbacks, to its publisher, or to a later call."""
        channel, publishes = self._channel, self._channel.publishes
        if _is_rejection(returned):
            publishes.record_return(returned)
        elif channel.has_return_callbacks or not self.reports_failures:
            if (error := channel.dispatch_return(returned)) is not None:
                raise error
        elif not publishes.record_return(returned) and (
            self.unconfirmed is not None or channel.transaction.enabled
        ):
            self._tracked().on_returned(returned)
            if not channel.confirming:
                channel.session.on_returned()

    def raise_returns(self) -> None:
        """Raise for the messages that a commit has just returned."""
        channel = self._channel
        if self.reports_failures and not channel.has_return_callbacks:
            if (local := channel.transport.local_channel) is not None:
                local.read_confirms()
            if self.unconfirmed:
                self.unconfirmed.check()

    # -- Waiting

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> None:
        """Wait for confirms, and raise if a message has failed. See `Channel.wait_for_confirms`."""
        if not self.reports_failures:
            raise ValueError(
                "there are no confirms to wait for: remove confirm_publish=False, or call "
                "confirm_select() before publishing"
            )
        if self.unconfirmed is not None:
            self.unconfirmed.wait(outstanding, timeout, timeout)
            self.unconfirmed.check_other_threads(is_complete=not outstanding)
        channel, raw = self._channel, self._channel.transport
        if channel.transaction.enabled or (raw.closed and self.unconfirmed is not None):
            return
        if channel.confirming:  # a publish whose `confirm_timeout` has expired leaves its confirm
            is_stored = not raw.wait_for_confirms(outstanding, timeout)
        elif raw.local_channel is not None or (
            raw.socket_channel and raw.socket_channel.returns_rejected
        ):
            raw = channel.usable_transport
            directory = raw.local_channel or raw.socket_channel
            is_stored = directory is None or directory.confirm_earlier(timeout)
        else:
            return
        if not is_stored:
            raise MessageNacked("the broker could not store all messages")

    def wait_before_probe(self) -> None:
        """Wait for RabbitMQ's confirms before a passive declaration, which may close the channel.

        Its queues answer a publish asynchronously, so a nack could be lost with the channel.
        """
        raw = self._channel.transport
        if self.unconfirmed and (socket := raw.socket_channel) and socket.may_be_clustered():
            raw.wait_for_answers(0)

    def finish(self) -> None:
        """Wait a limited time for all confirms, and raise if any message has failed."""
        if self.unconfirmed is not None:
            finish_all([self.unconfirmed])


def _is_rejection(returned: Returned) -> bool:
    """Return whether a return stands for a nack. See `SocketChannel.returns_rejected`."""
    return returned.reply_code == PreconditionFailed.reply_code
