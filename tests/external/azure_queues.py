"""The queues of the Azure Service Bus emulator: locks, delivery counts, dead letters and delays.

A file preserves them when the process is killed. Messages are python-qpid-proton objects, but this
module can be imported without that package. Quoted titles are pages of the Service Bus
documentation on learn.microsoft.com.
"""

from __future__ import annotations

import heapq
import importlib
import json
import sqlite3
import time
import uuid
import zlib
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Literal

from .azure_access import Access, Rejected

DEAD_LETTERS = "/$DeadLetterQueue"
SCHEDULED = "x-opt-scheduled-enqueue-time"
PARTITION_KEY = "x-opt-partition-key"
PARTITION_SHIFT = 48
"""The top 16 bits of a sequence number are the partition ("Message sequencing and timestamps")."""

DUPLICATE_WINDOW = 600_000
"""Milliseconds for which duplicate detection stores a message ID: the service's default."""

TABLES = """
create table if not exists queues (name text primary key, settings text, last_seq int, counts text);
create table if not exists messages (
    queue text, seq int, deliveries int, enqueued int, due int, expires int, token text, until int,
    message blob, primary key (queue, seq));
"""

# The outcomes that release a lock, in the management node's terms. The service writes "defered".
Outcome = Literal["completed", "abandoned", "defered", "suspended", "released"]


class QueueNotFound(Exception):
    """The queue does not exist."""


class LockLost(Exception):
    """The lock has expired or never existed."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The properties of a queue."""

    lock: int
    """The lock duration, in milliseconds."""
    max_deliveries: int
    dead_letters_expired: bool = False
    detects_duplicates: bool = False
    partitions: int = 1


@dataclass(slots=True, eq=False)
class Entry:
    """A message in a queue. Times are in milliseconds since the epoch, and 0 means never."""

    seq: int
    message: Any
    enqueued: int
    due: int = 0
    """The time at which a scheduled message becomes ready."""
    expires: int = 0
    deliveries: int = 0
    token: uuid.UUID | None = None
    """The lock token, while the message is locked."""
    until: int = 0
    link: str | None = None
    """The name of the link that holds the lock, or `None` once that link has closed."""
    state: int = 0
    """For a peek: 1 if deferred and 2 if scheduled (the SDK's `ServiceBusMessageState`)."""

    @property
    def partition(self) -> int:
        return self.seq >> PARTITION_SHIFT


