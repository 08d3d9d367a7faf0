"""Sending messages to one Service Bus queue."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from math import inf
from typing import Any

from ...remote.driver import DriverError, Refused, TooLarge
from . import links
from .links import Link

NOT_ALLOWED = "amqp:not-allowed"
INVALID_MESSAGE_CONDITIONS = frozenset(
    {NOT_ALLOWED, "com.microsoft:argument-error", "com.microsoft:argument-out-of-range"}
)
"""The errors for a message that a queue never accepts, such as one without a required session."""


class SenderLink(Link):
    """A link that sends to one queue."""

    _detects_duplicates: bool | None = None
    _accepts_batches = True

    def _open(self) -> Any:
        self._detects_duplicates = None  # the queue may have been recreated with other properties
        return super()._open()

    def detects_duplicates(self, look_up: Callable[[], bool]) -> bool:
        """Return the result of `look_up`, which is cached for as long as the link stays open."""
        with self._lock:
            self._ensure_open()
            if self._detects_duplicates is None:
                self._detects_duplicates = look_up()
            return self._detects_duplicates

    def send(self, messages: Sequence[Any]) -> list[Refused]:
        """Send messages in order, and return the rejections."""
        refused: list[Refused] = []
        with self._lock:
            for payload, indexes in self._payloads(messages):
                error = self._send(payload)
                if error is not None and _condition(error) == NOT_ALLOWED:
                    refused += self._send_with_keys(messages, indexes)
                elif error is not None and len(indexes) == 1 and self._is_too_large(error):
                    refused.append(TooLarge(indexes[0], str(error)))
                elif error is not None:
                    refused += [self._refusal(index, error) for index in indexes]
        return refused

    def _payloads(self, messages: Sequence[Any]) -> Iterator[tuple[Any, range]]:
        """Yield batches and single messages, each with the indexes of its messages."""
        first = 0
        while first < len(messages):
            endpoint = self._ensure_open()
            payload, end = messages[first], first
            # For one message, a batch would double the cost in both client and service.
            if self._accepts_batches and first + 1 < len(messages):
                batch = self.azure.call(endpoint.create_message_batch)
                with suppress(self.azure.errors.MessageSizeExceededError):
                    for message in messages[first:]:
                        batch.add_message(message)
                        payload, end = batch, end + 1
            indexes = range(first, max(end, first + 1))
            yield payload, indexes
            first = indexes.stop

    def _send_with_keys(self, messages: Sequence[Any], indexes: range) -> list[Refused]:
        """Send messages one by one, as a partitioned queue with duplicate detection requires.

        Such a queue partitions by message ID, so a message without one needs a partition key.
        """
        refused: list[Refused] = []
        for index in indexes:
            if messages[index].message_id is None:
                messages[index].partition_key = uuid.uuid4().hex
            self._ensure_open()
            error = self._send(messages[index])
            if error is None:
                self._accepts_batches = False
            elif _condition(error) == NOT_ALLOWED:  # for another reason, such as sessions
                return refused + [self._refusal(each, error) for each in range(index, indexes.stop)]
            else:
                refused.append(self._refusal(index, error))
        return refused

    def _send(self, payload: Any) -> DriverError | None:
        """Send a message or a batch, and return the error if the queue rejects it."""

        def attempt() -> None:
            self._start_deadline()
            self._endpoint.send_messages(payload, timeout=links.REQUEST_TIMEOUT)

        try:
            self.azure.call(attempt)
        except DriverError as error:
            if (
                self._is_full(error)
                or self._is_too_large(error)
                or _condition(error) in INVALID_MESSAGE_CONDITIONS
            ):
                return error
            self._drop()
            raise
        finally:
            self._deadline = inf
        return None

    def _refusal(self, index: int, error: DriverError) -> Refused:
        return Refused(index, str(error), self._is_full(error))

    def _is_too_large(self, error: DriverError) -> bool:
        return isinstance(error.__cause__, self.azure.errors.MessageSizeExceededError)

    def _is_full(self, error: DriverError) -> bool:
        errors = self.azure.errors
        full = errors.ServiceBusQuotaExceededError, errors.MessagingEntityDisabledError
        return isinstance(error.__cause__, full)


def _condition(error: DriverError) -> str | None:
    return getattr(error.__cause__, "_condition", None)
