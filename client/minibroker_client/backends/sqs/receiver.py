"""Receiving from SQS with few requests: short polls for a backlog, long polls otherwise."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Protocol

from ...remote.driver import Leased, QueueMissing
from ..core.deduplication import record_leased_ids
from ..core.missing_queues import MissingQueues
from .messages import MAX_BATCH_SIZE, Receipt, decode_message
from .polls import Polls
from .requests import Forbidden, OverLimit

LONG_POLL_SECONDS = 20
POLL_VISIBILITY_TIMEOUT = 5
"""Seconds for which a long poll hides its messages, until their lease starts."""
MIN_LONG_POLL_WAIT = 0.5
"""The shortest `wait`, in seconds, in which a new long poll is sure to return ready messages."""
BACKLOG_REPLY_TIME = 0.2
"""A long poll that returns messages within this many seconds did not have to wait for them."""


class Queues(Protocol):
    """The driver's operations that a `Receiver` uses. The first two raise `QueueMissing`."""

    def receive_message(self, queue: str, arguments: dict[str, Any]) -> Any:
        """Call ReceiveMessage, and return its reply."""
        ...

    def ready_count(self, queue: str) -> int:
        """Return ApproximateNumberOfMessages."""
        ...

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        """Extend leases, and return the lost ones."""
        ...

    def put_back(self, leases: list[Leased]) -> None:
        """Make received messages available again."""
        ...

    def postpone(self, leases: Sequence[Leased]) -> list[Leased]:
        """Delay the messages that are not due yet, and return the others."""
        ...


class Receiver:
    """Receives the messages of one connection. Only one thread at a time may wait in `lease`.

    `lease` reports a missing queue to `missing`. The other methods raise `QueueMissing`.
    """

    def __init__(self, queues: Queues, lease_seconds: float, missing: MissingQueues) -> None:
        self._queues = queues
        self._missing = missing
        self._visibility = math.ceil(lease_seconds)
        self._poll_visibility = min(self._visibility, POLL_VISIBILITY_TIMEOUT)
        self._quiet: set[str] = set()
        """The queues that had no backlog at their last receive, so a short poll would be wasted."""
        self._uncounted: set[str] = set()
        """The queues whose messages the credentials may not count."""
        self._missing_since: dict[str, float] = {}
        self.polls = Polls(self._long_poll, self._poll_visibility, queues.renew, queues.put_back)

    def lease(self, wanted: Sequence[tuple[Sequence[str], int]], wait: float) -> list[Leased]:
        """Lease messages as described in `LeasesByLevels.lease_levels`."""
        end = time.monotonic() + wait
        limits = {level: limit for levels, limit in wanted for level in levels}
        if wait <= 0:
            leased = self._collect(wanted, self.get)
        elif wait < MIN_LONG_POLL_WAIT or len(limits) > len(wanted) or limits.keys() - self._quiet:
            leased = self._collect(wanted, self._short_poll)
        else:
            leased = self._collect(wanted, self.polls.take)
        # Return after an empty poll too: the queue may have been deleted, which a refresh detects.
        if not leased and wait > 0 and self.polls.wait(limits, max(end - time.monotonic(), 0.0)):
            leased = self._collect(wanted, self.polls.take)
        return leased

    def _collect(
        self,
        wanted: Sequence[tuple[Sequence[str], int]],
        source: Callable[[str, int], list[Leased]],
    ) -> list[Leased]:
        """Fill each limit from its levels in order."""
        leased: list[Leased] = []
        for levels, limit in wanted:
            end = len(leased) + limit
            for level in levels:
                try:
                    leased += source(level, end - len(leased)) if len(leased) < end else ()
                except QueueMissing as error:
                    self._report_missing(level, error)
                except Forbidden:
                    self._queues.put_back(leased)
                    raise
        return leased

    def get(self, queue: str, limit: int) -> list[Leased]:
        """Lease ready messages. The result is empty only if the queue is."""
        take = self.polls.take
        found = take(queue, limit) or self.receive_ready(queue, limit) or take(queue, limit)
        if not found and queue in self._uncounted and not self.polls.is_polling(queue):
            return self.receive(queue, limit, 1)
        return found

    def receive_ready(self, queue: str, limit: int) -> list[Leased]:
        """Receive ready messages, and use a long poll if the count shows that there are some.

        A short poll only samples some of the SQS servers.
        """
        found = self.receive(queue, limit, 0)
        if not found and self.backlog(queue):
            return self.receive(queue, limit, 1)
        return found

    def backlog(self, queue: str) -> int:
        """Estimate the number of ready messages, or return 0 if the user may not read it."""
        try:
            return 0 if queue in self._uncounted else self._queues.ready_count(queue)
        except Forbidden:
            self._uncounted.add(queue)
            return 0

    def forget(self, queue: str) -> None:
        """Drop the state of a queue that was deleted."""
        self._quiet.discard(queue)
        self._uncounted.discard(queue)
        self._clear_missing(queue)
        self.polls.forget(queue)

    def _report_missing(self, queue: str, error: QueueMissing) -> float:
        """Report a missing queue, and return the seconds for which it has been missing."""
        self._quiet.add(queue)
        self._missing.report(queue, str(error))
        now = time.monotonic()
        return now - self._missing_since.setdefault(queue, now)

    def _clear_missing(self, queue: str) -> None:
        if self._missing_since.pop(queue, None) is not None:
            self._missing.discard(queue)

    def _short_poll(self, queue: str, limit: int) -> list[Leased]:
        if (found := self.polls.take(queue, limit)) or self.polls.is_polling(queue):
            return found
        with suppress(OverLimit):  # keep the connection, whose acks make room; a long poll waits
            found = self.receive(queue, limit, 0)
        (self._quiet.discard if found else self._quiet.add)(queue)
        return found

    def _long_poll(self, queue: str, limit: int) -> list[Leased]:
        begun = time.monotonic()
        try:
            found = self._request(queue, limit, LONG_POLL_SECONDS, self._poll_visibility)
        except QueueMissing as error:
            # SQS replies at once. Back off until this costs no more than polling an empty queue.
            time.sleep(min(self._report_missing(queue, error), LONG_POLL_SECONDS))
            return []
        has_backlog = found and time.monotonic() - begun < BACKLOG_REPLY_TIME
        (self._quiet.discard if has_backlog else self._quiet.add)(queue)
        return found

    def receive(self, queue: str, limit: int, seconds: int) -> list[Leased]:
        """Lease up to `limit` due messages, and wait up to `seconds` for the first."""
        leased: list[Leased] = []
        while len(leased) < limit:
            found = self._request(
                queue, limit - len(leased), 0 if leased else seconds, self._visibility
            )
            leased += (due := self._queues.postpone(found))
            if len(due) == len(found) < MAX_BATCH_SIZE:
                break
        return leased

    def _request(self, queue: str, limit: int, seconds: int, visibility: int) -> list[Leased]:
        received = time.monotonic()
        arguments = {
            "MaxNumberOfMessages": min(limit, MAX_BATCH_SIZE),
            "WaitTimeSeconds": seconds,
            "VisibilityTimeout": visibility,
            "MessageSystemAttributeNames": ["All"],
            "MessageAttributeNames": ["All"],
        }
        answer = self._queues.receive_message(queue, arguments)
        self._clear_missing(queue)
        leased = [
            decode_message(queue, each)._replace(
                token=Receipt.create(each["ReceiptHandle"], received, each)
            )
            for each in answer.get("Messages", ())
        ]
        record_leased_ids(leased)
        return leased
