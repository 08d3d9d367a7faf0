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

MAX_TAGS_PER_QUEUE = 50
MAX_TAG_LENGTH = 256
PAGE_SIZE = 1000
"""The number of queues per ListQueues response."""


class TopologyTags:
    """The topology store for one prefix."""

    def __init__(self, requests: Requests, client: Any, prefix: str) -> None:
        self._requests = requests
        self._client = client
        self._name = f"{prefix}minibroker-facts"
        self._created: set[str] = set()
        """The URLs of queues created by this client, which ListQueues may not return yet."""

    def version(self) -> object:
        """Return `None`: a change can only be detected by reading all entries."""
        return None

    def load(self) -> dict[str, str]:
        """Return all topology entries. Unrelated tags are ignored."""
        return {
            key: value
            for tags in self._all_tags().values()
            for key, value in _decode_entries(tags).items()
        }

    def _all_tags(self) -> dict[str, dict[str, str]]:
        """Return the tags of each topology queue, by queue URL."""
        pages = self._client.get_paginator("list_queues").paginate(
            QueueNamePrefix=self._name, PaginationConfig={"PageSize": PAGE_SIZE}
        )
        listed = self._requests.call(pages.build_full_result).get("QueueUrls", ())
        return {url: self._tags_of(url) for url in sorted({*listed, *self._created})}

    def _tags_of(self, url: str) -> dict[str, str]:
        try:
            found = self._requests.call(self._client.list_queue_tags, QueueUrl=url)
        except QueueGone:  # just deleted
            self._created.discard(url)
            return {}
        tags: dict[str, str] = found.get("Tags", {})
        return tags

    def add(self, key: str, value: str) -> str:
        """Add an entry unless its key exists, and return the stored value."""
        queues = self._all_tags()
        for tags in queues.values():
            stored = _decode_entries(tags).get(key)
            if stored is not None:
                return stored
        parts = _encode_entry(key, value)
        url = next(
            (url for url, tags in queues.items() if len(tags) + len(parts) <= MAX_TAGS_PER_QUEUE),
            None,
        )
        if url is None:
            name = f"{self._name}-{len(queues)}"
            url = self._requests.call(self._client.create_queue, QueueName=name)["QueueUrl"]
            self._requests.mark_new(name)
            self._created.add(url)
        self._requests.call(self._client.tag_queue, QueueUrl=url, Tags=parts)
        return value

    def remove(self, keys: Sequence[str]) -> None:
        """Remove the entries with the given keys."""
        digests = {_key_digest(key) for key in keys}
        for url, tags in self._all_tags().items():
            gone = [tag for tag in tags if tag.partition(".")[0] in digests]
            if gone:
                self._requests.call(self._client.untag_queue, QueueUrl=url, TagKeys=gone)


def _key_digest(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()[:24]


def _encode_entry(key: str, value: str) -> dict[str, str]:
    packed = zlib.compress(json.dumps([key, value]).encode(), 9)
    text = base64.urlsafe_b64encode(packed).decode()
    parts = [text[start : start + MAX_TAG_LENGTH] for start in range(0, len(text), MAX_TAG_LENGTH)]
    return {f"{_key_digest(key)}.{index}": part for index, part in enumerate(parts)}


def _decode_entries(tags: dict[str, str]) -> dict[str, str]:
    texts: dict[str, dict[int, str]] = {}
    for tag, part in tags.items():
        digest, _, index = tag.partition(".")
        if index.isdecimal():
            texts.setdefault(digest, {})[int(index)] = part
    entries = {}
    for parts in texts.values():
        text = "".join(parts[index] for index in sorted(parts))
        with suppress(ValueError, zlib.error):  # partly written, or an unrelated tag
            key, value = json.loads(zlib.decompress(base64.urlsafe_b64decode(text)))
            entries[key] = value
    return entries
