"""Receiving from several Service Bus queues at once, some of which may not exist."""

from __future__ import annotations

import time
from collections.abc import Sequence

from ...remote.driver import DriverError, QueueForbidden
from ..core.fetch_plan import BRIEF_WAIT
from ..core.missing_queues import MissingQueues
from .links import QueueGone, readable
from .namespace import Namespace
from .receiver import POLL_INTERVAL, LockedMessage, Receiver

MISSING_QUEUE_INTERVAL = 1.0
"""Seconds between a consumer's attempts to find a missing queue. Each opens a connection."""


class Leasing:
    """Grants credit on the links of several queues, waits, and drains the unused credit."""

    def __init__(self, namespace: Namespace, missing: MissingQueues) -> None:
        self._namespace = namespace
        self._missing = missing
        self._retry_at: dict[str, float] = {}
        self._is_interrupted = False
        """Whether `interrupt` was called during the current `receive`."""
        self._may_block = True
        """False from an `interrupt` until the current or the next `_block` has returned."""

    def interrupt(self) -> None:
        """End the current wait, or else the next wait for a new message."""
        self._is_interrupted, self._may_block = True, False

    def receive(
        self, wanted: Sequence[tuple[str, int]], wait: float
    ) -> dict[str, list[LockedMessage]]:
        """Lock messages as `Driver.lease` does, and return them by queue."""
        self._is_interrupted = False
        end = time.monotonic() + wait
        asked: dict[str, Receiver] = {}
        try:
            for queue, limit in wanted:
                if receiver := self._ask(queue, limit, wait):
                    asked[queue] = receiver
            if wait <= BRIEF_WAIT or not self._block(list(asked.values()), end):
                for receiver in asked.values():
                    if wait < receiver.readiness.usual_wait:
                        self._wait_for_ready(receiver, brief=wait > 0)
        except QueueForbidden:
            for receiver in asked.values():
                receiver.drain_credit()
                receiver.release(receiver.collect())
            raise
        for receiver in asked.values():
            receiver.drain_credit()
        return {queue: receiver.collect() for queue, receiver in asked.items()}

    def _ask(self, queue: str, limit: int, wait: float) -> Receiver | None:
        """Grant credit and return the receiver, unless no message can be expected."""
        if wait and time.monotonic() < self._retry_at.get(queue, 0.0):
            return None
        receiver = self._namespace.receiver(queue)
        try:
            has_credit = receiver.request(limit, only_if_ready=wait <= BRIEF_WAIT)
        except QueueGone:
            self._retry_at[queue] = time.monotonic() + MISSING_QUEUE_INTERVAL
            self._missing.report(queue, self._namespace.describe_missing(queue))
            return None
        except DriverError as error:
            self._namespace.raise_if_forbidden(error, queue, "Listen")
            raise
        self.forget(queue)
        return receiver if has_credit else None

    def _block(self, receivers: Sequence[Receiver], end: float) -> bool:
        """Wait until the monotonic time `end`, and return whether a message or a detach arrived."""
        if not receivers:
            time.sleep(min(max(end - time.monotonic(), 0), POLL_INTERVAL))
        while receivers and self._may_block and (left := end - time.monotonic()) > 0:
            readable(receivers, min(left, POLL_INTERVAL))
            # not `any`: poll all, to detect lost links
            if sum(receiver.poll() for receiver in receivers):
                return True
        self._may_block = True
        return False

    def _wait_for_ready(self, receiver: Receiver, brief: bool) -> None:
        try:
            receiver.readiness.wait(lambda wait: self._is_interrupted or receiver.poll(wait), brief)
        except QueueGone:  # the next call reports it
            receiver.close()

    def forget(self, queue: str) -> None:
        """Record that a queue exists, or is no longer used."""
        if self._retry_at.pop(queue, None):
            self._missing.discard(queue)
