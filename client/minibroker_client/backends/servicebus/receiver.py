"""Receiving and settling messages of one Service Bus queue.

The library's `receive_messages` leaves unused credit on the link, so messages keep arriving while
no caller reads them. It also waits 0.2 s for a second message. This module drains all credit (AMQP
1.0, 2.6.10) before `collect` returns. No message is then locked without a consumer, and an empty
queue is detected immediately. Settling sends all outcomes first and then waits for all replies.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from ..core.driver import DriverError
from ..core.shared import in_batches
from . import links
from .links import Link, is_detached, readable

SETTLE_BATCH_SIZE = 250
"""The number of settlements to send before reading the replies."""
PEEK_BATCH_SIZE = 250
"""Messages per peek. The service may return fewer, so only an empty result marks the end."""
LOCK_LOST = b"com.microsoft:message-lock-lost"


class LockedMessage(NamedTuple):
    """A received message and the link on which it arrived."""

    message: Any
    link: Any


class Receiver(Link):
    """A link that receives from one queue. Call `grant_credit`, `drain_credit`, then `collect`."""

    def _ensure_open(self) -> Any:
        fresh = self._endpoint
        endpoint = super()._ensure_open()
        if endpoint is not fresh:
            # Keep incoming messages for `collect`, no matter which call reads the socket.
            endpoint._receive_context.set()
            _track_drained_credit(endpoint._handler._link)
        return endpoint

    def _handler(self) -> Any:
        """Return the open link handler. Raises `DriverError` if another thread has dropped it."""
        handler = self._endpoint and self._endpoint._handler
        if handler is None or handler._connection is None or handler._link is None:
            raise DriverError("Service Bus: the connection was lost")
        return handler

    def grant_credit(self, limit: int) -> None:
        """Give the service credit for up to `limit` messages."""
        with self._lock:
            link = self._ensure_open()._handler._link
            self.azure.call(link.flow, link_credit=limit)

    def _is_attached(self) -> bool:
        """Return whether messages can arrive. If not, the next `grant_credit` reopens the link."""
        return self._endpoint is not None and not is_detached(self._handler()._link)

    def poll(self) -> bool:
        """Read available data without blocking. Return true on a message or a detached link."""
        with self._lock:
            while self._is_attached() and self._handler()._received_messages.empty():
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
                received = queue.get_nowait()
                held.append(LockedMessage(endpoint._build_received_message(received), link))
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

    def take(self, limit: int) -> list[LockedMessage]:
        """Receive up to `limit` messages that are ready now."""
        self.grant_credit(limit)
        self.drain_credit()
        return self.collect()

    def has_ready_message(self) -> bool:
        """Return whether a message could be received now. This does not count as a delivery."""
        held = self.take(1)
        self.release(held)
        return bool(held)

    def complete(self, held: Sequence[LockedMessage]) -> list[bool]:
        """Delete messages, and return for each one whether its lock was still valid."""
        return self._settle_all(held, self.azure.outcomes.Accepted(), "complete_message")

    def abandon(self, held: Sequence[LockedMessage]) -> list[bool]:
        """Requeue messages, and return for each one whether its lock was still valid."""
        outcome = self.azure.outcomes.Modified(delivery_failed=True, undeliverable_here=False)
        return self._settle_all(held, outcome, "abandon_message")

    def release(self, held: Sequence[LockedMessage]) -> list[bool]:
        """Unlock messages without raising their delivery counts (AMQP 1.0, 3.4.4)."""
        return self._settle_all(held, self.azure.outcomes.Released(), "abandon_message")

    def _settle_all(
        self, held: Sequence[LockedMessage], outcome: Any, fallback_method: str
    ) -> list[bool]:
        done: list[bool] = []
        for batch in in_batches(held, SETTLE_BATCH_SIZE):
            with self._lock:
                done += self._settle(batch, outcome, fallback_method)
        return done

    def _settle(
        self, held: Sequence[LockedMessage], outcome: Any, fallback_method: str
    ) -> list[bool]:
        endpoint = self._ensure_open()
        link = endpoint._handler._link
        pending = link._pending_dispositions
        delivery_ids: dict[int, int] = {}
        done = [True] * len(held)
        for index, each in enumerate(held):
            number, tag = each.message._delivery_id, each.message._delivery_tag
            if each.link is link and tag in link._received_delivery_tags:
                pending[number] = {"settled": False, "outcome": None}
                # Settle one by one: the reply for a range would not show which message failed.
                self.azure.call(link._outgoing_disposition,
                               number, None, tag, False, outcome, None)  # fmt: skip
                delivery_ids[index] = number
            else:  # received on a link that has since been closed
                done[index] = self._call_if_locked(getattr(endpoint, fallback_method), each.message)
        self._wait_until(
            lambda: all(pending[number]["settled"] for number in delivery_ids.values())
        )
        for index, number in delivery_ids.items():
            done[index] = _was_applied(pending.pop(number)["outcome"])
        return done

    def _call_if_locked(self, function: Callable[..., None], *arguments: Any) -> bool:
        """Call a function that needs message locks, and return whether they were still valid."""
        errors = self.azure.errors
        try:
            self.azure.call(function, *arguments)
        except DriverError as error:
            if isinstance(error.__cause__, errors.MessageLockLostError):
                return False
            raise
        except errors.MessageAlreadySettled:
            return False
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
                else:  # the service does not report which lock was lost
                    done += [self._call_if_locked(renew, token) for token in tokens]
        return done

    def peek(self, first: int, limit: int) -> list[Any]:
        """Return up to `limit` messages from sequence number `first` on, without locking them."""
        with self._lock:
            endpoint = self._ensure_open()
            found: list[Any] = self.azure.call(
                endpoint.peek_messages, limit, sequence_number=first, timeout=links.REQUEST_TIMEOUT
            )
            return found

    def browse(self, first: int = 1, batch_size: int = PEEK_BATCH_SIZE) -> Iterator[Any]:
        """Peek at all messages from sequence number `first` on, including locked ones."""
        while found := self.peek(first, batch_size):
            yield from found
            first = found[-1].sequence_number + 1


def _was_applied(outcome: Any) -> bool:
    """Return `False` if a settlement failed because the lock was lost. Other failures raise."""
    error = (outcome or {}).get("rejected")
    if not error or not error[0]:
        return True
    condition = error[0][0]
    if condition == LOCK_LOST:
        return False
    raise DriverError(f"Service Bus: {condition!r}: {error[0][1:]!r}")


def _track_drained_credit(link: Any) -> None:
    """Patch a link to apply the service's drain replies, which the library ignores.

    Otherwise the next credit would be short by the drained amount (AMQP 1.0, 2.6.7).
    """

    def incoming_flow(frame: Any) -> None:
        if frame[8]:  # the drain flag
            link.delivery_count = frame[5]
            link.current_link_credit = frame[6] or 0

    link._incoming_flow = incoming_flow
