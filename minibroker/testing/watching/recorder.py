"""What a broker under test remembers of its messages, and what it forgets first."""

from __future__ import annotations

import threading
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import TypeAlias

from ...broker.broker import Broker
from ...model.message import Message
from ...model.queues import Entry
from .client_errors import ErrorLog
from .messages import DeadMessage, PublishedMessage, original_of, ready_entries
from .trail import Step, Trail

LIMIT = 100_000
MOST_BYTES = 512 << 20
TRAIL_BYTES = 1000
"""What a trail takes besides its steps and the body of its message, about."""
STEP_BYTES = 300
Place: TypeAlias = tuple[str, str, int]
"""A virtual host, a queue, and the number of an entry in it."""


class Recorder:
    """The last messages of a broker, each with everything that became of it.

    All that is known of a message hangs on its trail. The oldest trails go first: when there are
    more than `limit`, or when they take more than `most_bytes`, about. Remembering and forgetting
    take the same time however much there is. Not thread-safe: used under the broker's lock.
    """

    def __init__(self, now: Callable[[], int], lock: threading.RLock) -> None:
        self.now = now
        self.limit = LIMIT
        self.most_bytes = MOST_BYTES
        self.changes = 0
        """Grows with everything that happens."""
        self.told = 0
        """Grows with everything that clients are told."""
        self.activity = threading.Condition(lock)
        """On the broker's lock; notified of everything that happens."""
        self._aside = False
        self.errors = ErrorLog(now)
        self.clear()

    def clear(self) -> None:
        """Forget everything so far."""
        self.errors.forget()
        self.trails: OrderedDict[Message, Trail] = OrderedDict()
        self.read: OrderedDict[tuple[str, str], None] = OrderedDict()
        """Virtual host and name of each queue that somebody consumed or got from, latest last."""
        self.looked_at: set[tuple[str, str]] = set()
        """The same of each queue that the test itself asked about."""
        self.size = 0
        """Bytes that the trails take, about."""
        self._forgotten: Counter[str] = Counter()
        self._names: dict[object, Trail] = {}
        """The trails by what else leads to them; see `name`."""

    def forget(self, vhost: str) -> None:
        """Forget what happened in a virtual host, which is gone."""
        self.errors.forget(vhost)
        for trail in self._trails_of(vhost):
            self._drop(self.trails.pop(trail.message))
        for place in [each for each in self.read if each[0] == vhost]:
            del self.read[place]
        self.looked_at = {each for each in self.looked_at if each[0] != vhost}
        del self._forgotten[vhost]

    # -- what is known

    def publications(self, vhost: str) -> list[PublishedMessage]:
        """What was published in a virtual host, oldest first."""
        return [trail.published for trail in self._trails_of(vhost) if trail.published is not None]

    def dead_letters(self, vhost: str) -> list[DeadMessage]:
        """What the queues of a virtual host gave up, oldest first."""
        deaths = [death for trail in self._trails_of(vhost) for death in trail.deaths]
        return sorted(deaths, key=lambda death: death.number)

    def _trails_of(self, *vhosts: str) -> list[Trail]:
        return [trail for trail in self.trails.values() if trail.vhost in vhosts]

    def count(self, message: Message, what: str) -> int:
        """How often something happened to a message: `requeued`."""
        trail = self.known(message)
        return 0 if trail is None else trail.count(what)

    def most_requeued(self, vhosts: Collection[str]) -> tuple[Message | None, int]:
        """The message of these virtual hosts that was given back most often, and how often."""
        counts = [(trail.message, trail.count("requeued")) for trail in self._trails_of(*vhosts)]
        return max(counts, key=lambda each: each[1], default=(None, 0))

    def gap(self, vhost: str) -> str:
        """What is not known any more of a virtual host, in a sentence; empty if all is known."""
        count = self._forgotten[vhost]
        if not count:
            return ""
        what = "message is" if count == 1 else f"{count} messages are"
        return (
            f"of virtual host {vhost!r} the oldest {what} forgotten, dead letters included: a test "
            f"broker remembers the last {self.limit}, and fewer where they are large"
        )

    # -- trails

    def trail(self, message: Message, vhost: str) -> Trail:
        """The trail of a message, which begins here if there is none."""
        trail = self.known(message)
        if trail is None:
            trail = Trail(message, vhost)
            if not self._aside:
                self.trails[message] = trail
                self.size += _size_of(trail)
        return trail

    def known(self, message: Message) -> Trail | None:
        """The trail of a message, or of one that it is a copy of."""
        return None if self._aside else self.trails.get(message) or self._names.get(message)

    def known_in(self, entry: Entry) -> Trail | None:
        """The trail of what is in an entry; the log may have given it back as another object."""
        queue = entry.queue
        message = original_of(entry)
        trail = self.known(message)
        if trail is None and queue.place is not None and not self._aside:
            trail = self._names.get(place_of(entry))
            if trail is not None and queue.kind != "stream":
                self.name(trail, message)
        return trail

    def name(self, trail: Trail, thing: Message | Place) -> None:
        """Let a copy of a message, or its place in a queue, lead to the same trail."""
        if not self._aside and self._names.get(thing) is not trail:
            self._names[thing] = trail
            trail.names.append(thing)

    def note(self, message: Message, vhost: str, what: str, text: str, queue: str = "") -> None:
        """One more step of a message."""
        self.add(self.trail(message, vhost), what, text, queue)

    def add(self, trail: Trail, what: str, text: str, queue: str = "") -> None:
        """One more step of a trail."""
        self.changed()
        more = trail.add(Step(self.now(), what, text, queue, self.changes))
        if self._aside:
            return
        self.size += more * STEP_BYTES
        while len(self.trails) > 1 and (
            len(self.trails) > self.limit or self.size > self.most_bytes
        ):
            _, oldest = self.trails.popitem(last=False)
            self._forgotten[oldest.vhost] += 1
            self._drop(oldest)

    def _drop(self, trail: Trail) -> None:
        self.size -= _size_of(trail)
        for thing in trail.names:
            if self._names.get(thing) is trail:
                del self._names[thing]

    def was_read(self, vhost: str, queue: str) -> None:
        """Somebody consumes or gets from a queue."""
        self.read[vhost, queue] = None
        self.read.move_to_end((vhost, queue))
        if len(self.read) > self.limit:
            self.read.popitem(last=False)

    def changed(self) -> None:
        """Something happened."""
        self.changes += 1
        with self.activity:  # an alarm may be told of without the lock
            self.activity.notify_all()

    @contextmanager
    def aside(self) -> Iterator[None]:
        """What happens meanwhile is the test's own doing, and not remembered."""
        self._aside = True
        try:
            yield
        finally:
            self._aside = False


