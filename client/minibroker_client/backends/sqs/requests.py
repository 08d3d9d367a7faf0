"""SQS requests, with error classification and retries.

Source: SQS API reference, version 2012-11-05: CreateQueue (a new queue is usable after one second),
ReceiveMessage (OverLimit), BatchResultErrorEntry (SenderFault).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Any

from ...remote.driver import DriverError, QueueForbidden

QUEUE_MISSING_CODES = frozenset({"AWS.SimpleQueueService.NonExistentQueue", "QueueDoesNotExist"})
THROTTLING_CODES = frozenset(
    {"OverLimit", "RequestThrottled", "ThrottlingException", "KmsThrottled",
     "KMS.ThrottlingException"}
)  # fmt: skip
DELETED_RECENTLY_CODES = frozenset(
    {"AWS.SimpleQueueService.QueueDeletedRecently", "QueueDeletedRecently"}
)
QUEUE_EXISTS_CODES = frozenset({"QueueAlreadyExists", "QueueNameExists"})
ACCESS_DENIED_CODES = frozenset({"AccessDenied", "AccessDeniedException"})
RETRY_DELAYS = (0.05, 0.1, 0.2, 0.4, 0.8, 1.6)
"""Seconds to wait before each retry."""
NEW_QUEUE_GRACE_PERIOD = 2.0
"""Seconds for which a missing queue is assumed to be still under creation."""


class QueueGone(Exception):
    """The queue does not exist."""


class Rejected(DriverError):
    """SQS has rejected the request, and repeating it immediately would not help."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(message)
        self.code = code


class Forbidden(Rejected, QueueForbidden):
    """The credentials lack permission for the request."""


class OverLimit(DriverError):
    """A queue has the maximum number of messages in flight."""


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
                    raise _convert_error(error, code, _queue_of(arguments)) from error
            except self._errors.BotoCoreError as error:
                raise DriverError(f"SQS: {error}") from error
            time.sleep(pause)

    def create_queue(self, client: Any, name: str, attributes: dict[str, str]) -> str:
        """Create a queue and return its URL. If another client was faster, return its queue."""
        try:
            answer = self.call(client.create_queue, QueueName=name, Attributes=attributes)
        except Rejected as error:
            if error.code in DELETED_RECENTLY_CODES:
                text = (
                    f"SQS: queue {name!r} was deleted less than 60 seconds ago and cannot be "
                    "created again yet: retry later"
                )
                raise Rejected(text, error.code) from error
            if error.code not in QUEUE_EXISTS_CODES:
                raise
            self.mark_new(name)
            answer = self.call(client.get_queue_url, QueueName=name)
        self.mark_new(name)
        return str(answer["QueueUrl"])

    def _is_new(self, arguments: dict[str, Any]) -> bool:
        return self._new.get(_queue_of(arguments), 0.0) > time.monotonic()

    def call_batch(
        self, function: Callable[..., Any], url: str, entries: Sequence[dict[str, Any]]
    ) -> list[dict[str, Any]]:
        """Make a batch request, retrying the entries that SQS has throttled or failed to process.

        Returns the failure records of the entries that SQS has rejected.
        """
        failed: list[dict[str, Any]] = []
        for pause in (*RETRY_DELAYS, None):
            found = self.call(function, QueueUrl=url, Entries=entries).get("Failed", ())
            again = {each["Id"] for each in found if _is_temporary(each)}
            failed += [each for each in found if each["Id"] not in again]
            entries = [entry for entry in entries if entry["Id"] in again]
            if not entries:
                break
            if pause is None:
                first = next(each for each in found if each["Id"] in again)
                raise DriverError(failure_reason(first))
            time.sleep(pause)
        return failed


def _queue_of(arguments: dict[str, Any]) -> str:
    return str(arguments.get("QueueName") or arguments.get("QueueUrl", "").rpartition("/")[2])


def _convert_error(error: Any, code: str, queue: str) -> DriverError:
    status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 400)
    if code in THROTTLING_CODES or status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return (OverLimit if code == "OverLimit" else DriverError)(f"SQS: {error}")
    if code not in ACCESS_DENIED_CODES:
        return Rejected(f"SQS: {error}", code)
    action = error.operation_name.removesuffix("Batch")  # IAM has no separate batch actions
    target = f" for the queue {queue!r}" if queue else ""
    return Forbidden(f"SQS: the credentials lack sqs:{action}{target}. {error}", code)


def _is_temporary(failure: dict[str, Any]) -> bool:
    # SQS can report throttling as the sender's fault.
    return failure.get("Code") in THROTTLING_CODES or not failure.get("SenderFault", True)


def failure_reason(failure: dict[str, Any]) -> str:
    """Format the failure record of a batch entry as an error message."""
    return f"SQS: {failure.get('Code')}: {failure.get('Message')}"
