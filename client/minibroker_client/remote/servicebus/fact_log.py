"""Facts in Service Bus: a queue that is used as a log, for it keeps nothing but queues.

Adding and removing is sending a message, reading is peeking, which needs the right to listen and
changes nothing. A record is a JSON object, `{"add": KEY, "value": VALUE}` or
`{"remove": [KEY, ...]}`; its place is its sequence number, or the number `at` for a copy of the
record of that number. The facts are what the records make in the order of their places, and the
first `add` of a key stands until it is removed. So copies change nothing, and the log is made
shorter by receiving records from its head, sending those that count again as copies, and only then
completing what was received.

In the basic tier a message lives for 14 days at most. So whoever looks sends records again that
are old, as copies. What expires all the same, as nobody looked for two weeks, lies among the dead
letters of the queue, where nothing expires: who finds the log empty takes it from there. Source:
learn.microsoft.com, "Message expiration" and "Service Bus dead-letter queues".

The queue must not be partitioned (its numbers would be in no order), or require sessions.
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
"""Seconds after which a record is sent again."""
LATER = 3600
"""Seconds after which that is tried again where it failed."""
AT_ONCE = 250
"""Messages in one peek; the service may return fewer, so only none is the end."""
SPARE = 100
"""How many records that do not count are let be."""
AT_MOST = 500
"""Records that one pass makes shorter: all are locked meanwhile."""
PATIENCE = 10.0
"""Seconds in which what was sent must be seen."""


class Record(NamedTuple):
    """One change."""

    place: int
    key: str | None
    """What is added; None when it is a removal."""
    value: str = ""
    removed: tuple[str, ...] = ()

    def text(self) -> str:
        """Its JSON, as a copy unless its place is 0."""
        said: dict[str, Any] = {"at": self.place} if self.place else {}
        if self.key is None:
            return json.dumps({**said, "remove": self.removed})
        return json.dumps({**said, "add": self.key, "value": self.value})


class FactLog:
    """The facts of one prefix. Belongs to the thread that the driver's facts are asked from."""

    def __init__(self, namespace: Namespace, queue: str) -> None:
        """`queue` is the one where they are."""
        self._namespace = namespace
        self._queue = queue
        self._records: dict[int, Record] = {}
        """By place, as far as was read; also those that somebody has removed as unneeded."""
        self._last = 0
        """The sequence number up to which was read."""
        self._spare = 0
        """About how many messages lie there that do not count."""
        self._facts: dict[str, str] = {}
        self._sent: dict[int, float] = {}
        """When each record was sent last, by its place, in seconds since the epoch."""

    def version(self) -> object:
        """The number of the last change, after reading it."""
        self._read()
        self._renew()
        return self._last

    def load(self) -> dict[str, str]:
        """All facts."""
        self._read()
        if not self._last:
            self._bring_back()
        if self._spare > max(SPARE, len(self._records)):
            self.compact()
        self._renew()
        return dict(self._facts)

    def _renew(self) -> bool:
        """Send the records again that are old; False when that failed."""
        now = time.time()
        old = [each for place, each in self._records.items() if now - self._sent[place] > RENEWED]
        if not old:
            return True
        self._sent |= dict.fromkeys((each.place for each in old), now - RENEWED + LATER)
        try:
            self._send(old)
        except DriverError as error:  # others may have the right to send
            logger.info("what is declared could not be sent again: %s", error)
            return False
        return True

    def _bring_back(self) -> None:
        """Send again what has expired, if there is anything."""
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
                return  # they come back from there when their locks end
        expired.complete(held)

    def _read(self) -> None:
        before = self._last
        for number, sent, record in self._peeked(before + 1):
            self._last = number
            if record is not None:
                self._sent[record.place] = max(sent, self._sent.get(record.place, 0.0))
            # A copy of what was seen before and is not kept is of what does not count any more.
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
        """Sequence numbers from one on, when that was sent, and what is there."""
        while found := self._ask(self._namespace.receiver(self._queue).peek, first, AT_ONCE):
            for message in found:
                number = int(message.sequence_number or 0)
                first = max(first, number + 1)
                sent = message.enqueued_time_utc
                yield number, sent.timestamp() if sent else time.time(), _record(number, message)

    def add(self, key: str, value: str) -> str:
        """Add a fact unless there is one of that key; the value that is there then."""
        self._read()
        if key not in self._facts:
            self._send([Record(0, key, value)])
            end = time.monotonic() + PATIENCE
            self._read()
            while key not in self._facts:
                if time.monotonic() > end:
                    raise DriverError("Service Bus: the queue of facts does not show what was sent")
                time.sleep(0.05)
                self._read()
        return self._facts[key]

    def remove(self, keys: Sequence[str]) -> None:
        """Remove facts; those that are not there are passed over."""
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
            raise DriverError(f"Service Bus: a fact was refused: {refused[0].reason}")

    def _ask(self, function: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return function(*arguments)
        except QueueGone as error:
            raise DriverError(
                f"Service Bus: the queue {self._namespace.name(self._queue)!r}, which says what is"
                f" declared, is not there: create it, or use the option create=False ({error})"
            ) from error

    def compact(self) -> None:
        """Remove records from the head of the log that make no difference, and copy the others."""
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
    """The facts that records make."""
    facts: dict[str, str] = {}
    for record in sorted(records):
        if record.key is not None:
            facts.setdefault(record.key, record.value)
        for key in record.removed:
            facts.pop(key, None)
    return facts


def needed_records(records: Iterable[Record]) -> list[Record]:
    """Those that make the same facts as all, whatever older copies of the others come yet.

    A removal is needed as long as an addition before it is among the records.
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
    """The record of a message, None when it is another's."""
    try:
        said = json.loads(b"".join(message.body))
        place = int(said.get("at", number))
        if "remove" in said:
            return Record(place, None, removed=tuple(map(str, said["remove"])))
        return Record(place, str(said["add"]), str(said["value"]))
    except (ValueError, TypeError, KeyError, AttributeError):
        return None
