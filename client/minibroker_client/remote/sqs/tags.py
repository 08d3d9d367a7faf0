"""Topology storage in SQS, in the tags of queues that exist only for this purpose.

SQS can only store queues. A queue has up to 50 tags of 256 characters, and each tag can be written
separately. A topology entry takes one or more tags, in the first queue that has room. SQS has no
conditional write, so two clients that simultaneously declare the same object with different
settings may both succeed. Source: API reference for TagQueue.
"""

from __future__ import annotations

import base64
import hashlib
import json
import zlib
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from .requests import QueueGone, Requests

ROOM = 50
LONGEST = 256
PAGE = 1000
"""The number of queues per ListQueues response."""


class Tags:
    """The topology store for one prefix."""

    def __init__(self, requests: Requests, client: Any, prefix: str) -> None:
        self._requests = requests
        self._client = client
        self._name = f"{prefix}minibroker-facts"
        self._made: set[str] = set()
        """The URLs of queues created by this client, which ListQueues may not return yet."""

    def version(self) -> object:
        """Return `None`: a change can only be detected by reading all entries."""
        return None

    def load(self) -> dict[str, str]:
        """Return all topology entries. Unrelated tags are ignored."""
        return {key: value for tags in self._all().values() for key, value in _read(tags).items()}

    def _all(self) -> dict[str, dict[str, str]]:
        """Return the tags of each topology queue, by queue URL."""
        pages = self._client.get_paginator("list_queues").paginate(
            QueueNamePrefix=self._name, PaginationConfig={"PageSize": PAGE}
        )
        there = self._requests.ask(pages.build_full_result).get("QueueUrls", ())
        return {url: self._tags_of(url) for url in sorted({*there, *self._made})}

    def _tags_of(self, url: str) -> dict[str, str]:
        try:
            found = self._requests.ask(self._client.list_queue_tags, QueueUrl=url)
        except QueueGone:  # just deleted
            self._made.discard(url)
            return {}
        tags: dict[str, str] = found.get("Tags", {})
        return tags

    def add(self, key: str, value: str) -> str:
        """Add an entry unless its key exists, and return the stored value."""
        queues = self._all()
        for tags in queues.values():
            there = _read(tags).get(key)
            if there is not None:
                return there
        parts = _written(key, value)
        url = next((url for url, tags in queues.items() if len(tags) + len(parts) <= ROOM), None)
        if url is None:
            name = f"{self._name}-{len(queues)}"
            url = self._requests.ask(self._client.create_queue, QueueName=name)["QueueUrl"]
            self._requests.expect(name)
            self._made.add(url)
        self._requests.ask(self._client.tag_queue, QueueUrl=url, Tags=parts)
        return value

    def remove(self, keys: Sequence[str]) -> None:
        """Remove the entries with the given keys."""
        marks = {_mark(key) for key in keys}
        for url, tags in self._all().items():
            gone = [tag for tag in tags if tag.partition(".")[0] in marks]
            if gone:
                self._requests.ask(self._client.untag_queue, QueueUrl=url, TagKeys=gone)


def _mark(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()[:24]


def _written(key: str, value: str) -> dict[str, str]:
    packed = zlib.compress(json.dumps([key, value]).encode(), 9)
    text = base64.urlsafe_b64encode(packed).decode()
    parts = [text[start : start + LONGEST] for start in range(0, len(text), LONGEST)]
    return {f"{_mark(key)}.{place}": part for place, part in enumerate(parts)}


def _read(tags: dict[str, str]) -> dict[str, str]:
    texts: dict[str, dict[int, str]] = {}
    for tag, part in tags.items():
        mark, _, place = tag.partition(".")
        if place.isdecimal():
            texts.setdefault(mark, {})[int(place)] = part
    facts = {}
    for parts in texts.values():
        text = "".join(parts[place] for place in sorted(parts))
        with suppress(ValueError, zlib.error):  # partly written, or an unrelated tag
            key, value = json.loads(zlib.decompress(base64.urlsafe_b64decode(text)))
            facts[key] = value
    return facts