@dataclass(slots=True, eq=False)
class Queue:
    """A queue or a dead-letter queue."""

    name: str
    settings: Settings
    last_seq: int = 0
    """The last sequence number. Each queue numbers its messages from 1."""
    counts: list[int] = field(default_factory=list)
    """The number of messages that each partition has accepted, if the queue is partitioned."""
    partition: int = 0
    """The partition that stores the current transfer."""
    transfers: int = 0
    peeks: int = 0
    accepted_at: dict[Any, int] = field(default_factory=dict)
    """The time at which each message ID was accepted, if the queue detects duplicates."""
    ready: list[tuple[tuple[int, int], Entry]] = field(default_factory=list)
    """A heap, so that a requeued message returns to its original position."""
    locked: dict[uuid.UUID, Entry] = field(default_factory=dict)
    scheduled: dict[int, Entry] = field(default_factory=dict)
    deferred: dict[int, Entry] = field(default_factory=dict)

    def put(self, entry: Entry) -> None:
        # Only the messages of one partition are in order ("Partitioned queues and topics").
        position = entry.seq % (1 << PARTITION_SHIFT), entry.partition
        heapq.heappush(self.ready, (position, entry))

    def choose_partition(self, messages: Sequence[Any]) -> None:
        """Select the partition for a transfer, by key or else round-robin. Raises Rejected.

        Source: "Partitioned queues and topics". Inferred from the service's error texts: a batch is
        stored in one partition, so its messages must have the same key, and duplicate detection
        requires a key.
        """
        if self.settings.partitions == 1:
            return
        key, *others = {self._partition_key(message) for message in messages}
        if others or (key is None and self.settings.detects_duplicates):
            raise Rejected("A batch needs one SessionId, PartitionKey or MessageId.")
        number = self.transfers if key is None else zlib.crc32(str(key).encode())
        self.transfers += key is None
        self.partition = number % self.settings.partitions

    def _partition_key(self, message: Any) -> Any:
        key = message.group_id or (message.annotations or {}).get(PARTITION_KEY)
        return key or (message.id if self.settings.detects_duplicates else None)

    def next_seq(self, partition: int) -> int:
        """Assign a sequence number. Each partition counts from 1, without gaps."""
        if self.settings.partitions == 1:
            self.last_seq += 1
        else:
            self.counts = self.counts or [0] * self.settings.partitions
            self.counts[partition] += 1
            self.last_seq = partition << PARTITION_SHIFT | self.counts[partition]
        return self.last_seq

    def peek(self, first: int, limit: int) -> list[Entry]:
        """Return the oldest entries from sequence number `first` on, of a single partition.

        The partition that responds first supplies the result ("Partitioned queues and topics").
        Here they take turns. Inferred: `first` is compared with all 64 bits, and the result is
        empty only if no partition has a match.
        """
        entries = [entry for entry in self.visible() if entry.seq >= first]
        if entries and self.settings.partitions > 1:
            partitions = sorted({entry.partition for entry in entries})
            self.peeks += 1
            fastest = partitions[self.peeks % len(partitions)]
            entries = [entry for entry in entries if entry.partition == fastest]
        return entries[:limit]

    def is_duplicate(self, message_id: Any, now: int) -> bool:
        """Record a message ID, and return whether duplicate detection drops its message."""
        if not self.settings.detects_duplicates or message_id is None:
            return False
        if now - self.accepted_at.get(message_id, 0) < DUPLICATE_WINDOW:
            return True
        self.accepted_at[message_id] = now
        return False

    def visible(self) -> list[Entry]:
        """Return the entries that peeks can return, in order."""
        groups = (self.locked, self.scheduled, self.deferred)
        entries = [entry for _, entry in self.ready]
        entries += [entry for group in groups for entry in group.values()]
        return sorted(entries, key=lambda entry: entry.seq)

    def entry_of(self, token: uuid.UUID) -> Entry:
        """Return the entry with this lock token. Raises LockLost."""
        entry = self.locked.get(token)
        if entry is None or entry.link is None:
            raise LockLost(str(token))
        return entry

    def drop_locks(self, link: str) -> None:
        """Invalidate the locks of a closed link ("Message transfers, locks, and settlement").

        Inferred: the message is only redelivered at the lock's expiry time, and that counts as a
        delivery.
        """
        for entry in self.locked.values():
            if entry.link == link:
                entry.link = None


