"""SQS requests, with error classification and retries.

Source: SQS API reference, version 2012-11-05: CreateQueue (a new queue is usable after one second),
ReceiveMessage (OverLimit), BatchResultErrorEntry (SenderFault).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

from ..driver import DriverError

QUEUE_MISSING_CODES = frozenset({"AWS.SimpleQueueService.NonExistentQueue", "QueueDoesNotExist"})
THROTTLING_CODES = frozenset(
    {"OverLimit", "RequestThrottled", "ThrottlingException", "KmsThrottled"}
)
ACCESS_DENIED_CODES = frozenset({"AccessDenied", "AccessDeniedException"})
RETRY_DELAYS = (0.05, 0.1, 0.2, 0.4, 0.8, 1.6)
"""Seconds to wait before each retry."""
NEW_QUEUE_GRACE_PERIOD = 2.0
"""Seconds for which a missing queue is assumed to be still under creation."""


class QueueGone(Exception):
    """The queue does not exist."""


class Forbidden(DriverError):
    """The user lacks permission for the request."""


class Requests:
    """Makes one driver's requests. Thread-safe. Raises `DriverError` for errors it cannot retry."""

    def __init__(self, errors: Any) -> None:
        """Store `errors`, which is the module `botocore.exceptions`."""
        self._errors = errors
        self._new: dict[str, float] = {}

    def mark_new(self, name: str) -> None:
        """Record that a queue may have just been created, so that "not found" is retried."""
        self._new[name] = time.monotonic() + NEW_QUEUE_GRACE_PERIOD

    def unmark_new(self, name: str) -> None:
        """Stop treating a queue as new, so that "not found" is final."""
        self._new.pop(name, None)

    def call(self, function: Callable[..., Any], **arguments: Any) -> Any:
        """Make a request, retrying while SQS is throttling or a new queue is not available yet.

        Raises:
            QueueGone: The queue does not exist.
            DriverError: The request failed for another reason.
        """
        pauses = iter(RETRY_DELAYS)
        while True:
            try:
                return function(**arguments)
            except self._errors.ClientError as error:
                code = error.response.get("Error", {}).get("Code")
                pause = next(pauses, None)
                if code in QUEUE_MISSING_CODES and (pause is None or not self._is_new(arguments)):
                    raise QueueGone(str(error)) from error
                if pause is None or code not in QUEUE_MISSING_CODES | THROTTLING_CODES:
                    kind = Forbidden if code in ACCESS_DENIED_CODES else DriverError
                    raise kind(f"SQS: {error}") from error
            except self._errors.BotoCoreError as error:
                raise DriverError(f"SQS: {error}") from error
            time.sleep(pause)

    def _is_new(self, arguments: dict[str, Any]) -> bool:
        name = arguments.get("QueueName") or arguments.get("QueueUrl", "").rpartition("/")[2]
        return self._new.get(name, 0.0) > time.monotonic()

    def call_batch(
        self, function: Callable[..., Any], url: str, entries: Sequence[dict[str, Any]]
    ) -> list[dict[str, Any]]:
        """Make a batch request, retrying the entries that failed through a fault of SQS.

        Returns the failure records of the entries that failed through the sender's fault.
        """
        failed: list[dict[str, Any]] = []
        for pause in (*RETRY_DELAYS, None):
            found = self.call(function, QueueUrl=url, Entries=entries).get("Failed", ())
            again = {each["Id"] for each in found if not each.get("SenderFault", True)}
            failed += [each for each in found if each["Id"] not in again]
            entries = [entry for entry in entries if entry["Id"] in again]
            if not entries:
                break
            if pause is None:
                first = next(each for each in found if each["Id"] in again)
                raise DriverError(failure_reason(first))
            time.sleep(pause)
        return failed


def failure_reason(failure: dict[str, Any]) -> str:
    """Format the failure record of a batch entry as an error message."""
    return f"SQS: {failure.get('Code')}: {failure.get('Message')}"
