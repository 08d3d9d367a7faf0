"""Topology storage in SQS, in queue tags.

A topology entry takes one or more tags, in the first queue that has room. SQS has no conditional
write, so two clients that simultaneously declare the same object with different settings may both
succeed.

Tagging calls are rate-limited per account, so a client caches the tags and follows the `ChangeLog`.
A change is missing from that log if its writer may not use the log, or has died after writing the
tags. A client therefore also reads the tags periodically, and more often while it declares objects
or fails to find them.
"""

from __future__ import annotations

import base64
import hashlib
import json
import math
import secrets
import threading
import time
import zlib
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from ...remote.driver import DriverError
from ..core.shared import wall_clock
from .change_log import MAX_CHANGES, Change, ChangeLog
from .requests import QueueGone, Requests
from .tag_queues import MAX_TAG_LENGTH, MAX_TAGS_PER_QUEUE, TagQueues

POLL_INTERVAL = 30.0
"""Seconds between periodic reads of the tags, for each topology queue."""
CHECK_INTERVALS = (0.0, 0.0, 0.0, 0.25, 0.5, 1.0, 2.0, 4.0, 10.0)
"""Seconds between the reads of the tags that `version` makes, for each topology queue. The interval
grows while the reads find nothing that the change log did not have.
"""
CHECK_RESET = 60.0
"""Seconds without a `version` call after which `CHECK_INTERVALS` starts again."""
MAX_TAG_LAG_MS = 60_000
"""How long a lagging change overrides the result of ListQueueTags."""
TOPOLOGY_QUEUES = "minibroker-facts"
TOPOLOGY_LOST = f"SQS: the queue that stores the declarations ({TOPOLOGY_QUEUES}) was deleted"

type Tags = defaultdict[int, dict[str, str]]
"""The tags of each topology queue, by its number."""


