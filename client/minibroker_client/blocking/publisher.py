"""Publishing on a blocking channel, and how the application learns that a message has failed.

| Mode | `publish` returns when | A failure is raised by |
| --- | --- | --- |
| default, in process or on a shared directory | the broker has accepted the message | the call |
| default elsewhere, and confirm mode | the message is confirmed | the call |
| in a batch | its `Window` has room | the end of the batch |
| `confirm_window` | the channel's `SharedWindow` has room | a later call |
| `confirm_publish=False` | the operating system has the message | no call |
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from ..exceptions import (
    ChannelException,
    MessageNacked,
    MessageReturned,
    MiniBrokerClientError,
    PreconditionFailed,
    RecoveryIncomplete,
)
from ..lifecycle.failures import failed_message, name_messages, state_after
from ..lifecycle.named_queues import OwnQueue, requires_queue
from ..lifecycle.reply_texts import is_channel_closed
from ..message import returned_error
from ..transport.base import PublishedMessage, Returned
from ..transport.deadlines import ReplyDeadline
from ..transport.publishes import default_mandatory, nack_error
from ..transport.steps import run
from .channel_lifecycle import BlockingChannelLifecycle
from .closing import finish_all
from .confirms import Confirms, Content

if TYPE_CHECKING:
    from .shared_window import SharedWindow
    from .window import Window

type Attempt = tuple[str, str, bytes, Any, bool, float | None, float | None]
"""`Content`, followed by `timeout` and `confirm_timeout`."""
_batches: ContextVar[tuple[Window, ...]] = ContextVar("batches", default=())
"""The batches that this thread, greenlet or task has opened or inherited, innermost first."""


class Publisher:
    """The publishing half of a `Channel`. Thread-safe.

    Args:
        channel: The channel's state.
        attempt: Called with an `Attempt` to publish it once, in the channel's current mode.
        rebind: Called when `choose_send` has a new result although the channel's state is the same.
    """

    __slots__ = (
        "_attempt", "_channel", "_has_had_batch", "_open_batches", "_rebind",
        "_shared", "confirms", "default_mandatory", "topology",
    )  # fmt: skip

    def __init__(
        self,
        channel: BlockingChannelLifecycle,
        attempt: Callable[[*Attempt], None],
        rebind: Callable[[], None],
    ) -> None:
        self._channel, self._attempt, self._rebind = channel, attempt, rebind
        self.confirms = Confirms(channel, self.on_returned)
        self.topology = channel.session.topology
        self.default_mandatory = False
        """The default of `mandatory` for a message that is addressed to a named queue."""
        self._open_batches: set[Window] = set()
        """The batches of all threads."""
        self._has_had_batch = False
        """Never reset, because threads that begin and end batches would race to rebind."""
        self._shared: SharedWindow | None = None

    @property
    def reports_failures(self) -> bool:
        """Whether the application learns of each failed publish, unlike with fire and forget."""
        channel = self._channel
        return channel.confirming or channel.engine.settings.confirm_publish is None

    def on_state_change(self) -> None:
        """Update what depends on the channel's modes and its transport channel."""
        channel, connection = self._channel, self._channel.engine.connection
        has_outbox = connection.buffer is not None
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
        if not channel.confirming:
            if raw.local_channel is not None or not (
                self.reports_failures and channel.engine.connection.capabilities.confirms
            ):
                return raw.publish
            if raw.socket_channel is not None and raw.socket_channel.returns_rejected:
                return self._send_to_directory
        elif self._shared is None and (size := channel.engine.settings.confirm_window):
            from .shared_window import SharedWindow  # noqa: PLC0415 -- often not needed

            self._shared = SharedWindow(channel, self.confirms, size)
        if self._has_had_batch:
            return self._send_in_any_batch
        return self.confirms.send if self._shared is None else self._shared.send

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
            self.confirms.expects_returns = True
        attempt = exchange, routing_key, body, record, mandatory, timeout, confirm_timeout
        try:
            self._attempt(*attempt)
        except MiniBrokerClientError as error:
            if not self.handle_failure(error, is_implied, attempt):
                raise

    def handle_failure(
        self, error: MiniBrokerClientError, is_implied: bool, attempt: Attempt
    ) -> bool:
        """Handle the error of a publish, and return whether the call may return nevertheless.

        `is_implied` is whether the application has left `mandatory` at its default.
        """
        channel = self._channel
        if self._is_collateral(error):
            try:
                self._attempt(*attempt)
            except MiniBrokerClientError as again:
                if not self.handle_failure(again, is_implied, attempt):
                    raise
            return True
        if isinstance(error, MessageReturned) and not error.failed_messages:
            if channel.call_return_callbacks(error) is None:
                return True
            with ReplyDeadline(attempt[5]):
                has_queue = is_implied and run(channel.declare_again(*attempt[:2]))
            if has_queue:
                try:
                    self._attempt(*attempt)
                except MiniBrokerClientError as again:
                    if not self._describe_or_defer(again, attempt):
                        raise
                return True
        return self._describe_or_defer(error, attempt)

    def _is_collateral(self, error: MiniBrokerClientError) -> bool:
        """Return whether a call has failed because another call closed the channel."""
        channel, raw = self._channel, self._channel.transport
        if not is_channel_closed(error) or channel.closed or raw.lost:
            return False
        if channel.transaction.enabled or error.failed_messages:
            return False
        if raw.closed:  # the thread that has received the cause may not have recorded it yet
            channel.fail(raw)
        return channel.engine.connection.buffer is None

    def _describe_or_defer(self, error: MiniBrokerClientError, attempt: Attempt) -> bool:
        """Add a publish's message to its error, and return whether a batch will raise it."""
        if error.failed_messages or isinstance(error, RecoveryIncomplete):
            return False
        if self._shared and (lost := self._shared.take_lost()):
            name_messages(error, [*lost, failed_message("unknown", *attempt[:4])])
            return False
        state, is_rejection = state_after(error), isinstance(error, MessageNacked | MessageReturned)
        batch = self.current_batch() if attempt[6] is None else None
        socket = self._channel.transport.socket_channel
        is_pipelined = batch is not None and socket is not None and not socket.returns_rejected
        if is_pipelined and isinstance(error, ChannelException) and not is_rejection:
            state = "unsent"  # the server has closed the channel because of an earlier call
        error.failed_messages = (failed_message(state, *attempt[:4]),)
        # Retrying would wait for room in a full queue, which only confirm mode asks for.
        error._is_final = isinstance(error, MessageNacked) and self._has_default_mode
        if batch is None or not is_rejection:
            return False
        batch.defer(error)
        return True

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
        channel, socket = self._channel, self._channel.transport.socket_channel
        if self.choose_send() in (channel.transport.publish, self._send_to_directory):
            if confirm_timeout and socket is not None and socket.returns_rejected:
                socket.wait_while_blocked(timeout, message[3])
                timeout = confirm_timeout  # a shared directory answers within `send`
            send(*message, timeout)
            self.wait_for_disk(confirm_timeout)
            return
        capabilities = channel.engine.connection.capabilities
        if capabilities._is_backend:  # it may wait for the confirm in `publish`
            timeout = min(timeout or confirm_timeout, confirm_timeout)
        elif confirm_timeout and socket is not None:
            socket.wait_while_blocked(timeout, message[3])  # `confirm_timeout` begins after this
            timeout = min(timeout or confirm_timeout, confirm_timeout)
        self.confirms.send(*message, timeout, confirm_timeout)

    def _send_to_directory(
        self, exchange: str, routing_key: str, body: bytes, record: Any, mandatory: bool = False,
        timeout: float | None = None,
    ) -> None:  # fmt: skip
        """Publish to a shared directory, whose broker has answered when `publish` returns."""
        if self.confirms.sends_on_trial((exchange, routing_key, body, record, mandatory), timeout):
            return
        if timeout is not None and (batch := self.current_batch()) is not None:
            batch.timeout = timeout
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

    # -- Batches

    def begin_batch(self, size: int) -> Window:
        """Let this thread's publishes run ahead of their confirms, until `end_batch`."""
        from .window import Window  # noqa: PLC0415 -- often not needed

        window = Window(self._channel, self.confirms, size)
        self.confirms.add_thread()
        _batches.set((window, *_batches.get()))
        self._open_batches.add(window)
        self._channel.session.windows[window] = None
        if not self._has_had_batch:
            self._has_had_batch = True
            self._rebind()
        return window

    def end_batch(self, window: Window) -> None:
        """End a batch."""
        self._channel.session.windows.pop(window, None)
        self._open_batches.discard(window)
        _batches.set(tuple(each for each in _batches.get() if each is not window))

    def current_batch(self) -> Window | None:
        """Return this thread's innermost batch on the channel, if it has one."""
        for window in _batches.get():
            if window in self._open_batches and window.owner == threading.get_ident():
                return window
        return None

    def _send_in_any_batch(self, *message: Any) -> None:
        """Publish a message in this thread's batch, or as usual if it has none."""
        if (batch := self.current_batch()) is not None:
            batch.send(*message)
        else:
            (self.confirms if self._shared is None else self._shared).send(*message)

    def _own_windows(self) -> list[Window]:
        """Return the windows that may hold this thread's messages, oldest first."""
        thread = threading.get_ident()
        batches = [
            each for each in reversed(_batches.get())
            if each in self._open_batches and each.owner == thread
        ]  # fmt: skip
        return batches if self._shared is None else [self._shared, *batches]

    # -- Returns

    def _on_refused(self, message: PublishedMessage, returned: Returned | None) -> None:
        """Make a publish raise what a broker in this process has just decided."""
        if returned is None:
            raise nack_error(message.exchange, message.routing_key, 0)
        raise returned_error(returned)

    def on_returned(self, returned: Returned) -> None:
        """Pass a returned message to the callbacks, to its publisher, or to its commit."""
        channel, publishes = self._channel, self._channel.publishes
        if _is_rejection(returned):
            publishes.record_return(returned)
        elif channel.has_return_callbacks or not self.reports_failures:
            if (error := channel.dispatch_return(returned)) is not None:
                raise error
        elif not publishes.record_return(returned):
            channel.transaction.record_return(returned)

    def raise_returns(self) -> None:
        """Raise for the messages that a commit has just returned."""
        if self.reports_failures and (local := self._channel.transport.local_channel) is not None:
            local.read_confirms()
        self._channel.transaction.raise_returns()

    # -- Waiting

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> None:
        """Wait for confirms, and raise if a message has failed. See `Channel.wait_for_confirms`."""
        if not self.reports_failures:
            raise ValueError(
                "there are no confirms to wait for: remove confirm_publish=False, or call "
                "confirm_select() before publishing"
            )
        for window in self._own_windows():
            window.wait_for_confirms(outstanding, timeout)
        self.confirms.wait_for_abandoned(timeout)
        self.wait_for_disk(timeout)

    def wait_for_disk(self, timeout: float | None) -> None:
        """Wait until a data directory has synced the messages that were sent without confirms."""
        channel, raw = self._channel, self._channel.transport
        if channel.confirming or channel.transaction.enabled or not self.reports_failures:
            return
        if not (raw.local_channel or (raw.socket_channel and raw.socket_channel.returns_rejected)):
            return
        raw = channel.usable_transport
        directory = raw.local_channel or raw.socket_channel
        try:
            if directory is not None and not directory.confirm_earlier(timeout):
                raise MessageNacked("the broker could not store all messages")
        except MiniBrokerClientError as error:
            if not self._is_collateral(error):
                raise
            self.wait_for_disk(timeout)

    def wait_before_probe(self) -> None:
        """Wait for pipelined publishes, which a failed passive declaration leaves unknown."""
        for window in self._own_windows():
            window.wait_before_probe()

    def finish(self) -> None:
        """Wait a limited time for pipelined publishes, and raise if any message has failed."""
        finish_all(self._own_windows())


def _is_rejection(returned: Returned) -> bool:
    """Return whether a return stands for a nack. See `SocketChannel.returns_rejected`."""
    return returned.reply_code == PreconditionFailed.reply_code
