"""Topology storage in Service Bus, which can only store queues: one queue serves as a log.

A client adds or removes an entry by sending a record. It reads the log by peeking, which needs the
Listen right and changes nothing. A record is a JSON object, `{"add": KEY, "value": VALUE}` or
`{"remove": [KEY, ...]}`. Its position is its sequence number; a copy has the original's position in
the field `at`. The topology is the result of replaying the records by position, and the first `add`
of a key wins until the key is removed.

Copies therefore have no effect on the result, which makes compaction safe. A client receives
records from the head of the log, resends the live ones as copies, and only then completes the
received messages.

In the Basic tier, a message expires after at most 14 days, so every reader resends old records as
copies. If no client connects for two weeks, the records expire into the dead-letter queue, where
messages never expire. A client that finds the log empty restores them from there. Source:
learn.microsoft.com, "Message expiration" and "Service Bus dead-letter queues".

The queue must not be partitioned (its sequence numbers would be unordered) or require sessions.
"""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from ..driver import DriverError
from .links import QueueGone
from .namespace import Namespace

logger = logging.getLogger(__name__)
RENEWED = 4 * 86_400
"""The age in seconds at which a record is resent."""
LATER = 3600
"""Seconds to wait before retrying a failed resend."""
AT_ONCE = 250
"""Messages per peek. The service may return fewer, so only an empty result marks the end."""
SPARE = 100
"""The number of obsolete records that is tolerated without compaction."""
AT_MOST = 500
"""Records to compact in one pass. All of them are locked during the pass."""
PATIENCE = 10.0
"""Seconds to wait for a sent record to appear in the log."""


class Record(NamedTuple):
    """One topology change: an addition or a removal."""

    place: int
    key: str | None
    """The key that is added, or `None` for a removal."""
    value: str = ""
    removed: tuple[str, ...] = ()

    def text(self) -> str:
        """Encode the record as JSON. A position other than 0 marks it as a copy."""
        said: dict[str, Any] = {"at": self.place} if self.place else {}
        if self.key is None:
            return json.dumps({**said, "remove": self.removed})
        return json.dumps({**said, "add": self.key, "value": self.value})


