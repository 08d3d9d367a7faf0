"""Pipelining: publishes that return before their confirms, in a batch or with `confirm_window`.

Each message is kept until its confirm is read. If it fails, it is sent again if it was published
with `retry=True` or if its queue can be declared again, and is otherwise reported exactly once.
See "Publishing" in docs/design/client.md.
"""

from __future__ import annotations

import threading
from collections import deque
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from types import SimpleNamespace
from typing import Any, Literal

from minibroker.common import forks
from minibroker.common.real_time import monotonic
from minibroker.common.signals import reraise_interrupt, suppress_errors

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
from ..transport import deadlines
from ..transport.base import ClientChannel, Returned
from ..transport.deadlines import ReadInterrupted, time_until
from ..transport.method_fields import body_bytes
from ..transport.publishes import NACK_HINT, MandatoryPublish
from ..transport.steps import run
from . import closing
from .channel_lifecycle import BlockingChannelLifecycle
from .confirms import Confirms, silence_error, wait_within
from .ensuring import call_by_policy
from .retry import RetryPolicy

MAX_BYTES = 32 << 20
"""The size of the unconfirmed bodies at which a publish waits for half of the confirms."""
MAX_FAILURES = 10_000
"""The number of unreported failures at which a publish raises them, as it does at `MAX_BYTES`."""
_NOTHING_TO_REVIVE = SimpleNamespace(revive=lambda _: None)


@dataclass(slots=True, eq=False)
class Outgoing:
    """A message in a window, and its latest attempt."""

    exchange: str
    routing_key: str
    body: bytes
    properties: Any
    mandatory: bool
    policy: RetryPolicy | None
    raw: ClientChannel
    number: int = 0
    expected: MandatoryPublish | None = None
    returned: Returned | None = None
    """The return after which the message waits for its queue to be declared again."""
    was_returned: bool = False

    def failed(self, state: Literal["unsent", "rejected", "unknown"]) -> FailedMessage:
        """Describe the message for an error."""
        return failed_message(state, self.exchange, self.routing_key, self.body, self.properties)


