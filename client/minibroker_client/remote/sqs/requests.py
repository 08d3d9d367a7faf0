"""Requests to SQS: what its errors mean, and which requests are made again.

Source: API reference of SQS, version 2012-11-05: CreateQueue (a new queue can be used after a
second), ReceiveMessage (OverLimit), BatchResultErrorEntry (SenderFault).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

from ..driver import DriverError

GONE = frozenset({"AWS.SimpleQueueService.NonExistentQueue", "QueueDoesNotExist"})
BUSY = frozenset({"OverLimit", "RequestThrottled", "ThrottlingException", "KmsThrottled"})
FORBIDDEN = frozenset({"AccessDenied", "AccessDeniedException"})
PAUSES = (0.05, 0.1, 0.2, 0.4, 0.8, 1.6)
"""Seconds before each further attempt."""
NEW = 2.0
"""Seconds for which a queue that is not there may be one that is being made."""


class QueueGone(Exception):
    """There is no such queue."""


class Forbidden(DriverError):
    """The user may not make the request."""


class Requests:
    """One driver's requests. Thread-safe. Raises `DriverError` for what is no use to repeat."""

    def __init__(self, errors: Any) -> None:
        """`errors` is the module `botocore.exceptions`."""
        self._errors = errors
        self._new: dict[str, float] = {}

    def expect(self, name: str) -> None:
        """Somebody has just made a queue of this name in SQS."""
        self._new[name] = time.monotonic() + NEW

    def expect_no_more(self, name: str) -> None:
        """If there is no queue of this name, none is being made."""
        self._new.pop(name, None)

    def ask(self, function: Callable[..., Any], **arguments: Any) -> Any:
        """Make a request, again when SQS is busy or a new queue is not there yet.

        `QueueGone` when its queue is not there.
        """
        pauses = iter(PAUSES)
        while True:
            try:
                return function(**arguments)
            except self._errors.ClientError as error:
                code = error.response.get("Error", {}).get("Code")
                pause = next(pauses, None)
                if code in GONE and (pause is None or not self._is_new(arguments)):
                    raise QueueGone(str(error)) from error
                if pause is None or code not in GONE | BUSY:
                    kind = Forbidden if code in FORBIDDEN else DriverError
                    raise kind(f"SQS: {error}") from error
            except self._errors.BotoCoreError as error:
                raise DriverError(f"SQS: {error}") from error
            time.sleep(pause)

    def _is_new(self, arguments: dict[str, Any]) -> bool:
        name = arguments.get("QueueName") or arguments.get("QueueUrl", "").rpartition("/")[2]
        return self._new.get(name, 0.0) > time.monotonic()

    def ask_for_each(
        self, function: Callable[..., Any], url: str, entries: Sequence[dict[str, Any]]
    ) -> list[dict[str, Any]]:
        """Make a request with entries, again with those that failed by a fault of SQS.

        What SQS says of the others that failed.
        """
        failed: list[dict[str, Any]] = []
        for pause in (*PAUSES, None):
            found = self.ask(function, QueueUrl=url, Entries=entries).get("Failed", ())
            again = {each["Id"] for each in found if not each.get("SenderFault", True)}
            failed += [each for each in found if each["Id"] not in again]
            entries = [entry for entry in entries if entry["Id"] in again]
            if not entries:
                break
            if pause is None:
                first = next(each for each in found if each["Id"] in again)
                raise DriverError(reason_of(first))
            time.sleep(pause)
        return failed


def reason_of(failure: dict[str, Any]) -> str:
    """What SQS says of an entry that failed."""
    return f"SQS: {failure.get('Code')}: {failure.get('Message')}"