class TopologyTags:
    """The topology store for one prefix. Thread-safe."""

    def __init__(self, requests: Requests, client: Any, prefix: str) -> None:
        self._queues = TagQueues(requests, client, prefix, TOPOLOGY_QUEUES)
        self._log = ChangeLog(requests, client, prefix)
        self._lock = threading.RLock()
        self._tags: Tags = defaultdict(dict)
        self._entries: dict[str, str] = {}
        self._created_at: list[str | None] = []
        """The creation time of each topology queue that is known to exist."""
        self._applied: dict[str, int] = {}
        """The time of each change in the log that was applied to `_tags`, by ID."""
        self._lagging: dict[tuple[int, str], tuple[str | None, int]] = {}
        """The value and write time of each tag that ListQueueTags may not show yet."""
        self._written_at: dict[str, int] = {}
        """The write time of each tag that this client has written or seen in the change log."""
        self._other_changes = self._own_changes = 0
        self._read_at = self._checked_at = -math.inf
        self._checks = 0
        """The position in `CHECK_INTERVALS`."""

    def version(self) -> object:
        """Return the version, which includes all logged changes and, with backoff, all others."""
        with self._lock:
            if time.monotonic() - self._checked_at >= CHECK_RESET:
                self._checks = 0
            self._checked_at = time.monotonic()
            if self._update(CHECK_INTERVALS[self._checks]):
                self._checks = min(self._checks + 1, len(CHECK_INTERVALS) - 1)
            return self._other_changes, self._own_changes

    def poll_version(self) -> object:
        """Return the version, reading the tags only every `POLL_INTERVAL` seconds."""
        with self._lock:
            self._update(POLL_INTERVAL)
            return self._other_changes, self._own_changes

    def next_version(self, version: Any) -> object:
        """Return the version that follows `version` after one change by this client."""
        return version[0], version[1] + 1

    def load(self) -> dict[str, str]:
        """Return all topology entries. Unrelated tags are ignored."""
        with self._lock:
            self._update(POLL_INTERVAL)
            return dict(self._entries)

    def add(self, key: str, value: str) -> str:
        """Add an entry unless its key exists, and return the stored value."""
        with self._lock:
            # The client also calls this for every binding that it declares again.
            self._update(CHECK_INTERVALS[self._checks] if key in self._entries else 0.0)
            if key in self._entries:
                return self._entries[key]
            parts = _encode_entry(key, value)
            index = 0
            while self._tags[index] and len(self._tags[index]) + len(parts) > MAX_TAGS_PER_QUEUE:
                index += 1
            self.create_queues(index + 1)
            self._write(index, parts)
            self._own_changes += 1
            return value

    def age_of(self, key: str) -> float:
        """Return the seconds since an entry was added, if the change log has shown that."""
        return (wall_clock() - self._written_at.get(f"{_key_digest(key)}.0", -math.inf)) / 1000

    def create_queues(self, count: int) -> None:
        """Create the first `count` topology queues, unless they are known to exist."""
        with self._lock:
            for index in range(len(self._created_at), count):
                self._queues.create(index)
                self._created_at.append(self._queues.created_at(index))

    def remove(self, keys: Sequence[str]) -> None:
        """Remove the entries with the given keys."""
        digests = {_key_digest(key) for key in keys}
        with self._lock:
            self._update(0.0)
            for index, tags in list(self._tags.items()):
                if gone := [tag for tag in tags if tag.partition(".")[0] in digests]:
                    self._write(index, dict.fromkeys(gone))
            self._own_changes += 1

    def _write(self, index: int, tags: Mapping[str, str | None]) -> None:
        try:
            self._queues.write(index, tags)
            stored = self._queues.read(index)
        except QueueGone as error:
            raise DriverError(TOPOLOGY_LOST) from error
        lagging = any(stored.get(tag) != value for tag, value in tags.items())
        now = max(wall_clock(), max(self._applied.values(), default=0) + 1)
        change = Change(now, secrets.token_hex(8), index, dict(tags), lagging)
        self._apply(change)
        self._entries = _decode_all(self._tags)
        if self._log.append([change]):
            self._applied[change.id] = change.time

    def _update(self, interval: float) -> bool:
        """Apply the logged changes, and read the tags if the log has a gap or `interval` is over.

        Returns whether the tags were read and contained nothing new.
        """
        changes, applied = self._log.read(), self._applied
        new = [each for each in changes or () if each.id not in applied]
        for change in new:
            self._apply(change)
        entries = _decode_all(self._tags) if new else self._entries
        is_due = time.monotonic() - self._read_at >= interval * max(len(self._created_at), 1)
        unchanged = False
        if changes is None or is_due or _has_gap(applied, changes, new):
            # A log that is not full and lacks all earlier changes was deleted and created again.
            new_log = (
                bool(applied) and changes is not None and MAX_CHANGES > len(new) == len(changes)
            )
            logged, entries = entries, self._reload(entries, new_log)
            unchanged = entries == logged
            if not unchanged:
                self._checks = 0
        if changes is not None:
            self._applied = {each.id: each.time for each in changes}
        elif self._created_at:
            self._log.repair()
        if entries != self._entries:
            self._entries = entries
            self._other_changes += 1
        return unchanged

    def _apply(self, change: Change) -> None:
        for tag, value in change.tags.items():
            _set_tag(self._tags[change.queue], tag, value)
            if value is None:
                self._written_at.pop(tag, None)
            else:
                self._written_at[tag] = change.time
            if change.lagging or (change.queue, tag) in self._lagging:
                self._lagging[change.queue, tag] = value, change.time

    def _reload(self, expected: dict[str, str], new_log: bool) -> dict[str, str]:
        """Read the tags and return their entries. Raises `DriverError` if the topology is lost."""
        tags = self._read_tags()
        entries = _decode_all(tags)
        if self._read_at > -math.inf and expected.keys() - entries.keys():
            created_at = map(self._queues.created_at, range(len(self._created_at)))
            if new_log or list(created_at) != self._created_at:
                raise DriverError(TOPOLOGY_LOST)
            tags = self._read_tags()  # one stale read must not cancel consumers
            entries = _decode_all(tags)
        self._tags, self._read_at = tags, time.monotonic()
        return entries

    def _read_tags(self) -> Tags:
        found = self._queues.read_all()
        if len(found) < len(self._created_at):
            raise DriverError(TOPOLOGY_LOST)
        self._created_at += map(self._queues.created_at, range(len(self._created_at), len(found)))
        tags: Tags = defaultdict(dict, enumerate(found))
        cutoff = wall_clock() - MAX_TAG_LAG_MS
        self._lagging = {key: each for key, each in self._lagging.items() if each[1] > cutoff}
        for (index, tag), (value, _) in self._lagging.items():
            _set_tag(tags[index], tag, value)
        return tags


def _has_gap(applied: Mapping[str, int], changes: list[Change], new: list[Change]) -> bool:
    """Return whether changes may be missing, or out of order, between `applied` and `new`."""
    if not applied:
        return len(changes) >= MAX_CHANGES
    return len(new) == len(changes) or (bool(new) and new[0].time < max(applied.values()))


def _set_tag(tags: dict[str, str], tag: str, value: str | None) -> None:
    if value is None:
        tags.pop(tag, None)
    else:
        tags[tag] = value


def _decode_all(tags: Tags) -> dict[str, str]:
    return {
        key: value for index in sorted(tags) for key, value in _decode_entries(tags[index]).items()
    }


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