class Window:
    """The unconfirmed messages of a batch. Thread-safe, because any thread may reconnect.

    Args:
        channel: The channel's state.
        confirms: The channel's confirm mode.
        size: The number of unconfirmed messages at which a publish waits for half of them.
    """

    def __init__(self, channel: BlockingChannelLifecycle, confirms: Confirms, size: int) -> None:
        self._channel, self._confirms, self._size = channel, confirms, size
        self.owner: int | None = threading.get_ident()
        """The thread whose publishes and whose `close` the window concerns, or `None` for all."""
        self.timeout: float | None = None
        """The timeout of the latest publish."""
        self._raw = channel.transport
        """The transport channel to which the backlog was last sent."""
        self._sent: deque[Outgoing] = deque()
        self._backlog: deque[Outgoing] = deque()
        """The messages to send again, ahead of any new ones."""
        self._failures: list[tuple[MiniBrokerClientError, FailedMessage]] = []
        self._sent_bytes = self._failed_bytes = 0
        self._lock = threading.RLock()
        """Held while a message moves to `_failures` or `_backlog`. Never held during a wait."""
        forks.on_fork(self._forget)

    def __bool__(self) -> bool:
        """Return whether any message is unconfirmed, or has failed and is not yet reported."""
        return bool(self._sent or self._backlog or self._failures)

    # -- Publishing

    def send(
        self, exchange: str, routing_key: str, body: bytes, record: Any, mandatory: bool = False,
        timeout: float | None = None,
    ) -> None:  # fmt: skip
        """Publish a message, and wait for half of the confirms if the window is full."""
        if body.__class__ is not bytes:
            body = body_bytes(body)
        channel, self.timeout = self._channel, timeout
        raw, policy = channel.transport, channel.engine.scope.policy
        message = Outgoing(exchange, routing_key, body, record, mandatory, policy, raw)
        if raw is not self._raw or raw.closed or self._backlog:
            self._catch_up(message, timeout)
        self._start(message, timeout)
        if len(self._sent) >= self._size or self._sent_bytes >= MAX_BYTES:
            self._make_room(message, timeout)

    def _start(self, message: Outgoing, timeout: float | None) -> None:
        raw = message.raw = self._raw
        if raw is not self._confirms.selected:
            self._confirms.select(raw)
        exchange, routing_key, body = message.exchange, message.routing_key, message.body
        expected = None
        if message.mandatory and not self._channel.has_return_callbacks:
            expected = raw.publish_tracker.expect_return(
                exchange, routing_key, body, message.properties
            )
        try:
            message.number = raw.publish(
                exchange, routing_key, body, message.properties, message.mandatory, timeout
            )
        except BaseException:
            if expected is not None:
                raw.publish_tracker.finish(expected, confirmed=False)
            raise
        message.expected = expected
        self._sent.append(message)
        self._sent_bytes += len(body)

    def _catch_up(self, unsent: Outgoing, timeout: float | None) -> None:
        """Send the earlier messages again that must stay ahead of a new one."""
        self._resend(timeout)

    def _make_room(self, latest: Outgoing, timeout: float | None) -> None:
        wait = partial(self._wait_for_answers, min(self._size, len(self._sent)) // 2)
        try:
            wait(None) if timeout is None else wait_within(self._raw, wait, timeout)
        except OperationalError:
            self._drop(latest)  # the publish reports it
            self._confirms.abandoned.append((latest.raw, latest.number))
            raise
        self._limit_failures()

    def _resend(self, timeout: float | None) -> None:
        """Move to the channel's current transport channel, and send the backlog on it."""
        self._wait_for_answers(0, timeout)  # so that no message overtakes a returned one
        self._raw = self._channel.usable_transport
        has_queue: dict[tuple[str, str], bool] = {}
        while self._backlog:
            try:
                message = self._backlog.popleft()
            except IndexError:  # another thread has taken it
                return
            try:
                if (returned := message.returned) is not None:
                    at = message.exchange, message.routing_key
                    if at not in has_queue:
                        has_queue[at] = run(self._channel.declare_again(*at))
                    if not has_queue[at]:
                        self._fail(returned_error(returned), message.failed("rejected"))
                        continue
                    message.returned = None
                self._start(message, timeout)
            except BaseException:
                self._backlog.appendleft(message)
                raise

    def resume(self) -> None:
        """Send the messages with `retry=True` again after a reconnect, unless that has to wait."""
        self._collect()
        if self._backlog and not self._channel.transaction.enabled:
            with suppress_errors(PublisherBlocked, TimeoutError):
                self._resend(0)

    # -- Outcomes

    def _wait_for_answers(self, outstanding: int, timeout: float | None) -> None:
        """Wait for the outcome of all but the latest `outstanding` messages, and collect it."""
        end = None if timeout is None else monotonic() + timeout
        due = list(self._sent)
        for each in reversed(due[: max(0, len(due) - outstanding)]):  # the last is usually enough
            tracker = each.raw.publish_tracker
            if each.number in tracker.outstanding or not tracker.last:
                try:
                    each.raw.wait_for_answer(each.number, time_until(end))
                except AMQPError:
                    if not each.raw.closed:
                        raise
        self._collect()

    def _collect(self) -> None:
        """Remove the oldest messages, as far as their outcome is known or never will be."""
        sent = self._sent
        with self._lock:
            while sent:
                message = sent[0]
                raw = message.raw
                is_closed, tracker = raw.closed, raw.publish_tracker
                # A backend's own `answer` may wait, and a third-party channel has an empty tracker.
                answer = (tracker if tracker.last else raw).answer(message.number)
                if answer is None and not is_closed:
                    break
                if not sent or sent[0] is not message:  # a signal handler has collected it
                    continue
                self._sent_bytes -= len(sent.popleft().body)
                expected = message.expected
                if expected and (returned := tracker.finish(expected, answer is not None)):
                    self._on_returned(message, returned)
                elif not answer:
                    self._on_not_acked(message, answer)

    def _on_returned(self, message: Outgoing, returned: Returned) -> None:
        channel = self._channel
        # Returns are matched by content, which does not include most properties.
        message.properties = returned.message.properties
        is_final = message.was_returned or self._confirms.expects_returns
        if is_final or not channel.can_declare_again(message.exchange, message.routing_key):
            self._fail(returned_error(returned), message.failed("rejected"))
        else:
            message.returned, message.was_returned = returned, True
            self._backlog.append(message)

    def _on_not_acked(self, message: Outgoing, answer: bool | None) -> None:
        raw, number = message.raw, message.number
        if answer is False:
            nack = MessageNacked(raw.publish_tracker.reason_for(number), number)
            self._fail(nack, message.failed("rejected"))
        elif message.policy is not None and raw.lost:
            self._backlog.append(message)
        else:
            self._fail(_reason_for_close(raw), message.failed("unknown"))

    def _fail(self, error: MiniBrokerClientError, message: FailedMessage) -> None:
        with self._lock:
            self._failures.append((error, message))
            self._failed_bytes += len(message.message.body)

    # -- Reporting

    def defer(self, error: MiniBrokerClientError) -> None:
        """Record the rejection of a publish whose broker has answered it at once."""
        self._fail(error.with_traceback(None), error.failed_messages[0])
        self._limit_failures()

    def _limit_failures(self) -> None:
        if len(self._failures) >= MAX_FAILURES or self._failed_bytes >= MAX_BYTES:
            self._raise_failures()

    def _raise_failures(self, unsent: Outgoing | None = None) -> None:
        if (error := self._take_error(unsent)) is not None:
            raise error

    def _take_error(self, unsent: Outgoing | None = None) -> MiniBrokerClientError | None:
        """Remove all failures, and return one error that names their messages."""
        with self._lock:
            failures, self._failures, self._failed_bytes = self._failures, [], 0
        if not failures:
            return None
        error, messages = copy(failures[0][0]), [message for _, message in failures]
        if isinstance(error, MessageNacked):
            reasons = [each.args[0] for each, _ in failures if isinstance(each, MessageNacked)]
            text = f"the broker rejected {len(reasons)} messages: {reasons[-1] or NACK_HINT}"
            error = MessageNacked(text, error.delivery_tag)
        name_messages(error, messages if unsent is None else [*messages, unsent.failed("unsent")])
        return error

    # -- Waiting

    def wait_for_confirms(self, outstanding: int, timeout: float | None) -> None:
        """Wait for confirms and raise any failures. Reconnects for messages with `retry=True`."""
        self._wait(outstanding, timeout, timeout)

    def _wait(self, outstanding: int, timeout: float | None, resend_timeout: float | None) -> None:
        attempt = partial(self._wait_once, outstanding, timeout)
        try:
            attempt()
        except RecoverableConnectionError:
            policy = next(filter(None, (each.policy for each in self._backlog.copy())), None)
            if policy is None or resend_timeout == 0 or self._channel.closed:
                raise
            limits = [each for each in (policy.timeout, resend_timeout) if each is not None]
            policy = replace(policy, timeout=min(limits, default=None))
            call_by_policy(self._channel.engine, _NOTHING_TO_REVIVE, attempt, policy)
        if (reader := self._raw.socket_channel or self._raw.local_channel) is not None:
            reader.read_confirms()  # for the return callbacks
        self._raise_failures()

    def _wait_once(self, outstanding: int, timeout: float | None) -> None:
        self._wait_for_answers(outstanding, timeout)
        while self._backlog:
            self._resend(timeout)
            self._wait_for_answers(outstanding, timeout)

    def wait_before_probe(self) -> None:
        """Wait for the confirms before a request that may close the channel, and lose them."""
        self._wait_for_answers(0, None)

    def flush(self) -> None:
        """Wait for a batch's confirms within its publishes' timeout, and raise any failures."""
        timeout = None if self.timeout is None else max(self.timeout, deadlines.REPLY_GRACE)
        self._finish_and_raise(timeout, timeout)

    def abandon(self) -> None:
        """Wait like `flush` after an error in the batch, but briefly and without reconnecting."""
        timeout = closing.CONFIRM_TIMEOUT if self.timeout is None else self.timeout
        self._finish_and_raise(min(timeout, closing.CONFIRM_TIMEOUT), 0)

    def _finish_and_raise(self, timeout: float | None, resend_timeout: float | None) -> None:
        end = None if timeout is None else monotonic() + timeout
        if (error := self._finish(end, timeout, resend_timeout)) is not None:
            raise error

    def _finish(
        self, end: float | None, timeout: float | None, resend_timeout: float | None
    ) -> MiniBrokerClientError | None:
        """Wait for all confirms, forget all messages, and return the error for the failed ones.

        Args:
            end: The monotonic time at which to give up, unless a confirm has arrived by then.
            timeout: The seconds by which each confirm postpones `end`.
            resend_timeout: Maximum time to reconnect for messages with `retry=True`.
        """
        while True:
            left = self._count_unconfirmed()
            try:
                self._wait(0, time_until(end), resend_timeout)
            except TimeoutError:
                reraise_interrupt()
                if timeout is None or self._count_unconfirmed() >= left:
                    return self._give_up(silence_error(self._raw, timeout or 0))
                end = monotonic() + timeout
            except MiniBrokerClientError as error:
                return self._give_up(error)
            except ReadInterrupted:  # closing must work in any signal handler, but cannot wait
                if (unreported := self._give_up(None)) is not None:
                    closing.log_unreported("while closing in a signal handler", unreported)
                return None
            else:
                if not self._sent:  # otherwise another thread has published meanwhile
                    return self._give_up(None)

    def finish_for_close(self, end: float) -> MiniBrokerClientError | None:
        """Call `_finish` with the limits that apply to closing."""
        # Within a retried call, this is a signal handler or a callback that wants to end it.
        resend_timeout = 0 if self._channel.engine.is_retrying() else closing.RESEND_TIMEOUT
        return self._finish(end, closing.CONFIRM_TIMEOUT, resend_timeout)

    def _count_unconfirmed(self) -> int:
        self._collect()
        return len(self._sent) + len(self._backlog)

    def _give_up(self, error: MiniBrokerClientError | None) -> MiniBrokerClientError | None:
        """Forget all remaining messages, and return an error that names them, if there is one."""
        with self._lock:
            remaining = [each.failed("unknown") for each in (*self._sent, *self._backlog)]
            for each in list(self._sent):
                self._drop(each)
            self._backlog.clear()
            other = self._take_error()
        messages = [
            *(error.failed_messages if error else ()),
            *(other.failed_messages if other else ()),
            *remaining,
        ]
        if not messages:
            return None
        error = error or other or OperationalError("the broker has not confirmed every message")
        name_messages(error, messages)
        return error

    def _drop(self, message: Outgoing) -> None:
        """Stop waiting for a message's outcome."""
        with self._lock, suppress(ValueError):  # another thread has collected it
            self._sent.remove(message)
            self._sent_bytes -= len(message.body)
            if message.expected is not None:
                message.raw.publish_tracker.finish(message.expected, confirmed=False)

    def _forget(self, parent: int) -> None:
        """Leave the messages to the parent of a forked process. A batch ends in the child."""
        forks.on_fork(self._forget)  # for the child's own forks
        self._lock = threading.RLock()
        self._sent, self._sent_bytes = deque(), 0
        self._give_up(None)
        if self.owner is not None:
            self.owner = 0


def _reason_for_close(raw: ClientChannel) -> MiniBrokerClientError:
    reason = raw.socket_channel and raw.socket_channel.take_close_reason()
    if isinstance(reason, MiniBrokerClientError):
        return reason
    return RecoverableConnectionError("the channel closed before all confirms had arrived")
