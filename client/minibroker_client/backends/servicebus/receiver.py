"""Receiving and settling messages of one Service Bus queue.

The library's `receive_messages` leaves unused credit on the link, so messages keep arriving while
no caller reads them. It also waits 0.2 s for a second message. This module drains all credit (AMQP
1.0, 2.6.10) before `collect` returns. No message is then locked without a consumer. `readiness`
decides when to drain. Settling sends all outcomes first and then waits for all replies.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from ...remote.driver import DriverError
from ..core.shared import in_batches
from . import links
from .links import SERVER_BUSY, Azure, Link, is_detached, readable
from .readiness import PARTITION_SHIFT, Readiness

SETTLE_BATCH_SIZE = 250
"""The number of settlements to send before reading the replies."""
PEEK_BATCH_SIZE = 250
"""Messages per peek. The service may return fewer, so only an empty result marks the end."""
POLL_INTERVAL = 0.2
"""Seconds between checks for messages that another thread has read from the socket."""
MAX_LOCK_DURATION = 300.0
"""The longest lock duration that the service accepts, in seconds."""
LOCK_LOST = b"com.microsoft:message-lock-lost"


class LockedMessage(NamedTuple):
    """A received message and the link on which it arrived."""

    message: Any
    link: Any


class Receiver(Link):
    """A link that receives from one queue. Call `request`, `drain_credit`, then `collect`."""

    def __init__(self, azure: Azure, make: Callable[[], Any]) -> None:
        super().__init__(azure, make)
        self.readiness = Readiness(self.peek)
        self._credit = 0

    def _open(self) -> Any:
        endpoint = super()._open()
        # Keep incoming messages for `collect`, no matter which call reads the socket.
        endpoint._receive_context.set()
        _track_drained_credit(endpoint._handler._link)
        return endpoint

    def _drop(self) -> None:
        self.readiness.locked.clear()
        super()._drop()

    def is_idle(self, timeout: float) -> bool:
        """Return whether the link is unused and has no valid lock, which would end with it."""
        connection = self.sock and self._endpoint._handler._connection
        has_locks = self.readiness.locked and connection and not connection._error
        return super().is_idle(MAX_LOCK_DURATION if has_locks else timeout)

    def _handler(self) -> Any:
        """Return the open link handler. Raises `DriverError` if another thread has dropped it."""
        handler = self._endpoint and self._endpoint._handler
        if handler is None or handler._connection is None or handler._link is None:
            raise DriverError("Service Bus: the connection was lost")
        return handler

    def request(self, limit: int, only_if_ready: bool = False) -> bool:
        """Give the service credit for up to `limit` messages, and return whether it was given."""
        readiness = self.readiness
        if only_if_ready and not (readiness.may_have_backlog or readiness.find_candidates()):
            return False
        with self._lock:
            link = self._ensure_open()._handler._link
            self._credit = limit
            readiness.on_credit()
            self.azure.call(link.flow, link_credit=limit)
        return True

    def _is_attached(self) -> bool:
        """Return whether messages can arrive. If not, the next `request` reopens the link."""
        return self._endpoint is not None and not is_detached(self._handler()._link)

    def poll(self, wait: float = 0) -> bool:
        """Return whether a message has arrived or the link was detached, within `wait` seconds."""
        end = time.monotonic() + wait
        while not self._read_available():
            if (left := end - time.monotonic()) <= 0:
                return False
            readable([self], min(left, POLL_INTERVAL))
        return True

    def _read_available(self) -> bool:
        with self._lock:
            while self._is_attached():
                if not self._handler()._received_messages.empty():
                    self.readiness.on_arrival()
                    break
                if not readable([self], 0):
                    return False
                self.azure.call(self._listen)
            return True

    def drain_credit(self) -> None:
        """Ask the service to drain the unused credit. `collect` waits for the result."""
        with self._lock:
            if self._is_attached() and (link := self._handler()._link).current_link_credit > 0:
                self.azure.call(link.flow, link_credit=link.current_link_credit, drain=True)

    def collect(self) -> list[LockedMessage]:
        """Wait until the link has no credit left, and return all received messages."""
        with self._lock:
            if self._endpoint is None:
                return []
            handler, endpoint = self._handler(), self._endpoint
            link, queue = handler._link, handler._received_messages
            self._wait_until(lambda: link.current_link_credit <= 0 or is_detached(link))
            held = []
            while not queue.empty():
                message = endpoint._build_received_message(queue.get_nowait())
                self.readiness.locked[message.sequence_number] = message
                held.append(LockedMessage(message, link))
            self.readiness.may_have_backlog = len(held) >= self._credit
            self.last_used = time.monotonic()
            return held

    def _wait_until(self, is_done: Callable[[], bool]) -> None:
        end = time.monotonic() + links.REQUEST_TIMEOUT
        while not is_done():
            if time.monotonic() > end:
                self._drop()
                raise DriverError(f"Service Bus: no reply within {links.REQUEST_TIMEOUT:g} s")
            self.azure.call(self._listen)

    def _listen(self) -> None:
        handler = self._handler()
        handler._link.get_state()  # raises the error that the link was closed with
        handler._connection.listen(wait=False)
        if not is_detached(handler._link):
            handler._link.get_state()

    def take(self, limit: int, brief: bool = False) -> list[LockedMessage]:
        """Receive up to `limit` messages that are ready now. See `Readiness.wait` for `brief`."""
        if not self.request(limit, only_if_ready=True):
            return []
        self.readiness.wait(self.poll, brief)
        self.drain_credit()
        return self.collect()

    def has_ready_message(self) -> bool:
        """Return whether a message could be received now. This does not count as a delivery."""
        held = self.take(1)
        self.release(held)
        return bool(held)

    def complete(self, held: Sequence[LockedMessage]) -> list[bool]:
        """Delete messages, and return for each one whether its lock was still valid."""
        return self._settle_all(held, self.azure.outcomes.Accepted(), "completed")

    def abandon(self, held: Sequence[LockedMessage]) -> list[bool]:
        """Requeue messages, and return for each one whether its lock was still valid."""
        outcome = self.azure.outcomes.Modified(delivery_failed=True, undeliverable_here=False)
        return self._settle_all(held, outcome, "abandoned")

    def release(self, held: Sequence[LockedMessage]) -> list[bool]:
        """Unlock messages without raising their delivery counts (AMQP 1.0, 3.4.4)."""
        return self._settle_all(held, self.azure.outcomes.Released(), "abandoned")

    def _settle_all(self, held: Sequence[LockedMessage], outcome: Any, status: str) -> list[bool]:
        """Settle with an AMQP outcome, or else with the management node's disposition status."""
        done: list[bool] = []
        for batch in in_batches(held, SETTLE_BATCH_SIZE):
            with self._lock:
                results = self._settle_on_link(batch, outcome)
                for each, result in zip(batch, results, strict=True):
                    done.append(self._settle_by_token(each, status) if result is None else result)
                    self._unlock(each)
        return done

    def _settle_on_link(self, held: Sequence[LockedMessage], outcome: Any) -> list[bool | None]:
        """Return whether each lock was valid, or `None` if the link cannot settle its message."""
        link = self._ensure_open()._handler._link
        pending = link._pending_dispositions
        delivery_ids: dict[int, int] = {}
        done: list[bool | None] = [None] * len(held)
        for index, each in enumerate(held):
            number, tag = each.message._delivery_id, each.message._delivery_tag
            if each.link is link and tag in link._received_delivery_tags:
                pending[number] = {"settled": False, "outcome": None}
                # Settle one by one: the reply for a range would not show which message failed.
                self.azure.call(link._outgoing_disposition,
                               number, None, tag, False, outcome, None)  # fmt: skip
                delivery_ids[index] = number
        self._wait_until(
            lambda: all(pending[number]["settled"] for number in delivery_ids.values())
        )
        for index, number in delivery_ids.items():
            done[index] = _was_applied(pending.pop(number)["outcome"])
        return done

    def _settle_by_token(self, held: LockedMessage, status: str) -> bool:
        # Not `complete_message`, which compares the clock with the lock's first expiry time.
        settle = self._ensure_open()._settle_message_via_mgmt_link
        return self._call_if_locked(settle, status, [held.message.lock_token])

    def _unlock(self, held: LockedMessage) -> None:
        if self.readiness.locked.get(number := held.message.sequence_number) is held.message:
            del self.readiness.locked[number]

    def _call_if_locked(self, function: Callable[..., None], *arguments: Any) -> bool:
        """Call a function that needs message locks, and return whether they were still valid."""
        try:
            self.azure.call(function, *arguments)
        except DriverError as error:
            if isinstance(error.__cause__, self.azure.errors.MessageLockLostError):
                return False
            raise
        return True

    def renew(self, held: Sequence[LockedMessage]) -> list[bool]:
        """Renew locks, and return for each message whether its lock was still valid."""
        done: list[bool] = []
        for batch in in_batches(held, SETTLE_BATCH_SIZE):
            with self._lock:
                renew = partial(self._ensure_open()._renew_locks, timeout=links.REQUEST_TIMEOUT)
                tokens = [each.message.lock_token for each in batch]
                if self._call_if_locked(renew, *tokens):
                    done += [True] * len(batch)
                    continue
                for each in batch:  # the service does not report which lock was lost
                    done.append(self._call_if_locked(renew, each.message.lock_token))
                    if not done[-1]:
                        self._unlock(each)
        return done

    def peek(self, first: int, limit: int) -> list[Any]:
        """Return up to `limit` messages from sequence number `first` on, without locking them."""
        with self._lock:
            endpoint = self._ensure_open()
            found: list[Any] = self.azure.call(
                endpoint.peek_messages, limit, sequence_number=first, timeout=links.REQUEST_TIMEOUT
            )
            if found and found[0].sequence_number >> PARTITION_SHIFT:
                self.readiness.is_partitioned = True
            return found

    def browse(self, first: int = 1, batch_size: int = PEEK_BATCH_SIZE) -> Iterator[Any]:
        """Peek at all messages from sequence number `first` on, including locked ones."""
        while found := self.peek(first, batch_size):
            yield from found
            first = found[-1].sequence_number + 1


def _was_applied(outcome: Any) -> bool | None:
    """Return `False` if the lock was lost and `None` if throttled. Other failures raise."""
    error = (outcome or {}).get("rejected")
    if not error or not error[0]:
        return True
    condition = error[0][0]
    if condition == LOCK_LOST:
        return False
    if condition == SERVER_BUSY:
        return None
    raise DriverError(f"Service Bus: {condition!r}: {error[0][1:]!r}")


def _track_drained_credit(link: Any) -> None:
    """Patch a link to apply the service's drain replies, which the library ignores.

    Otherwise the next credit would be short by the drained amount (AMQP 1.0, 2.6.7). A reply is
    recognized by its delivery count, because Microsoft's library may omit the drain flag.
    """

    def incoming_flow(frame: Any) -> None:
        delivery_count, credit = frame[5:7]
        drained = ((delivery_count or 0) - link.delivery_count) % (1 << 32)
        if not credit and 0 < drained <= link.current_link_credit:
            link.delivery_count = delivery_count
            link.current_link_credit -= drained

    link._incoming_flow = incoming_flow