def _size_of(trail: Trail) -> int:
    return TRAIL_BYTES + len(trail.message.body) + len(trail.steps) * STEP_BYTES


def place_of(entry: Entry) -> Place:
    """What names an entry also after a restart."""
    queue = entry.queue
    return queue.vhost.name, queue.name, entry.seq


@contextmanager
def set_back(broker: Broker, recorder: Recorder, why: str) -> Iterator[None]:
    """Remember only which messages are in other queues afterwards, and `why`: not how that came.

    What became of a message while a broker is emptied and filled is nobody's doing but the test's.
    """
    with broker.model.guard:
        vhosts = broker.vhosts.values()
        unacked = _places(recorder, (entry for vhost in vhosts for entry in vhost.handed_out()))
        ready = _places(recorder, _ready(broker))
    with recorder.aside():
        yield
    with broker.model.guard:
        after = _places(recorder, _ready(broker))
        for trail, queue in {**unacked, **ready}:
            if (trail, queue) not in after:
                recorder.add(trail, "removed", f"gone from queue {queue!r}: {why}", queue)
        for trail, queue in after:
            if (trail, queue) not in ready:
                recorder.add(trail, "restored", f"back in queue {queue!r}: {why}", queue)


def _ready(broker: Broker) -> Iterator[Entry]:
    for vhost in broker.vhosts.values():
        for queue in vhost.queues.values():
            yield from ready_entries(queue)


def _places(recorder: Recorder, entries: Iterable[Entry]) -> dict[tuple[Trail, str], None]:
    """Which messages are in which queues, of those that are remembered."""
    found: dict[tuple[Trail, str], None] = {}
    for entry in entries if recorder.trails else ():
        trail = recorder.known_in(entry)
        if trail is not None:
            found[trail, entry.queue.name] = None
            if entry.queue.place is not None:  # what came back to a quorum queue has a new one
                recorder.name(trail, place_of(entry))
    return found
