"""Key-value storage in the tags of SQS queues that exist only for this purpose.

A queue has up to 50 tags of 256 characters, and each tag can be written separately. The queues are
numbered from 0, so they can be found without ListQueues, which may omit new queues. An account may
make 30 tagging calls (ListQueueTags, TagQueue and UntagQueue) per second. Source: the developer
guide, "standard queue quotas".
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime
from typing import Any

from .messages import queue_name
from .requests import Forbidden, QueueGone, Requests

MAX_TAGS_PER_QUEUE = 50
MAX_TAG_LENGTH = 256


class TagQueues:
    """The queues `name-0`, `name-1` and so on. Not thread-safe."""

    def __init__(self, requests: Requests, client: Any, prefix: str, name: str) -> None:
        self._requests = requests
        self._client = client
        self._prefix = prefix
        self._name = name
        self._urls: dict[int, str] = {}
        self._clock_offset = 0.0

    def server_time(self) -> float:
        """Return the server's time in seconds since the epoch. It can be one second behind."""
        return time.time() + self._clock_offset

    def read_all(self) -> list[dict[str, str]]:
        """Return the tags of each queue."""
        found: list[dict[str, str]] = []
        with suppress(QueueGone):
            while True:
                found.append(self.read(len(found)))
        return found

    def read(self, index: int) -> dict[str, str]:
        """Return the tags of one queue. Raises `QueueGone` if it does not exist."""
        return dict(self._call_for(index, self._client.list_queue_tags).get("Tags", {}))

    def write(self, index: int, tags: Mapping[str, str | None]) -> None:
        """Set the tags of a queue, and remove those whose value is `None`."""
        if added := {tag: value for tag, value in tags.items() if value is not None}:
            self._call_for(index, self._client.tag_queue, Tags=added)
        if removed := [tag for tag, value in tags.items() if value is None]:
            self._call_for(index, self._client.untag_queue, TagKeys=removed)

    def create(self, index: int) -> None:
        """Create a queue unless it exists."""
        try:
            url = self._requests.create_queue(self._client, self._sqs_name(index), {})
        except Forbidden as error:
            text = f"set create=False if the queues are provisioned elsewhere. {error}"
            raise Forbidden(text, error.code) from error
        self._urls[index] = url

    def created_at(self, index: int) -> str | None:
        """Return a queue's creation time, or `None` if it cannot be read."""
        with suppress(Forbidden, QueueGone):
            read = self._client.get_queue_attributes
            found = self._call_for(index, read, AttributeNames=["CreatedTimestamp"])
            return str(found.get("Attributes", {}).get("CreatedTimestamp"))
        return None

    def _sqs_name(self, index: int) -> str:
        return queue_name(f"{self._name}-{index}", self._prefix)

    def _call_for(self, index: int, function: Callable[..., Any], **arguments: Any) -> Any:
        if index not in self._urls:
            found = self._requests.call(self._client.get_queue_url, QueueName=self._sqs_name(index))
            self._urls[index] = found["QueueUrl"]
        try:
            answer = self._requests.call(function, QueueUrl=self._urls[index], **arguments)
        except QueueGone:
            del self._urls[index]
            raise
        with suppress(KeyError, ValueError):  # without a valid Date header, use the local clock
            date = parsedate_to_datetime(answer["ResponseMetadata"]["HTTPHeaders"]["date"])
            self._clock_offset = date.timestamp() - time.time()
        return answer
