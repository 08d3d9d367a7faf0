"""The handling of buffered messages that the broker has confirmed, rejected or returned.

An in-memory buffer reports a rejected message to the application and discards it. An outbox is
responsible for a message until it reaches a queue, so a rejected or returned message stays in it
and is retried. Both retry an unroutable event only if it has waited through an outage, after which
its subscribers may not be back yet. Any other event is not mandatory, so the broker drops it.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Sequence
from operator import attrgetter
from typing import Literal

from ..exceptions import (
    AccessRefused,
    ChannelException,
    FailedMessage,
    MessageExpired,
    MessageNacked,
    MiniBrokerClientError,
    OperationalError,
)
from ..lifecycle.failures import failed_message, name_messages
from ..message import returned_error
from ..transport.base import Returned
from ..transport.property_records import checked_record
from ..transport.publishes import nack_error, with_reason
from .expiry import Clock
from .host import Host, Publisher, Waiter
from .refusals import Refusals
from .spool import StoredMessage
from .store import MessageStore

logger = logging.getLogger(__name__)
MAX_NOTES = 10
"""The number of further failures that a combined error describes."""
MAX_EXPIRED = 1000
"""The number of expired messages that an error lists. A program may never wait for confirms."""


def describe(state: Literal["rejected", "unknown"], message: StoredMessage) -> FailedMessage:
    """Describe a message that the buffer has dropped, for `failed_messages`."""
    return failed_message(state, *message[:3], checked_record(message.properties))


def combined(errors: Sequence[Exception]) -> MiniBrokerClientError:
    """Return the first of several failures as a client error, with notes about the others."""
    first = errors[0]
    if not isinstance(first, MiniBrokerClientError):
        first = OperationalError(f"a buffered message could not be sent: {first}")
        first.__cause__ = errors[0]
    for each in errors[1 : MAX_NOTES + 1]:
        first.add_note(f"Another failure: {type(each).__name__}: {each}")
    named = [each for each in errors if isinstance(each, MiniBrokerClientError)]
    if failed := [one for each in named for one in each.failed_messages]:
        name_messages(first, failed)
    return first


class Outcomes:
    """Applies the broker's replies to a store, and reports the failures to the application.

    The caller must hold the connection's lock, except for `report`. A `changes` argument is the
    value of `Topology.changes` at the time of the publish.
    """

    def __init__(self, host: Host, store: MessageStore, clock: Clock) -> None:
        self._host = host
        self._store = store
        self._clock = clock
        self.refusals = Refusals()
        self._publishers: dict[int, Publisher] = {}
        """The channel that published each mandatory message, by key."""
        self._nacked: dict[int, tuple[StoredMessage, str]] = {}
        """The messages whose nack has not been raised yet, each with the reason, by key."""
        self._errors: dict[int, Exception] = {}
        """The other errors that have not been raised yet, by key."""
        self._expired: list[StoredMessage] = []
        self._expired_count = 0
        """The number of expired messages since the last `MessageExpired`."""
        self._has_logged_expiry = False
        """Whether an expiry was logged since the last reconnect."""
        self._waited_up_to = 0
        """The highest key of a message that has waited through an outage."""
        self._returns: deque[tuple[int, Publisher, Returned, StoredMessage]] = deque()
        """The returned mandatory messages that have not been reported yet."""
        self._waiters: dict[int, Waiter] = {}
        self.doubtful: set[int] = set()
        """The keys of the messages with a delay that an exchange of unknown type has returned."""

    def on_reconnected(self) -> None:
        """Record that the stored messages have waited, unless their publish is still running."""
        running = {key for key, each in self._waiters.items() if each.is_waiting}
        waited = [key for key, _ in self._store.pending() if key not in running]
        self._waited_up_to = max([self._waited_up_to, *waited])
        self._has_logged_expiry = False

    def has_waited(self, key: int) -> bool:
        """Return whether a message has waited through an outage, or for a restart."""
        return key <= self._waited_up_to or key in self._store.adopted

    def set_waiter(self, key: int, waiter: Waiter) -> None:
        """Record the call that is notified of a message's first outcome."""
        self._waiters[key] = waiter

    def _pass_to_waiter(self, key: int, error: Exception) -> bool:
        """Return whether a waiting call has taken back its message, to report `error` itself."""
        if key not in self._waiters or not self._waiters[key].claim(error):
            return False
        waiter = self._waiters.pop(key)
        try:
            self.remove(key)
        finally:
            waiter.finish(error)
        return True

    def _release_waiter(self, key: int) -> None:
        if key in self._waiters:
            self._waiters.pop(key).finish(None)

    def set_publisher(self, key: int, channel: Publisher) -> None:
        """Record the channel that is notified if a mandatory message is returned."""
        self._publishers[key] = channel

    def remove(self, key: int) -> None:
        """Delete a message that was confirmed, passed back to the application, or dropped."""
        self._store.remove(key)
        self.refusals.remove(key)
        self._publishers.pop(key, None)
        if self._store.is_durable:  # these are obsolete, and would pile up if no caller ever waits
            self._nacked.pop(key, None)
            self._errors.pop(key, None)
            if self.doubtful:
                self.doubtful.discard(key)
        if self._waiters:
            self._release_waiter(key)

    def on_rejected(
        self,
        key: int,
        message: StoredMessage,
        error: Exception | None,
        changes: int,
        nack_reason: str = "",
    ) -> None:
        """Handle a message that was rejected with `error`, or nacked if that is `None`."""
        if self._pass_to_waiter(key, error or nack_error(*message[:2], key, nack_reason)):
            return
        if self._should_report(key):
            if error is None:
                self._nacked[key] = message, nack_reason
            else:
                self._errors[key] = self._naming(error, [message])
        if self._store.is_durable:
            nacked = with_reason("the broker rejected the message (basic.nack)", nack_reason)
            reason = str(error or nacked)
            closes = isinstance(error, ChannelException)
            self.refusals.add(key, message, reason, changes, self._clock.monotonic(), closes=closes)
            self._release_waiter(key)
        else:
            self.remove(key)

    def on_held(self, key: int, message: StoredMessage, reason: str, changes: int) -> None:
        """Refuse a message that the broker may have. Its publisher must not send it again."""
        self._release_waiter(key)
        self.on_rejected(key, message, AccessRefused(reason), changes)

    def on_returned(
        self, key: int, message: StoredMessage, returned: Returned, changes: int
    ) -> None:
        """Handle a message that the broker could not route to any queue."""
        is_awaited = message.mandatory and key in self._waiters
        if is_awaited and self._pass_to_waiter(key, returned_error(returned)):
            return
        channel = self._channel_to_notify(key) if message.mandatory else None
        is_handled = channel is not None and channel.has_return_callbacks
        if channel is not None and (is_handled or self._should_report(key)):
            self._returns.append((key, channel, returned, message))
        if self._store.is_durable or not message.mandatory:
            reason = f"the message is unroutable ({returned.reply_text})"
            now, optional = self._clock.monotonic(), message.is_event
            self.refusals.add(
                key, message, reason, changes, now, optional=optional, quiet=is_handled
            )
            self._release_waiter(key)
        else:
            self.remove(key)

    def on_expired(self, key: int, message: StoredMessage) -> None:
        """Remove and report a message that has expired, and that cannot be dead-lettered."""
        if key in self._waiters and self._pass_to_waiter(key, _expiry_error([message], 1)):
            return
        if not self.refusals.is_optional(key):  # the broker would have dropped that one anyway
            if not (self._expired and self._has_logged_expiry):
                self._has_logged_expiry = True
                logger.warning("%s", _expiry_error([message], 1))
            if len(self._expired) < MAX_EXPIRED:
                self._expired.append(message)
            self._expired_count += 1
        self.remove(key)

    def on_missing_exchange(self, exchange: str, error: Exception, changes: int) -> None:
        """Mark all outbox messages for a missing exchange as refused, without publishing each."""
        if not self._store.is_durable:
            return
        now = self._clock.monotonic()
        for key, message in self._store.pending():
            is_affected = message.exchange == exchange and key not in self.refusals
            if is_affected and not self._pass_to_waiter(key, error):
                self.refusals.add(key, message, str(error), changes, now, closes=True)
                self._release_waiter(key)

    def _naming(self, error: Exception, messages: list[StoredMessage]) -> Exception:
        """Add messages to their error, unless they stay in an outbox and must not be sent again."""
        if isinstance(error, MiniBrokerClientError) and not self._store.is_durable:
            name_messages(error, [describe("rejected", each) for each in messages])
        return error

    def _should_report(self, key: int) -> bool:
        """Return whether this is the first failure of a message that this connection published."""
        return key not in self.refusals and key not in self._store.adopted

    def _channel_to_notify(self, key: int) -> Publisher | None:
        """Return a message's publisher or, for an adopted one, a channel that handles returns."""
        if key in self._publishers:
            return self._publishers[key]
        handlers = [each for each in self._host.publishers() if each.has_return_callbacks]
        return max(handlers, key=attrgetter("channel_id"), default=None)

    def report(self, waited: bool) -> None:
        """Run the return callbacks and raise the oldest failure, in an application thread.

        An outbox raises only if the caller has `waited` for confirms.
        """
        if self._returns:
            self.dispatch_returns()
        if self._has_failures and (waited or not self._store.is_durable):
            with self._host.lock:
                if (error := self.take_failure()) is not None:
                    raise error

    @property
    def _has_failures(self) -> bool:
        return bool(self._nacked or self._errors or self._expired)

    @property
    def has_unreported(self) -> bool:
        """Whether a failure has not been raised or passed to a callback yet."""
        return bool(self._returns) or self._has_failures

    def dispatch_returns(self) -> None:
        """Pass the returned messages to their callbacks. Those without one become failures."""
        while self._returns:
            try:
                key, channel, returned, message = self._returns.popleft()
            except IndexError:  # another thread took the last one
                break
            error = channel.dispatch_return(returned)
            with self._host.lock:
                if error is None:
                    self.remove(key)
                else:
                    self._errors[key] = self._naming(error, [message])

    def take_failures(self) -> list[Exception]:
        """Remove and return all failures, including the returns that no callback has received."""
        while self._returns:
            key, _, returned, message = self._returns.popleft()
            self._errors[key] = self._naming(returned_error(returned), [message])
        return list(iter(self.take_failure, None))

    def take_failure(self) -> Exception | None:
        """Remove and return one error for all nacks, the oldest other error, or the expiries."""
        nacked, self._nacked = list(self._nacked.values()), {}
        if nacked:
            first, reason = nacked[0]
            text = (
                f"the broker rejected {len(nacked)} messages, the first to exchange "
                f"{first.exchange!r} with routing key {first.routing_key!r}"
            )
            return self._naming(
                MessageNacked(with_reason(text, reason)), [each for each, _ in nacked]
            )
        return self._errors.pop(next(iter(self._errors))) if self._errors else self.take_expired()

    def take_expired(self) -> MessageExpired | None:
        """Remove and return one error for all expired messages."""
        expired, count = self._expired, self._expired_count
        self._expired, self._expired_count = [], 0
        return _expiry_error(expired, count) if expired else None


def _expiry_error(messages: list[StoredMessage], count: int) -> MessageExpired:
    error = MessageExpired(f"{count} messages expired in the publish buffer, and were dropped")
    # An earlier attempt may have arrived, if its confirm was lost with the connection.
    name_messages(error, [describe("unknown", each) for each in messages])
    return error