class FactLog:
    """The topology store for one prefix. Not thread-safe: use it from one thread at a time."""

    def __init__(self, namespace: Namespace, queue: str) -> None:
        """Create the store. `queue` is the name of the queue that holds the log."""
        self._namespace = namespace
        self._queue = queue
        self._records: dict[int, Record] = {}
        """The records read so far, by position, including any that another client has compacted."""
        self._last = 0
        """The highest sequence number read so far."""
        self._spare = 0
        """The approximate number of obsolete messages in the log."""
        self._facts: dict[str, str] = {}
        self._sent: dict[int, float] = {}
        """The time at which each record was last sent, by position, in seconds since the epoch."""

    def version(self) -> object:
        """Read new records, and return the sequence number of the last one."""
        self._read()
        self._renew()
        return self._last

    def load(self) -> dict[str, str]:
        """Return all topology entries, restoring or compacting the log if needed."""
        self._read()
        if not self._last:
            self._bring_back()
        if self._spare > max(SPARE, len(self._records)):
            self.compact()
        self._renew()
        return dict(self._facts)

    def _renew(self) -> bool:
        """Resend the records that are nearing expiry. Returns `False` if sending failed."""
        now = time.time()
        old = [each for place, each in self._records.items() if now - self._sent[place] > RENEWED]
        if not old:
            return True
        self._sent |= dict.fromkeys((each.place for each in old), now - RENEWED + LATER)
        try:
            self._send(old)
        except DriverError as error:  # another client may have the Send right
            logger.info("could not resend topology records to keep them from expiring: %s", error)
            return False
        return True

    def _bring_back(self) -> None:
        """Restore expired records from the dead-letter queue, if there are any."""
        expired = self._namespace.receiver(self._queue, expired=True)
        held = self._ask(expired.take, AT_MOST)
        while more := held and self._ask(expired.take, AT_MOST):
            held += more
        found = [_record(int(each.message.sequence_number or 0), each.message) for each in held]
        needed = needed_records(record for record in found if record is not None)
        if needed:
            self._records = {record.place: record for record in needed}
            self._sent = dict.fromkeys(self._records, 0.0)
            self._facts = fold(needed)
            if not self._renew():
                # they stay in the dead-letter queue, and are available when their locks expire
                return
        expired.complete(held)

    def _read(self) -> None:
        before = self._last
        for number, sent, record in self._peeked(before + 1):
            self._last = number
            if record is not None:
                self._sent[record.place] = max(sent, self._sent.get(record.place, 0.0))
            # A copy of a record that was read and discarded earlier is obsolete.
            late = record is not None and number != record.place <= before
            if record is None or late or record.place in self._records:
                self._spare += 1
            else:
                self._records[record.place] = record
        if self._last != before:
            keep = needed_records(self._records.values())
            self._spare += len(self._records) - len(keep)
            self._records = {record.place: record for record in keep}
            self._sent = {place: self._sent[place] for place in self._records}
            self._facts = fold(keep)

    def _peeked(self, first: int) -> Iterator[tuple[int, float, Record | None]]:
        """Yield the sequence number, send time and record of each message from `first` on."""
        while found := self._ask(self._namespace.receiver(self._queue).peek, first, AT_ONCE):
            for message in found:
                number = int(message.sequence_number or 0)
                first = max(first, number + 1)
                sent = message.enqueued_time_utc
                yield number, sent.timestamp() if sent else time.time(), _record(number, message)

    def add(self, key: str, value: str) -> str:
        """Add an entry unless its key exists, and return the stored value."""
        self._read()
        if key not in self._facts:
            self._send([Record(0, key, value)])
            end = time.monotonic() + PATIENCE
            self._read()
            while key not in self._facts:
                if time.monotonic() > end:
                    raise DriverError(
                        "Service Bus: a sent record did not appear in the topology queue"
                    )
                time.sleep(0.05)
                self._read()
        return self._facts[key]

    def remove(self, keys: Sequence[str]) -> None:
        """Remove the entries with the given keys. Unknown keys are ignored."""
        self._read()
        there = tuple(key for key in keys if key in self._facts)
        if there:
            self._send([Record(0, None, removed=there)])
            for key in there:
                del self._facts[key]

    def _send(self, records: Sequence[Record]) -> None:
        kind = self._namespace.azure.bus.ServiceBusMessage
        messages = [kind(record.text(), content_type="application/json") for record in records]
        refused = self._ask(self._namespace.sender(self._queue).send, messages)
        if refused:
            raise DriverError(f"Service Bus: a topology record was rejected: {refused[0].reason}")

    def _ask(self, function: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return function(*arguments)
        except QueueGone as error:
            raise DriverError(
                f"Service Bus: the topology queue {self._namespace.name(self._queue)!r} does "
                f"not exist: create it, or use the option create=False ({error})"
            ) from error

    def compact(self) -> None:
        """Remove a batch of records from the head of the log, after copying the live ones."""
        receiver = self._namespace.receiver(self._queue)
        held = receiver.take(AT_MOST)
        taken = {number: _record(number, each.message) for each in held
                 if (number := each.message.sequence_number) is not None}  # fmt: skip
        peeked = {number: record for number, _, record in self._peeked(1)}
        there = sorted({**taken, **peeked}.items())
        records = [record for _, record in there if record is not None]
        needed = {record.place: record for record in needed_records(records)}
        rest = [record for number, record in there if number not in taken]
        others = {record.place for record in rest if record is not None} & needed.keys()
        copies = [record for place, record in needed.items() if place not in others]
        if copies:
            self._send(copies)
        receiver.complete(held)
        self._read()
        self._spare = len(rest) - len(others)


def fold(records: Iterable[Record]) -> dict[str, str]:
    """Replay records in order of position, and return the resulting topology entries."""
    facts: dict[str, str] = {}
    for record in sorted(records):
        if record.key is not None:
            facts.setdefault(record.key, record.value)
        for key in record.removed:
            facts.pop(key, None)
    return facts


def needed_records(records: Iterable[Record]) -> list[Record]:
    """Return the records needed to reproduce the topology, even if copies of the rest arrive.

    A removal is needed as long as an earlier addition of its key is among the records.
    """
    standing: dict[str, Record] = {}
    over: dict[str, Record] = {}
    for record in sorted(records):
        if record.key is not None:
            standing.setdefault(record.key, record)
        for key in record.removed:
            if standing.pop(key, None) is not None:
                over[key] = record
    return sorted({*standing.values(), *over.values()})


def _record(number: int, message: Any) -> Record | None:
    """Parse a message as a record. Returns `None` for a message from another program."""
    try:
        said = json.loads(b"".join(message.body))
        place = int(said.get("at", number))
        if "remove" in said:
            return Record(place, None, removed=tuple(map(str, said["remove"])))
        return Record(place, str(said["add"]), str(said["value"]))
    except (ValueError, TypeError, KeyError, AttributeError):
        return None
