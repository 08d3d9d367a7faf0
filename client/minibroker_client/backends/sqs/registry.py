"""The client registry in SQS: one tag per record, on queues apart from the topology's.

The tag's key is the client ID. Its value is the expiry time by the server's clock, a colon, and the
record's value. A renewal costs one tagging call.
"""

from __future__ import annotations

import math
import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from ...remote.driver import RegistryUnavailable
from .requests import DELETED_RECENTLY_CODES, RETRY_DELAYS, Forbidden, QueueGone, Rejected, Requests
from .tag_queues import TagQueues

RECORD = re.compile(r"([0-9]+\.[0-9]):")
LIMIT_CODES = DELETED_RECENTLY_CODES | {"InvalidParameterValue"}
"""The errors for a queue that cannot be created yet, or has too many tags."""
RECORDS_PER_QUEUE = 40
"""Less than the limit of 50 tags, to leave room for clients that register at the same time."""
REMOVAL_DELAY = 60
"""Seconds after its expiry at which a record is removed. A removal could undo a late renewal."""


class TagRegistry:
    """The `ClientRegistry` for one prefix. Thread-safe."""

    def __init__(self, requests: Requests, client: Any, prefix: str) -> None:
        self._queues = TagQueues(requests, client, prefix, "minibroker-clients")
        self._lock = threading.RLock()
        self._queue_of: dict[str, int] = {}
        """The number of the queue that has each record written through this object."""

    def register(self, client: str, value: str, seconds: float) -> None:
        """Create or replace a client's record."""
        with self._access():
            if client in self._queue_of:
                with suppress(QueueGone, Rejected):  # the queue was deleted, or is full by now
                    self._write(client, value, seconds)
                    return
            self._queue_of[client] = self._choose_queue(client)
            self._write(client, value, seconds)
            self._wait_until_visible(client)

    def unregister(self, client: str) -> None:
        """Remove a client's record."""
        with self._access(), suppress(QueueGone):
            if client in self._queue_of:
                indexes = [self._queue_of.pop(client)]
            else:
                indexes = [at for at, tags in enumerate(self._read()) if client in tags]
            for index in indexes:
                self._queues.write(index, {client: None})

    def load(self) -> dict[str, str]:
        """Return the value of each record that has not expired, by client ID."""
        with self._access():
            records = [each for tags in self._read() for each in tags.items()]
            now = self._queues.server_time()
            return {
                client: text.partition(":")[2]
                for client, text in records
                if now < _expiry(text) < math.inf
            }

    @contextmanager
    def _access(self) -> Iterator[None]:
        try:
            with self._lock:
                yield
        except (QueueGone, Rejected) as error:
            if type(error) is Rejected and error.code not in LIMIT_CODES:
                raise  # for example an expired token, which must not end the renewals for good
            raise RegistryUnavailable(str(error)) from error

    def _read(self) -> list[dict[str, str]]:
        """Return the tags of each queue, after removing the records that expired long ago."""
        queues = self._queues.read_all()
        cutoff = self._queues.server_time() - REMOVAL_DELAY
        for index, tags in enumerate(queues):
            old = [client for client, text in tags.items() if _expiry(text) < cutoff]
            with suppress(Forbidden):
                self._queues.write(index, dict.fromkeys(old))
                queues[index] = {client: tags[client] for client in tags.keys() - old}
        return queues

    def _choose_queue(self, client: str) -> int:
        queues = self._read()
        usable = [index for index, tags in enumerate(queues) if client in tags]
        usable += [index for index, tags in enumerate(queues) if len(tags) < RECORDS_PER_QUEUE]
        if usable:
            return usable[0]
        self._queues.create(len(queues))
        self._queues.read(len(queues))  # for the server's time
        return len(queues)

    def _write(self, client: str, value: str, seconds: float) -> None:
        expiry = self._queues.server_time() + 1 + seconds
        self._queues.write(self._queue_of[client], {client: f"{expiry:.1f}:{value}"})

    def _wait_until_visible(self, client: str) -> None:
        """Wait until reads show a new record, or else its client would be taken for dead."""
        for pause in (0.0, *RETRY_DELAYS):
            time.sleep(pause)
            if client in self._queues.read(self._queue_of[client]):
                return
        raise RegistryUnavailable("SQS: ListQueueTags does not return the new registry record")


def _expiry(text: str) -> float:
    """Return a record's expiry time, or infinity for a tag that is not a record."""
    found = RECORD.match(text)
    return float(found[1]) if found else math.inf