class Namespace:
    """All queues. `names` exist from the start; `create` adds other queues on first use."""

    def __init__(
        self,
        path: str,
        *,
        names: Sequence[str] = (),
        create: bool = False,
        lock: float = 5,
        max_deliveries: int = 10,
        partitions: int = 1,
    ) -> None:
        self.create = create
        self.access = Access()
        # A partitioned Premium namespace has no other queues ("Partitioned queues and topics").
        self.defaults = Settings(int(lock * 1000), max_deliveries, partitions=partitions)
        self.queues: dict[str, Queue] = {}
        self._file = Store(path)
        self._load()
        for name in names:
            if name.lower() not in self.queues:
                self.add(name, self.defaults)

    def find(self, address: str) -> Queue:
        """Return the queue or dead-letter queue at an address. Raises QueueNotFound."""
        # Senders attach to the queue's path, receivers to amqps://host:port/path.
        name = address.partition("://")[2].partition("/")[2] if "://" in address else address
        name = name.strip("/")
        if name.lower() in self.queues:
            return self.queues[name.lower()]
        if not self.create:
            raise QueueNotFound(f"The messaging entity {name!r} could not be found.")
        self.add(name.partition("/$")[0], self.defaults)
        return self.queues[name.lower()]

    def add(self, name: str, settings: Settings, last_seq: int = 0, *counts: int) -> Queue:
        """Create a queue and its dead-letter queue."""
        self.queues[(name + DEAD_LETTERS).lower()] = Queue(name + DEAD_LETTERS, settings)
        queue = self.queues[name.lower()] = Queue(name, settings, last_seq, list(counts))
        self._file.save_queue(queue)
        return queue

    def delete(self, queue: Queue) -> list[Queue]:
        """Delete a queue and its dead-letter queue, and return both."""
        deleted = [self.queues.pop((queue.name + end).lower()) for end in ("", DEAD_LETTERS)]
        for each in deleted:
            self._file.delete_queue(each)
        return deleted

    def listed(self) -> list[Queue]:
        """Return the queues, without their dead-letter queues."""
        return [each for each in self.queues.values() if not each.name.endswith(DEAD_LETTERS)]

    def accept(self, queue: Queue, messages: Sequence[Any]) -> list[int]:
        """Store the messages of one transfer, and return their numbers. Raises Rejected."""
        self.access.check_space(queue.name)
        queue.choose_partition(messages)
        return [self.enqueue(queue, message) for message in messages]

    def enqueue(self, queue: Queue, message: Any) -> int:
        """Store a message unless it is a duplicate, and return the last sequence number."""
        now = now_ms()
        if queue.is_duplicate(message.id, now):
            return queue.last_seq
        lifetime = _lifetime(message)
        seq = queue.next_seq(queue.partition)
        self._file.save_queue(queue)
        entry = Entry(seq, message, now, expires=now + lifetime if lifetime else 0)
        # A Proton symbol compares equal to the corresponding string.
        due = int((message.annotations or {}).get(SCHEDULED) or 0)
        if due > now:
            entry.due = due
            queue.scheduled[entry.seq] = entry
        else:
            queue.put(entry)
        self._file.save(queue, entry)
        return entry.seq

    def cancel(self, queue: Queue, seq: int) -> None:
        """Cancel a scheduled message."""
        entry = queue.scheduled.pop(seq, None)
        if entry is not None:
            self._file.forget(queue, entry)

    def take(self, queue: Queue, *, lock: bool) -> Entry | None:
        """Return the next message, and either lock it or delete it."""
        while queue.ready:
            _, entry = heapq.heappop(queue.ready)
            if 0 < entry.expires <= now_ms():
                self._expire(queue, entry)
                continue
            if not lock:
                self._file.forget(queue, entry)
                return entry
            # ASCII only, because python-qpid-proton decodes a delivery tag as text.
            entry.token = uuid.UUID(bytes_le=uuid.uuid4().hex[:16].encode())
            entry.until = now_ms() + queue.settings.lock
            queue.locked[entry.token] = entry
            self._file.save(queue, entry)
            return entry
        return None

    def renew(self, queue: Queue, token: uuid.UUID) -> int:
        """Renew a lock, and return its new expiry time. Raises LockLost."""
        entry = queue.entry_of(token)
        entry.until = now_ms() + queue.settings.lock
        self._file.save(queue, entry)
        return entry.until

    def settle(
        self,
        queue: Queue,
        entry: Entry,
        outcome: Outcome,
        reason: str | None = None,
        description: str | None = None,
    ) -> None:
        """Release an entry's lock and apply the outcome."""
        if entry.token is not None:
            del queue.locked[entry.token]
            entry.token, entry.until = None, 0
        if outcome == "completed":
            self._file.forget(queue, entry)
            return
        if outcome == "suspended":
            self.dead_letter(queue, entry, reason, description)
            return
        entry.deliveries += outcome != "released"
        if outcome == "defered":
            queue.deferred[entry.seq] = entry
        elif entry.deliveries >= queue.settings.max_deliveries:
            times = f"Message could not be consumed after {entry.deliveries} delivery attempts."
            self.dead_letter(queue, entry, "MaxDeliveryCountExceeded", times)
            return
        else:
            queue.put(entry)
        self._file.save(queue, entry)

    def dead_letter(
        self, queue: Queue, entry: Entry, reason: str | None, description: str | None = None
    ) -> None:
        """Move an entry to the dead-letter queue, or drop it if it is already there."""
        self._file.forget(queue, entry)
        if queue.name.endswith(DEAD_LETTERS):
            return
        properties = dict(entry.message.properties or {})
        properties["DeadLetterReason"] = reason
        if description:
            properties["DeadLetterErrorDescription"] = description
        entry.message.properties = properties
        entry.expires = 0
        dead = self.queues[(queue.name + DEAD_LETTERS).lower()]
        dead.put(entry)
        self._file.save(dead, entry)

    def tick(self) -> None:
        """Release expired locks, and activate the scheduled messages that are due.

        An expired message stays visible to peeks until a receiver reaches it, as the service's may.
        """
        now = now_ms()
        for queue in list(self.queues.values()):
            for entry in [entry for entry in queue.locked.values() if entry.until <= now]:
                self.settle(queue, entry, "abandoned")
            for entry in [entry for entry in queue.scheduled.values() if entry.due <= now]:
                del queue.scheduled[entry.seq]
                self._file.forget(queue, entry)
                # It is enqueued anew ("Message sequencing and timestamps"), and its TTL starts
                # now ("Message expiration").
                entry.seq = queue.next_seq(entry.partition)
                entry.expires += now - entry.enqueued if entry.expires else 0
                entry.enqueued, entry.due = now, 0
                self._file.save_queue(queue)
                queue.put(entry)
                self._file.save(queue, entry)

    def _expire(self, queue: Queue, entry: Entry) -> None:
        if queue.settings.dead_letters_expired:
            self.dead_letter(queue, entry, "TTLExpiredException")
        else:
            self._file.forget(queue, entry)

    def _load(self) -> None:
        for name, settings, last_seq, counts in self._file.load_queues():
            self.add(name, settings, last_seq, *counts)
        for name, entry in self._file.load():
            queue = self.queues[name.lower()]
            if entry.token is not None:
                queue.locked[entry.token] = entry
            elif entry.due:
                queue.scheduled[entry.seq] = entry
            else:
                queue.put(entry)


