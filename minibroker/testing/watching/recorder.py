"""The message history of a test broker, with the queries that assertions and reports need."""

from __future__ import annotations

import sys
import threading
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from itertools import filterfalse
from typing import cast

from ...broker.broker import Broker
from ...common.condition import Condition
from ...history import MessageHistory, Step, Trail
from ...history.buffer import Event
from ...history.builder import TrailBuilder
from ...history.observers import HistoryObserver
from ...model.message import Message
from ...model.queues import Entry
from ...model.queues.listing import ready_entries
from .client_errors import ErrorLog
from .messages import DeadMessage, EntryKey, MessageView, PublishedMessage, entry_key, original_of

LIMIT = 100_000
MAX_BYTES = 512 << 20


class ViewBuilder(TrailBuilder):
    """A builder whose records are the message views that tests receive."""

    publish_type = PublishedMessage
    death_type = DeadMessage


class Recorder(MessageHistory):
    """A message history that is always up to date, and follows the copies of a message.

    Not thread-safe; use it with the broker's lock held.
    """

    def __init__(
        self,
        now: Callable[[], int],
        lock: threading.RLock,
        observer_type: Callable[[Recorder, Callable[[], float]], HistoryObserver],
    ) -> None:
        self._observer_type = observer_type
        super().__init__(lock, lambda: now() / 1000, LIMIT, MAX_BYTES)
        self.buffer.room = sys.maxsize  # `apply` bypasses the buffer, which must never fill
        self.now = now
        self.sent_to_clients = 0
        """A counter that increases with every delivery or event sent to a client."""
        self.activity = Condition(lock)
        """A condition on the broker's lock that is notified of every recorded event."""
        self.is_paused = False
        self.is_hidden: Callable[[MessageView], bool] | None = None
        """During fault exploration, selects the messages that assertions do not count."""
        self.errors = ErrorLog(now)
        self._aliases: dict[object, Trail] = {}
        """The trails by their additional keys; see `add_alias`."""
        self._aliases_of: dict[Trail, list[object]] = {}
        self.clear()

    def new_builder(self) -> TrailBuilder:
        """Create a builder that stores the test kit's message views."""
        return ViewBuilder(self)

    def new_observer(self, seconds: Callable[[], float]) -> HistoryObserver:
        """Create an observer that passes its events to `apply`."""
        return self._observer_type(self, seconds)

    def apply(self, event: Event) -> None:
        """Apply an event to the trails, unless recording is paused, and wake waiting threads."""
        before = self.changes
        if not self.is_paused:
            event[0](self.builder, *event[1:])
        if self.changes == before:
            self.changes += 1
        self._wake_waiters()

    def catch_up(self) -> None:
        """Do nothing, because no events are buffered."""

    def clear(self) -> None:
        """Discard the entire history."""
        self.errors.forget()
        while self.trails:
            self.release(self.trails.popitem()[1])
        self.read: OrderedDict[tuple[str, str], None] = OrderedDict()
        """The virtual host and name of each queue that a client read from, most recent last."""
        self.inspected: set[tuple[str, str]] = set()
        """The virtual host and name of each queue that the test inspected."""
        self.declared: OrderedDict[tuple[str, str, str], None] = OrderedDict()
        """The virtual host, kind and name of each declared queue and exchange."""
        self._evicted: Counter[str] = Counter()

    def forget(self, vhost: str) -> None:
        """Discard the history of one virtual host."""
        self.errors.forget(vhost)
        super().forget(vhost)
        for key in [each for each in self.read if each[0] == vhost]:
            del self.read[key]
        for name in [each for each in self.declared if each[0] == vhost]:
            del self.declared[name]
        self.inspected = {each for each in self.inspected if each[0] != vhost}
        del self._evicted[vhost]

    # -- queries

    def publications(self, vhost: str) -> list[PublishedMessage]:
        """Return the messages published in a virtual host, oldest first."""
        found = [trail.published for trail in self._trails_of(vhost) if trail.published]
        return cast("list[PublishedMessage]", found)

    def dead_letters(self, vhost: str) -> list[DeadMessage]:
        """Return the messages that were dead-lettered or dropped in a virtual host,
        oldest first.
        """
        deaths = [death for trail in self._trails_of(vhost) for death in trail.deaths]
        return cast("list[DeadMessage]", sorted(deaths, key=lambda death: death.number))

    def visible[View: MessageView](self, views: list[View]) -> list[View]:
        """Return the views without those that `is_hidden` selects."""
        return views if self.is_hidden is None else list(filterfalse(self.is_hidden, views))

    def _trails_of(self, *vhosts: str) -> list[Trail]:
        return [trail for trail in self.trails.values() if trail.vhost in vhosts]

    def count(self, message: Message, what: str) -> int:
        """Return how often a step, such as `requeued`, occurred for a message."""
        trail = self.find_trail(message)
        return 0 if trail is None else trail.count(what)

    def most_requeued(self, vhosts: Collection[str]) -> tuple[Message | None, int]:
        """Return the most frequently requeued message in these virtual hosts, and its count."""
        counts = [(trail.message, trail.count("requeued")) for trail in self._trails_of(*vhosts)]
        return max(counts, key=lambda each: each[1], default=(None, 0))

    def history_gap(self, vhost: str) -> str:
        """Return a sentence about a virtual host's evicted history, or "" if none was evicted."""
        count = self._evicted[vhost]
        if not count:
            return ""
        subject = "message has" if count == 1 else f"{count} messages have"
        return (
            f"the history of virtual host {vhost!r} is incomplete: the oldest {subject} been "
            f"discarded (dead letters included); a test broker stores the last {self.limit} "
            "messages, or fewer if they are large"
        )

    # -- trails

    def trail(self, message: Message, vhost: str) -> Trail:
        """Return a message's trail, creating it if necessary."""
        if self.is_paused:
            return Trail(message, vhost)
        size = len(message.body)
        return self.find_trail(message) or self.add_trail(message, vhost, size, size)

    def find_trail(self, message: Message) -> Trail | None:
        """Return the trail of a message or of its original, or `None` if there is none."""
        return None if self.is_paused else self.trails.get(message) or self._aliases.get(message)

    def find_entry_trail(self, entry: Entry) -> Trail | None:
        """Return the trail of an entry's message, even if it was reloaded from disk as a new
        object.
        """
        queue = entry.queue
        message = original_of(entry)
        trail = self.find_trail(message)
        if trail is None and queue.store is not None and not self.is_paused:
            trail = self._aliases.get(entry_key(entry))
            if trail is not None and queue.kind != "stream":
                self.add_alias(trail, message)
        return trail

    def add_alias(self, trail: Trail, alias: Message | EntryKey) -> None:
        """Make a message copy or an entry key refer to an existing trail."""
        if trail.stored and not self.is_paused and self._aliases.get(alias) is not trail:
            self._aliases[alias] = trail
            self._aliases_of.setdefault(trail, []).append(alias)

    def note(self, message: Message, vhost: str, what: str, text: str, queue: str = "") -> None:
        """Add a step to a message's trail."""
        self.add(self.trail(message, vhost), Step(self.now(), what, text, queue))
        self._wake_waiters()

    def on_evicted(self, trail: Trail) -> None:
        """Count an evicted trail for its virtual host."""
        self._evicted[trail.vhost] += 1
        super().on_evicted(trail)

    def release(self, trail: Trail) -> None:
        """Remove all references to a trail, including its aliases."""
        super().release(trail)
        for alias in self._aliases_of.pop(trail, ()):
            if self._aliases.get(alias) is trail:
                del self._aliases[alias]

    def mark_read(self, vhost: str, queue: str) -> None:
        """Record that a client received a message from a queue."""
        self.read[vhost, queue] = None
        self.read.move_to_end((vhost, queue))
        if len(self.read) > self.limit:
            self.read.popitem(last=False)

    def mark_declared(self, vhost: str, kind: str, name: str) -> None:
        """Record that a client declared a "queue" or an "exchange"."""
        self.declared[vhost, kind, name] = None
        if len(self.declared) > self.limit:
            self.declared.popitem(last=False)

    def changed(self) -> None:
        """Count an event and wake any waiting threads."""
        self.changes += 1
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        with self.activity:  # an alarm may be reported without the lock held
            self.activity.notify_all()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend recording within a `with` block, for changes that the test kit itself makes."""
        self.is_paused = True
        try:
            yield
        finally:
            self.is_paused = False


@contextmanager
def recording_net_changes(broker: Broker, recorder: Recorder, reason: str) -> Iterator[None]:
    """Pause recording within a `with` block, then record which messages left or entered queues.

    Use this while a broker is emptied and refilled. The intermediate steps are artifacts of the
    test kit, so only the net changes are recorded, each with `reason`.
    """
    with broker._model.lock:
        vhosts = broker.vhosts.values()
        unacked = _queued_trails(
            recorder, (entry for vhost in vhosts for entry in vhost.unacked_entries())
        )
        ready = _queued_trails(recorder, _ready(broker))
    with recorder.paused():
        yield
    with broker._model.lock:
        after = _queued_trails(recorder, _ready(broker))
        for trail, queue in {**unacked, **ready}:
            if (trail, queue) not in after:
                text = f"removed from queue {queue!r}: {reason}"
                recorder.note(trail.message, trail.vhost, "removed", text, queue)
        for trail, queue in after:
            if (trail, queue) not in ready:
                text = f"restored to queue {queue!r}: {reason}"
                recorder.note(trail.message, trail.vhost, "restored", text, queue)


def _ready(broker: Broker) -> Iterator[Entry]:
    for vhost in broker.vhosts.values():
        for queue in vhost.queues.values():
            yield from ready_entries(queue)


def _queued_trails(recorder: Recorder, entries: Iterable[Entry]) -> dict[tuple[Trail, str], None]:
    """Return the trail and queue name of each entry that has a trail."""
    found: dict[tuple[Trail, str], None] = {}
    for entry in entries if recorder.trails else ():
        trail = recorder.find_entry_trail(entry)
        if trail is not None:
            found[trail, entry.queue.name] = None
            if entry.queue.store is not None:  # a requeue in a quorum queue changes the entry key
                recorder.add_alias(trail, entry_key(entry))
    return found
