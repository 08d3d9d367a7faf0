"""The publishes of a blocking channel that have returned before the broker confirmed them.

Each message is kept until its confirm is read. If it fails, it is sent again if it was published
with `retry=True` or if its queue can be declared again, and otherwise reported exactly once: by a
later call, or in the log if there is none. See "Publishing" in docs/design/client.md.
"""

from __future__ import annotations

import threading
from collections import deque
from copy import copy
from dataclasses import replace
from functools import partial
from math import inf
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from minibroker.common import forks
from minibroker.common.real_time import monotonic
from minibroker.common.signals import reraise_interrupt, suppress_errors
from minibroker.wire.amqp import spec

from ..exceptions import (
    AMQPError,
    FailedMessage,
    MessageNacked,
    MiniBrokerClientError,
    OperationalError,
    PublisherBlocked,
    RecoverableConnectionError,
)
from ..lifecycle.failures import failed_message, name_messages
from ..message import returned_error
from ..transport.base import ClientChannel, Returned
from ..transport.deadlines import ReadInterrupted, time_until
from ..transport.method_fields import body_bytes
from ..transport.publishes import NACK_HINT, with_reason
from ..transport.steps import run
from . import closing
from .channel_lifecycle import BlockingChannelLifecycle
from .closing import log_unreported
from .ensuring import call_by_policy
from .retry import RetryPolicy

if TYPE_CHECKING:
    from .publisher import Publisher

type Sent = tuple[str, str, bytes, Any, bool, RetryPolicy | None]
"""A message's exchange, routing key, body, properties, `mandatory` flag and retry policy."""
DEFAULT_WINDOW = 4096
"""The number of unconfirmed messages at which a publish waits, unless the program sets one."""
MAX_BYTES = 32 << 20
"""The size of the unconfirmed bodies at which a publish waits for half of the confirms."""
READ_INTERVAL = 0.001
"""Seconds for which a fast publisher does not read confirms, because that is a system call."""
_NOTHING_TO_REVIVE = SimpleNamespace(revive=lambda _: None)
_awaiting_confirms: set[UnconfirmedPublishes] = set()
"""Keeps unclosed connections alive: closing a socket with unread confirms discards its output."""


class _PublishingThread(threading.local):
    """A thread's view of a channel that it may share with other threads."""

    reports: int | None = None
    """The channel's count of reported errors when this thread began to publish. `None` if the
    thread has not published since its last wait.
    """