class Store:
    """SQLite storage for the entries. Each change is written at once, so it survives a kill."""

    def __init__(self, path: str) -> None:
        self._database = sqlite3.connect(path, isolation_level=None)
        self._database.execute("pragma journal_mode = wal")
        self._database.execute("pragma synchronous = off")
        self._database.executescript(TABLES)

    def save_queue(self, queue: Queue) -> None:
        row = queue.name, json.dumps(asdict(queue.settings)), queue.last_seq, str(queue.counts)
        self._database.execute("insert or replace into queues values (?, ?, ?, ?)", row)

    def delete_queue(self, queue: Queue) -> None:
        self._database.execute("delete from messages where queue = ?", (queue.name,))
        self._database.execute("delete from queues where name = ?", (queue.name,))

    def load_queues(self) -> list[tuple[str, Settings, int, list[int]]]:
        rows = self._database.execute("select * from queues")
        return [
            (name, Settings(**json.loads(settings)), last, json.loads(counts))
            for name, settings, last, counts in rows
        ]

    def save(self, queue: Queue, entry: Entry) -> None:
        token = entry.token.hex if entry.token is not None else None
        times = (entry.deliveries, entry.enqueued, entry.due, entry.expires)
        self._database.execute(
            "insert or replace into messages values (?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (queue.name, entry.seq, *times, token, entry.until, entry.message.encode()),
        )

    def forget(self, queue: Queue, entry: Entry) -> None:
        key = queue.name, entry.seq
        self._database.execute("delete from messages where queue = ? and seq = ?", key)

    def load(self) -> list[tuple[str, Entry]]:
        """Return all entries with their queue names."""
        proton = importlib.import_module("proton")
        found = []
        for row in self._database.execute("select * from messages order by seq"):
            name, seq, deliveries, enqueued, due, expires, token, until, data = row
            message = proton.Message()
            message.decode(data)
            lock = uuid.UUID(token) if token else None
            found.append(
                (name, Entry(seq, message, enqueued, due, expires, deliveries, lock, until))
            )
        return found


def _lifetime(message: Any) -> int:
    """Return a sent message's TTL in milliseconds, or 0.

    The header has 32 bits, so the SDKs also send the TTL as the difference between
    absolute-expiry-time and creation-time (Azure/azure-sdk-for-net#40916).
    """
    is_absolute = message.expiry_time and message.creation_time
    seconds: float = message.expiry_time - message.creation_time if is_absolute else message.ttl
    return round(seconds * 1000)


def now_ms() -> int:
    return int(time.time() * 1000)
