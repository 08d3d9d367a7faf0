"""The latest topology changes, which clients read instead of polling the rate-limited tags.

The log is a message in a FIFO queue. Readers receive it with a visibility timeout of 0, so it stays
available to all of them. A writer hides it, sends a longer one and deletes the old one. Unlike
queue attributes, which take up to a minute to propagate, a FIFO message can be read at once.

If two writers overlap, the queue has several messages until the next writer merges them. The log
is only an optimization: whenever it is missing or incomplete, clients read the tags.
"""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from ...remote.fields import PARSE_ERRORS
from .messages import MAX_BATCH_SIZE, RETENTION, queue_name
from .requests import Forbidden, QueueGone, Rejected, Requests

MAX_CHANGES = 100
"""The number of changes that the log retains."""
WRITE_TIMEOUT = 5
"""Seconds for which a writer hides the log."""
RETRY_INTERVAL = 60.0
"""Seconds between attempts to use or repair a log that is not available."""
ATTRIBUTES = {
    "FifoQueue": "true",
    "VisibilityTimeout": "0",
    "MessageRetentionPeriod": str(RETENTION),
}


class Change(NamedTuple):
    """One write to the tags of a topology queue. Changes sort in the order they were made."""

    time: int
    """Milliseconds since the epoch."""
    id: str
    queue: int
    """The number of the topology queue."""
    tags: dict[str, str | None]
    """The new value of each tag, or `None` if the tag was removed."""
    lagging: bool
    """Whether ListQueueTags did not show the change right after the write."""


class ChangeLog:
    """The change log for one prefix. Not thread-safe."""

    def __init__(self, requests: Requests, client: Any, prefix: str) -> None:
        self._requests = requests
        self._client = client
        self._name = queue_name("minibroker-changes.fifo", prefix)
        self._url: str | None = None
        self._forbidden_until = self._next_repair = float("-inf")

    def read(self) -> list[Change] | None:
        """Return the changes, oldest first, or `None` if the log is unavailable or incomplete."""
        if time.monotonic() < self._forbidden_until:
            return None
        try:
            messages = self._receive(0)
        except Forbidden:
            self._forbidden_until = time.monotonic() + RETRY_INTERVAL
            return None
        except QueueGone, Rejected:
            return None
        return _merge(messages) if 0 < len(messages) < MAX_BATCH_SIZE else None

    def append(self, changes: list[Change]) -> bool:
        """Add changes to the log, creating it if necessary. Returns whether they were added."""
        with suppress(QueueGone, Rejected):
            self._replace(changes)
            return True
        return False

    def repair(self) -> None:
        """Create the log or merge its messages, unless this was tried recently."""
        if time.monotonic() >= self._next_repair:
            self._next_repair = time.monotonic() + RETRY_INTERVAL
            self.append([])

    def _replace(self, changes: list[Change]) -> None:
        try:
            old = self._receive(WRITE_TIMEOUT)
        except QueueGone:
            old = []
            self._url = self._requests.create_queue(self._client, self._name, ATTRIBUTES)
        handles = [
            {"Id": str(index), "ReceiptHandle": each["ReceiptHandle"]}
            for index, each in enumerate(old)
        ]
        self._requests.call(
            self._client.send_message,
            QueueUrl=self._url,
            MessageBody=json.dumps(_merge(old, changes)),
            MessageGroupId="changes",
            MessageDeduplicationId=secrets.token_hex(16),
        )
        if handles:
            self._requests.call_batch(self._client.delete_message_batch, str(self._url), handles)

    def _receive(self, visibility_timeout: int) -> list[dict[str, Any]]:
        call = self._requests.call
        try:
            if self._url is None:
                self._url = call(self._client.get_queue_url, QueueName=self._name)["QueueUrl"]
            answer = call(
                self._client.receive_message,
                QueueUrl=self._url,
                MaxNumberOfMessages=MAX_BATCH_SIZE,
                VisibilityTimeout=visibility_timeout,
                WaitTimeSeconds=1,  # a writer may be replacing the message
            )
        except QueueGone:
            self._url = None
            raise
        return list(answer.get("Messages", ()))


def _merge(messages: Iterable[dict[str, Any]], more: Iterable[Change] = ()) -> list[Change]:
    changes = {each.id: each for each in more}
    for message in messages:
        with suppress(*PARSE_ERRORS):  # sent by another program
            for at, name, queue, tags, lagging in json.loads(message["Body"]):
                changes[str(name)] = Change(int(at), str(name), int(queue), dict(tags), lagging)
    return sorted(changes.values())[-MAX_CHANGES:]