class UnconfirmedPublishes:
    """One channel's unconfirmed messages, across all of its transport channels. Thread-safe."""

    _is_constructed = False
    """Stays false for `__del__` if a signal handler raises in the constructor."""

    def __init__(self, channel: BlockingChannelLifecycle, publisher: Publisher) -> None:
        self._channel, self._publisher = channel, publisher
        self._engine = channel.engine
        self._current: tuple[ClientChannel, dict[int, Sent]] = channel.transport, {}
        """A transport channel, and its unconfirmed messages by sequence number."""
        self._prepared: ClientChannel | None = None
        self._size = 0
        self._next_read = 0.0
        """The time from which a publish first checks the earlier ones. 0 forces that."""
        self.is_held = False
        self._backlog: deque[Sent] = deque()
        """The messages to send again, ahead of any new ones."""
        self._returns: deque[Returned] = deque()
        self._failures: list[tuple[MiniBrokerClientError, FailedMessage]] = []
        self._reports = 0
        self._last_reported: MiniBrokerClientError | None = None
        self._thread = _PublishingThread()
        self._lock = threading.RLock()
        """Held while a message moves to `_failures` or `_backlog`. Never held during a wait."""
        self._is_constructed = True
        forks.on_fork(self._forget)
        closing.finish_at_exit(self)

    def __bool__(self) -> bool:
        """Return whether any message is unconfirmed, or has failed and is not yet reported."""
        return bool(self._current[1] or self._backlog or self._returns or self._failures)

    # -- Publishing

    def send(
        self, exchange: str, routing_key: str, body: bytes, record: Any, mandatory: bool = False,
        timeout: float | None = None,
    ) -> None:  # fmt: skip
        """Publish a message, and wait for half of the confirms if the window is full."""
        if body.__class__ is not bytes:
            body = body_bytes(body)
        raw, sent = self._current
        message = exchange, routing_key, body, record, mandatory, self._engine.scope.policy
        if monotonic() >= self._next_read or raw.closed or raw.publish_tracker.nacked:
            self._before_send(message, timeout)
            raw, sent = self._current
        if self._thread.reports is None:
            self._thread.reports = self._reports
        sent[raw.publish(exchange, routing_key, body, record, mandatory, timeout)] = message
        self._size += len(body)
        if not self.is_held:
            self.hold()
        window = self._publisher.window or DEFAULT_WINDOW
        if len(sent) >= window or self._size >= MAX_BYTES:
            self._make_room(window, timeout)
        if raw.closed:  # another thread may have collected its messages already
            self._collect(raw, sent)

    def _before_send(self, message: Sent, timeout: float | None) -> None:
        """Raise the failures of earlier messages, or send them again."""
        gate, raw = self._channel.session.closing, self._current[0]
        if gate.acquire(timeout=closing.CONFIRM_TIMEOUT):
            gate.release()
        if not self._channel.confirming:  # with a window, only a wait reports nacks and returns
            self._read()
            if raw.closed or raw.publish_tracker.nacked or self._returns or self._failures:
                self.check(message, timeout)
        if raw.closed or raw is not self._prepared or self._backlog:
            self._collect(*self._current)
            if any(each.state == "unknown" for _, each in self._failures):
                self._raise_failures(message)
            self.resend(timeout)
        self._next_read = monotonic() + READ_INTERVAL

    def _make_room(self, window: int, timeout: float | None) -> None:
        raw, sent = self._current
        if raw.unconfirmed < window and self._size < MAX_BYTES:
            if len(sent) >= 2 * window:
                self._collect(raw, sent)
            return
        half = min(window, len(sent)) // 2
        with suppress_errors(AMQPError):  # `check` reports it, unless the messages are sent again
            if timeout is not None and (socket := raw.socket_channel):
                socket.wait_unless_stalled(partial(raw.wait_for_answers, half), timeout)
            raw.wait_for_answers(half)
        self.check(None, timeout)

    def resend(self, timeout: float | None) -> None:
        """Move to the channel's current transport channel, and send the backlog on it."""
        raw = self._channel.usable_transport
        if raw is not self._prepared:
            self._prepare(raw)
        with self._lock:
            if raw is not self._current[0]:
                self._collect(*self._current)
                self._current = raw, {}
            sent = self._current[1]
        while self._backlog:
            try:
                message = self._backlog.popleft()
            except IndexError:  # another thread has taken it
                return
            try:
                sent[raw.publish(*message[:5], timeout)] = message
            except BaseException:
                self._backlog.appendleft(message)
                raise
            self.hold()

    def resume(self) -> None:
        """Send the messages with `retry=True` again after a reconnect, unless that has to wait."""
        self._read()
        self._collect(*self._current)
        if self._backlog and not self._channel.transaction.enabled:
            with suppress_errors(PublisherBlocked):
                self.resend(0)

    def _prepare(self, raw: ClientChannel) -> None:
        raw.publish_tracker.expect_unawaited_return()
        socket = raw.socket_channel
        if not self._channel.confirming:
            if socket is None:
                raw.call(spec.ConfirmSelect())
            else:
                socket.select_background_confirms()
        if socket is not None:
            from ..network.background import background  # noqa: PLC0415 -- only for sockets

            background.add(self)
        self._prepared = raw

    def has_selected_confirms(self, raw: ClientChannel) -> bool:
        """Return whether a transport channel was put in confirm mode for these publishes."""
        return raw is self._prepared

    def hold(self) -> None:
        """Make closing and the exit check these publishes, even if the channel is unreferenced."""
        self.is_held = True
        self._channel.session.unconfirmed.add(self)
        if self._current[0].socket_channel is not None:
            _awaiting_confirms.add(self)

    def stop_other_threads(self) -> None:
        """Make other threads' publishes wait from now on, so that the exit's wait can end."""
        self._channel.session.closing.acquire(blocking=False)

    def _release(self) -> None:
        self.is_held = False
        _awaiting_confirms.discard(self)
        self._channel.session.unconfirmed.discard(self)
        if self:  # another thread has just published
            self.hold()

    # -- Outcomes

    def on_returned(self, returned: Returned) -> None:
        """Record a return that no callback handles."""
        self._returns.append(returned)
        self._next_read = 0
        self.hold()

    def _read(self) -> None:
        """Receive the confirms and returns that have arrived."""
        raw = self._current[0]
        if (reader := raw.socket_channel or raw.local_channel) is not None:
            reader.read_confirms()

    def _collect(self, raw: ClientChannel, sent: dict[int, Sent]) -> None:
        """Remove the messages from `sent` whose outcome is known, or never will be."""
        with self._lock:
            is_closed, again = raw.closed, []
            reason, tracker = None, raw.publish_tracker
            for number, message in list(sent.items()):
                # A backend's own `answer` may wait, and a third-party channel has an empty tracker.
                answer = (tracker if tracker.last else raw).answer(number)
                if (answer is None and not is_closed) or sent.pop(number, None) is None or answer:
                    continue
                if answer is False:
                    nack = MessageNacked(tracker.reason_for(number), number)
                    self._failures.append((nack, failed_message("rejected", *message[:4])))
                elif message[5] is not None and raw.lost:
                    again.append(message)
                else:
                    reason = reason or _reason_for_close(raw)
                    self._failures.append((reason, failed_message("unknown", *message[:4])))
            self._backlog.extendleft(reversed(again))
            self._size = sum(len(each[2]) for each in list(self._current[1].values()))
            if self._failures or self._backlog:
                self._next_read = 0

    def _declare_missing_queues(self, timeout: float | None) -> None:
        """Send the returned messages again whose queues the program has described."""
        channel, raw = self._channel, self._current[0]
        destinations = {(each.message.exchange, each.message.routing_key) for each in self._returns}
        if self._publisher.expects_returns or not any(
            channel.can_declare_again(*at) for at in destinations
        ):
            return
        self._wait_for_returns(raw, timeout)  # so that no later message overtakes them
        destinations = {(each.message.exchange, each.message.routing_key) for each in self._returns}
        declared = {at for at in destinations if run(channel.declare_again(*at))}
        with self._lock:
            for _ in range(len(self._returns)):
                message = (returned := self._returns.popleft()).message
                if (at := (message.exchange, message.routing_key)) in declared:
                    policy = self._engine.scope.policy
                    self._backlog.append((*at, message.body, message.properties, True, policy))
                else:
                    self._returns.append(returned)
        self.resend(timeout)
        self._wait_for_returns(self._current[0], timeout)

    def _wait_for_returns(self, raw: ClientChannel, timeout: float | None) -> None:
        raw.wait_for_answers(0, timeout)
        self._read()

    # -- Reporting

    def check(self, unsent: Sent | None = None, timeout: float | None = None) -> None:
        """Raise if any message has failed. `unsent` is the message that the caller was to send."""
        self._read()
        if self._returns:
            with suppress_errors(AMQPError, PublisherBlocked, TimeoutError):  # reported below
                self._declare_missing_queues(timeout)
        self._collect(*self._current)
        self._raise_failures(unsent)

    def check_returns(self) -> None:
        """Call `check` if a message was returned."""
        if self._returns:
            self.check(None, closing.CONFIRM_TIMEOUT)

    def _raise_failures(self, unsent: Sent | None = None) -> None:
        if (error := self._take_error(unsent)) is not None:
            raise error

    def _take_error(self, unsent: Sent | None = None) -> MiniBrokerClientError | None:
        """Remove all failures, and return one error that names their messages."""
        with self._lock:
            while self._returns:
                returned = self._returns.popleft()
                message = returned.message
                content = message.exchange, message.routing_key, message.body, message.properties
                failed = failed_message("rejected", *content)
                self._failures.append((returned_error(returned), failed))
            failures, self._failures = self._failures, []
            if not failures:
                return None
            self._count_report(failures[0][0])
        error, messages = failures[0][0], [message for _, message in failures]
        if isinstance(error, MessageNacked):
            reasons = [str(each) for each, _ in failures if isinstance(each, MessageNacked)]
            text = f"the broker rejected {len(reasons)} messages: {reasons[-1] or NACK_HINT}"
            error = MessageNacked(text, error.delivery_tag)
        if unsent is not None:
            messages.append(failed_message("unsent", *unsent[:4]))
        name_messages(error, messages)
        return error

    def take_lost(self) -> list[FailedMessage]:
        """Remove and return the messages that were lost to the error which a publish has raised."""
        self._collect(*self._current)
        with self._lock:
            lost = [each for each in self._failures if each[1].state == "unknown"]
            self._failures = [each for each in self._failures if each[1].state != "unknown"]
            if lost:
                self._count_report(lost[0][0])
        return [message for _, message in lost]

    def _count_report(self, error: MiniBrokerClientError) -> None:
        """Record that this thread receives an error, which may concern other threads' messages."""
        self._reports, self._last_reported = self._reports + 1, copy(error)
        if self._thread.reports is not None:
            self._thread.reports = self._reports if self else None

    def check_other_threads(self, is_complete: bool) -> None:
        """Raise if another thread has received an error since this thread began to publish.

        `is_complete` is whether this thread has waited for all of its messages.
        """
        reports, current = self._thread.reports, self._reports
        if reports is None:
            return
        self._thread.reports = None if is_complete else current
        if reports != current and self._last_reported is not None:
            error = copy(self._last_reported)
            error._is_final = True
            error._earlier = (
                " (another thread has received the failed_messages, which may include this "
                "thread's. Give each thread its own channel to keep their errors apart)"
            )
            raise error

    # -- Waiting

    def wait(
        self,
        outstanding: int,
        timeout: float | None,
        resend_timeout: float | None,
        unsent: Sent | None = None,
    ) -> None:
        """Wait for confirms and raise any failures. Reconnects for messages with `retry=True`."""
        attempt = partial(self._wait_once, outstanding, timeout)
        try:
            attempt()
        except RecoverableConnectionError:
            policy = self._backlog[0][5] if self._backlog else None
            if policy is None or resend_timeout == 0 or self._channel.closed:
                raise
            limits = [each for each in (policy.timeout, resend_timeout) if each is not None]
            policy = replace(policy, timeout=min(limits, default=None))
            call_by_policy(self._engine, _NOTHING_TO_REVIVE, attempt, policy)
        self.check(unsent, timeout)

    def _wait_once(self, outstanding: int, timeout: float | None) -> None:
        self._collect(*self._current)
        if self._backlog:
            self.resend(timeout)
        raw, sent = self._current
        try:
            if sent:
                raw.wait_for_answers(outstanding, timeout)
        except AMQPError:
            self._collect(raw, sent)
            if self._backlog:
                raise

    def finish(self, end: float) -> MiniBrokerClientError | None:
        """Wait while confirms keep arriving or until `end`, and return the error to report."""
        # Within a retried call, this is a signal handler or a callback that wants to end it.
        resend_timeout = 0 if self._engine.is_retrying() else closing.RESEND_TIMEOUT
        error: MiniBrokerClientError | None = None
        try:
            while error is None:
                left = self._current[0].unconfirmed
                try:
                    self.wait(0, time_until(end), resend_timeout)
                    break
                except TimeoutError:
                    reraise_interrupt()
                    if self._current[0].unconfirmed >= left:
                        error = _silence_error(self._current[0])
                    end = monotonic() + closing.CONFIRM_TIMEOUT
        except MiniBrokerClientError as failure:
            error = failure
        except ReadInterrupted:  # closing must work in any signal handler, although it cannot wait
            if (error := self._give_up(None)) is not None:
                log_unreported("while closing in a signal handler", error)
            return None
        return self._give_up(error)

    def _give_up(self, error: MiniBrokerClientError | None) -> MiniBrokerClientError | None:
        """Forget all remaining messages, and return an error that names them, if there is one."""
        with self._lock:
            sent = self._current[1]
            remaining = [*sent.values(), *self._backlog]
            sent.clear()
            self._backlog.clear()
            other = self._take_error()
            self._thread.reports = None
        self._release()
        messages = [
            *(error.failed_messages if error else ()),
            *(other.failed_messages if other else ()),
            *(failed_message("unknown", *each[:4]) for each in remaining),
        ]
        if not messages:
            return None
        error = error or other or OperationalError("the broker has not confirmed every message")
        name_messages(error, messages)
        return error

    # -- `PolledConnection`

    def poll(self, now: float) -> bool:
        """Drop the confirmed messages of an idle publisher, so that its connection can be freed."""
        raw, sent = self._current
        socket = raw.socket_channel
        if self.is_held and socket is not None and now >= self._next_read + 1:
            has_returns = socket.read_confirms(dispatch=False)
            self._collect(raw, sent)
            if not (self or has_returns):
                self._release()
            elif not (sent or has_returns):
                _awaiting_confirms.discard(self)
        return False

    def next_poll_time(self) -> float:
        """Return infinity, because the polls for heartbeats and new connections are enough."""
        return inf

    def flush_at_exit(self) -> None:
        """Wait for the confirms at the exit of a `multiprocessing` child."""
        closing.finish_unclosed()

    def forked(self) -> None:
        """Do nothing, because `_forget` covers every transport."""

    def _forget(self, parent: int) -> None:
        """Leave the messages to the parent of a forked process."""
        forks.on_fork(self._forget)  # for the child's own forks
        self._lock = threading.RLock()
        self._give_up(None)

    def __del__(self) -> None:
        if self._is_constructed and self and (error := self._give_up(None)) is not None:
            log_unreported("a connection was not closed", error)


def _silence_error(raw: ClientChannel) -> OperationalError:
    text = f"the broker has not confirmed any message for {closing.CONFIRM_TIMEOUT:g} seconds"
    reason = None if raw.socket_channel is None else raw.socket_channel.blocked_reason
    return OperationalError(with_reason(text, reason or ""))


def _reason_for_close(raw: ClientChannel) -> MiniBrokerClientError:
    reason = raw.socket_channel and raw.socket_channel.take_close_reason()
    if isinstance(reason, MiniBrokerClientError):
        return copy(reason)  # another call may have raised the original
    return RecoverableConnectionError("the channel closed before all confirms had arrived")
