"""Dead-lettering: republishing a queue's dropped messages to its dead-letter exchange.

Source: RabbitMQ documentation, "Dead Letter Exchanges"; RabbitMQ's `mc:record_death` and
`mc:is_cycle`.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Hashable, Iterable
from datetime import datetime
from typing import TYPE_CHECKING

from ..common.unix_time import utc_datetime
from ..errors import ResourceError
from ..wire.fields import FieldValue, Table, sorted_table
from ..wire.properties import Properties
from ..wire.typed_values import Long
from .at_least_once import Forwarder
from .journal import COPY_RETRY_DELAY, has_space_to_copy
from .message import CopyCount, Death, ExtendedMessage, Message, increment_int64
from .queues import BaseQueue, Entry, Queue
from .queues.held import HeldLetter
from .queues.letter_counts import earlier_counts
from .queues.quorum import QuorumEntry
from .routing import HELD

if TYPE_CHECKING:
    from .vhost import VHost

DEATH_HEADER_PREFIXES = ("x-death", "x-first-death-", "x-last-death-")
"""Name prefixes of the headers that dead-lettering adds."""

COPY_LIMIT = 20_000
"""How many copies dead-lettering may make of one message between two rejections by a consumer.

Queues that dead-letter to each other through a fanout exchange multiply a message without ever
forming a cycle: 12 such queues would make 100 million copies.
"""
COPIES_PER_QUEUE = 10
"""Added to `COPY_LIMIT` for each queue of the virtual host, to allow for wide fanouts."""
CAUSED_BY_CONSUMER = frozenset({"rejected", "delivery_limit"})
"""The `x-death` reasons that show that a consumer has received the message."""
_TOO_MANY_COPIES = "queues that dead-letter to each other made too many copies of the message"


class DeadLetters:
    """The dead-letter router of one virtual host.

    A dead letter can make its target queue dead-letter another message. Such messages wait in
    `pending`, so that a chain of queues does not cause recursion.
    """

    def __init__(self, vhost: VHost) -> None:
        self.vhost = vhost
        self.profile = vhost.profile
        self.pending: deque[tuple[BaseQueue, Message, str, Entry | None] | HeldLetter] = deque()
        self.forwarder = Forwarder(vhost)
        self._must_flush = False
        self.running = False
        self.postponed: deque[tuple[Entry, str]] = deque()
        """The dropped entries that stay stored until the disk has space for their dead letters."""
        self._retry_timer = vhost.timers.new(self._retry_postponed)
        self._letter_cache: tuple[Properties, object, ExtendedMessage] | None = None
        """The original properties, the cache key and the dead letter of the last message that was
        dead-lettered for the first time.
        """
        self._first_death_key: object = None
        """The cache key of `_first_death`."""
        self._first_death: tuple[Death, ...] = ()
        """The most recent one-element death history, shared by similar messages."""
        self._first_death_headers: dict[str, FieldValue] | None = None
        """The headers that `_first_death` gives a message that had no headers."""
        self._death_queues_cache: tuple[tuple[Death, ...], set[str]] = (), set()
        """The last death history examined, and the set of its queue names."""

    def send(
        self, queue: BaseQueue, message: Message, reason: str, entry: Entry | None = None
    ) -> None:
        """Dead-letter a message that `queue` dropped for `reason`, with its entry if it had one."""
        self.vhost.deaths[queue.kind, reason, "at-most-once"] += 1
        self.pending.append((queue, message, reason, entry))
        if not self.running:
            self._run()

    def send_at_least_once(self, letter: HeldLetter) -> None:
        """Dead-letter an entry, which its queue holds until every target has accepted it."""
        self.vhost.deaths["quorum", letter.reason, "at-least-once"] += 1
        self.pending.append(letter)
        if not self.running:
            self._run()

    def flush(self) -> None:
        """Retry the held dead letters that the changes reported to `forwarder` affect."""
        if self.forwarder.has_work:
            self._must_flush = True
            if not self.running:
                self._run()

    def postpone(self, entry: Entry, reason: str) -> bool:
        """Keep a dropped entry for later if the disk is too full, and return whether it is kept."""
        if has_space_to_copy(self.vhost.journal, entry.queue.original_message(entry)):
            return False
        if self._retry_timer.when is None:
            self._retry_timer.set(self.vhost.now() + COPY_RETRY_DELAY)
        entry.consumer = None
        self.postponed.append((entry, reason))
        return True

    def purge_postponed(self, queue: BaseQueue) -> int:
        """Discard a queue's postponed entries, and return their number."""
        purged = [entry for entry, _ in self.postponed if entry.queue is queue]
        if purged:
            self.postponed = deque(each for each in self.postponed if each[0].queue is not queue)
        for entry in purged:
            queue.settle(entry)
        queue.discarded += len(purged)
        return len(purged)

    def discard_postponed(self, entry: Entry) -> bool:
        """Delete an entry if it is postponed, and return whether it was."""
        found = next((each for each in self.postponed if each[0] is entry), None)
        if found is None:
            return False
        self.postponed.remove(found)
        queue = entry.queue
        if queue.observer is not None:
            queue.observer.on_move(entry, queue.original_message(entry), (), False)
        queue.settle(entry)
        queue.discarded += 1
        return True

    def _retry_postponed(self, now: int) -> None:
        postponed = self.postponed
        for _ in range(min(len(postponed), self.vhost.work_batch_size)):
            entry, reason = postponed.popleft()
            entry.queue.drop(entry, reason)
            if postponed and postponed[-1][0] is entry:
                postponed.rotate()
                return
        if postponed:
            self._retry_timer.set(now)

    def deliver(self, message: Message, queues: tuple[BaseQueue, ...]) -> bool:
        """Push a message to several queues, then route any dead letters that this causes.

        Returns False if a queue rejected the message.
        """
        accepted = True
        running, self.running = self.running, True
        try:
            for queue in queues:
                accepted = queue.push(message) and accepted
        finally:
            self.running = running
        if (self.pending or self._must_flush) and not running:
            self._run()
        return accepted

    def _run(self) -> None:
        self.running = True
        try:
            self._route_pending()
            if self._must_flush:
                self._retry_held()
        finally:
            self.running = self._must_flush = False

    def _route_pending(self) -> None:
        while self.pending:
            item = self.pending.popleft()
            if isinstance(item, HeldLetter):
                self.forwarder.send(item)
            else:
                self._route(*item)

    def _retry_held(self) -> None:
        for _ in range(self.vhost.work_batch_size):
            if not self.forwarder.has_work:
                return
            self.forwarder.step()
            self._route_pending()
        self.forwarder.pause()

    def _route(self, queue: BaseQueue, message: Message, reason: str, entry: Entry | None) -> None:
        if not self._push_letter(queue, message, reason, entry) and reason == "maxlen":
            queue.count_drop()

    def _push_letter(
        self, queue: BaseQueue, message: Message, reason: str, entry: Entry | None
    ) -> bool:
        """Route a dead letter, and return whether it has reached a queue or a delayed exchange."""
        name = queue.settings.dead_letter_exchange
        exchange = None if name is None else self.vhost.exchanges.get(name)
        if name is None or exchange is None:
            if queue.observer is not None:
                cause = f"dead-letter exchange {name or ''!r} does not exist"
                queue.observer.on_dead_letter_dropped(message, cause)
            return False  # the message is dropped, even if the exchange is declared later
        if self.drop_if_excess_copy(queue, message, reason):
            return False
        letter = self.get_letter(queue, message, reason)
        is_counted = self.profile.letters_keep_counts and self.keep_counts(message, letter, entry)
        keys = (letter.routing_key, *letter.extra_keys)
        targets = self.vhost.router.walk(exchange, letter, keys)
        self.count_copies(message, letter, reason, len(targets))
        if queue.observer is not None:
            queue.observer.on_dead_letter(message, letter, targets)
        is_routed = targets is HELD
        for target in targets:
            if self.cycles(target, letter):
                continue
            is_routed = True
            if is_counted and isinstance(target, Queue):
                accepted = target._push_slow_path(letter)  # the fast path creates plain entries
            else:
                accepted = target.push(letter)
            if not accepted:
                target.count_drop()
        return is_routed

    def keep_counts(self, message: Message, letter: ExtendedMessage, entry: Entry | None) -> bool:
        """Give a dead letter its message's delivery counts, and return whether it has any."""
        failed, acquired = earlier_counts(message, self.vhost)
        if isinstance(entry, QuorumEntry):
            failed, acquired = failed + entry.deliveries, acquired + entry.acquired
        letter._counts = failed, acquired
        return acquired > 0

    def cycles(self, target: BaseQueue, letter: Message) -> bool:
        """Return whether routing a dead letter to a queue would form a cycle."""
        deaths = letter.deaths
        return target.name in self._death_queues(deaths) and is_cycle(target.name, deaths)

    def count_copies(
        self, message: Message, letter: ExtendedMessage, reason: str, count: int
    ) -> None:
        """Charge `count` copies of a message's dead letter against `COPY_LIMIT`."""
        copies = None if reason in CAUSED_BY_CONSUMER else message.copies
        if copies is None and count > 1:
            copies = CopyCount(COPY_LIMIT + COPIES_PER_QUEUE * len(self.vhost.queues))
        if copies is not None:
            copies.remaining -= count
            letter.copies = copies

    def drop_if_excess_copy(self, queue: BaseQueue, message: Message, reason: str) -> bool:
        """Report a message as dropped if it has reached `COPY_LIMIT`, and return whether it has."""
        if message.copies is None or message.copies.remaining > 0 or reason in CAUSED_BY_CONSUMER:
            return False
        if queue.observer is not None:
            queue.observer.on_dead_letter_dropped(message, _TOO_MANY_COPIES)
        error = ResourceError(f"a dead letter was dropped: {_TOO_MANY_COPIES}")
        self.vhost.broker.on_error(f"dead-lettering in vhost {self.vhost.name!r}", error)
        return True

    def get_letter(self, queue: BaseQueue, message: Message, reason: str) -> ExtendedMessage:
        """Return the copy of a message that goes to a queue's dead-letter exchange."""
        settings = queue.settings
        destination = settings.dead_letter_exchange or "", settings.dead_letter_routing_key
        if message.deaths:
            return self._new_letter(queue, message, reason, destination)
        # Thousands of messages that differ only in their bodies can expire together. Their dead
        # letters share one properties object, which is then built and encoded only once. The header
        # shows the time in whole seconds.
        origin = message.exchange, message.routing_key, message.extra_keys
        cache_key = origin, queue.name, reason, destination, self.vhost.wall_clock() // 1000
        last = self._letter_cache
        if last is not None and last[0] is message.properties and last[1] == cache_key:
            cached = last[2]
            fields = cached.exchange, cached.routing_key, cached.properties, message.body
            return ExtendedMessage(*fields, extra_keys=cached.extra_keys, deaths=cached.deaths)
        letter = self._new_letter(queue, message, reason, destination)
        self._letter_cache = message.properties, cache_key, letter
        return letter

    def _new_letter(
        self, queue: BaseQueue, message: Message, reason: str, destination: tuple[str, str | None]
    ) -> ExtendedMessage:
        if self.profile.x_death_as_table:
            headers = sorted_table(self._legacy_death_headers(message, queue.name, reason))
            deaths = read_deaths(headers["x-death"])
        else:
            deaths = self._add_death(message, queue.name, reason)
            headers = self._get_headers(message, deaths)
        exchange, key = destination
        copies = message.extra_keys
        if key is None:
            key = message.routing_key
        else:
            copies = ()
            if "CC" in headers and not self.profile.keeps_cc_with_dlrk:
                headers = {name: value for name, value in headers.items() if name != "CC"}
        properties = message.properties.replace(headers=headers, expiration=None)
        return ExtendedMessage(
            exchange, key, properties, message.body, extra_keys=copies, deaths=deaths
        )

    def _add_death(self, message: Message, queue: str, reason: str) -> tuple[Death, ...]:
        """Return the message's death history with this death first."""
        before = message.deaths
        if not before and self.profile.continues_client_x_death:
            before = read_deaths(message.headers.get("x-death"))
        for death in before if queue in self._death_queues(before) else ():
            if (death.queue, death.reason) == (queue, reason):
                rest = tuple(other for other in before if other is not death)
                return (death.incremented(), *rest)
        keys, now = _keys_without_bcc(message), self.vhost.wall_clock() // 1000 * 1000
        expiration = message.properties.expiration
        cache_key = queue, reason, message.exchange, keys, now, expiration
        if before or cache_key != self._first_death_key:
            death = Death(queue, reason, message.exchange, keys, now, expiration)
            if before:
                queues = self._death_queues(before)
                queues.add(queue)
                self._death_queues_cache = (death, *before), queues
                return self._death_queues_cache[0]
            self._first_death_key, self._first_death, self._first_death_headers = (
                cache_key,
                (death,),
                None,
            )
        return self._first_death

    def _death_queues(self, deaths: tuple[Death, ...]) -> set[str]:
        """Return the queue names in a death history, cached to keep long queue chains fast."""
        if self._death_queues_cache[0] is not deaths:
            self._death_queues_cache = deaths, {death.queue for death in deaths}
        return self._death_queues_cache[1]

    def _legacy_death_headers(
        self, message: Message, queue: str, reason: str
    ) -> dict[str, FieldValue]:
        """Return the message's headers with one more death, using only its `x-death` header.

        Source: `update_x_death_header` in RabbitMQ 3.10's `rabbit_dead_letter`.
        """
        keys = message.routing_key, *_split_extra_keys(message)[0]
        now = self.vhost.wall_clock() // 1000 * 1000
        death = Death(queue, reason, message.exchange, keys, now, message.properties.expiration)
        headers = dict(message.headers)
        if "x-death" not in headers:
            _set_death_headers(headers, "first", death, death.exchange)
        headers["x-death"] = _add_death_row(headers.get("x-death"), death_table(death))
        return headers

    def _get_headers(self, message: Message, deaths: tuple[Death, ...]) -> dict[str, FieldValue]:
        """Return the message's headers, updated to show this death history."""
        if not message.headers and deaths is self._first_death:
            if self._first_death_headers is None:
                self._first_death_headers = self._new_headers(message, deaths)
            return self._first_death_headers
        return self._new_headers(message, deaths)

    def _new_headers(self, message: Message, deaths: tuple[Death, ...]) -> dict[str, FieldValue]:
        headers: dict[str, FieldValue] = dict(message.headers)
        last = deaths[0]
        continued = self.profile.continues_client_x_death and read_deaths(headers.get("x-death"))
        if not message.deaths and not continued:
            _set_death_headers(headers, "first", last, last.exchange)
        if self.profile.last_death_headers:
            _set_death_headers(headers, "last", last, message.exchange)
        headers["x-death"] = [death.row or death_table(death) for death in deaths]
        return sorted_table(headers)


def is_cycle(queue: str, deaths: tuple[Death, ...]) -> bool:
    """Return whether routing a dead letter to `queue` would form a cycle.

    It would if the message was dead-lettered from that queue and has not been rejected since. As in
    RabbitMQ, a loop that includes a consumer's rejection may run forever, but a loop of only
    expiries and overflows is broken (`mc:is_cycle`).
    """
    for death in deaths:
        if death.reason == "rejected":
            return False
        if death.queue == queue:
            return True
    return False


def strip_death_headers(headers: Table) -> dict[str, FieldValue]:
    """Return a copy of the headers without the ones that dead-lettering adds."""
    return {
        name: value for name, value in headers.items() if not name.startswith(DEATH_HEADER_PREFIXES)
    }


def death_table(death: Death) -> Table:
    """Build the `x-death` row for a death, and cache it there for later dead letters."""
    row: dict[str, FieldValue] = {
        "count": Long(death.count),
        "reason": death.reason,
        "queue": death.queue,
    }
    if death.time is not None:
        row["time"] = utc_datetime(death.time // 1000)
    row["exchange"] = death.exchange
    row["routing-keys"] = list(death.routing_keys)
    if death.original_expiration is not None:
        row["original-expiration"] = death.original_expiration
    death.row = row
    return row


def _add_death_row(header: FieldValue, row: Table) -> list[FieldValue]:
    """Add a row to an `x-death` header, or increment the row with the same queue and reason.

    If there are several existing rows, their order is reversed and duplicates are merged.
    """
    if not isinstance(header, list):
        return [row]
    rows: list[Table] = []
    rows += (each for each in header if isinstance(each, dict))
    if len(rows) > 1:
        groups: dict[tuple[Hashable, Hashable], list[Table]] = {}
        for each in rows:
            groups.setdefault(_row_key(each), []).append(each)
        rows.clear()
        rows += ({"count": Long(len(group)), **group[0]} for group in groups.values())
        rows.reverse()
    key = _row_key(row)
    for each in rows:
        if _row_key(each) == key:
            row = {**each, "count": Long(increment_int64(_row_count(each, 0)))}
    return [sorted_table(row), *(each for each in rows if _row_key(each) != key)]


def _row_key(row: Table) -> tuple[Hashable, Hashable]:
    return _hashable(row.get("queue")), _hashable(row.get("reason"))


def _hashable(value: FieldValue) -> Hashable:
    """Return a hashable key for a field value, even if a client supplied a list or table."""
    return value if isinstance(value, str) else (type(value).__name__, repr(value))


def _set_death_headers(
    headers: dict[str, FieldValue], which: str, death: Death, exchange: str
) -> None:
    headers[f"x-{which}-death-reason"] = death.reason
    headers[f"x-{which}-death-queue"] = death.queue
    headers[f"x-{which}-death-exchange"] = exchange


def _split_extra_keys(message: Message) -> tuple[list[str], list[str]]:
    """Return the message's extra routing keys that are in its CC header, and those from BCC."""
    header = message.headers.get("CC")
    cc = header if isinstance(header, list | tuple) else ()
    return _partition(message.extra_keys, (key for key in cc if isinstance(key, str)))


def _keys_without_bcc(message: Message) -> tuple[str, ...]:
    """Return all routing keys, minus the first occurrence of each BCC key, as RabbitMQ does."""
    if not message.extra_keys:
        return (message.routing_key,)
    bcc = _split_extra_keys(message)[1]
    return tuple(_partition((message.routing_key, *message.extra_keys), bcc)[1])


def _partition(keys: Iterable[str], selection: Iterable[str]) -> tuple[list[str], list[str]]:
    """Split `keys` into the earliest match for each item of `selection`, and the rest."""
    remaining = Counter(selection)
    selected: list[str] = []
    rest: list[str] = []
    for key in keys:
        (selected if remaining[key] > 0 else rest).append(key)
        remaining[key] -= 1
    return selected, rest


def read_deaths(header: FieldValue) -> tuple[Death, ...]:
    """Parse an `x-death` header that a client may have written, skipping malformed rows."""
    if not isinstance(header, list):
        return ()
    return tuple(death for row in header if (death := _read_death(row)) is not None)


def _read_death(row: FieldValue) -> Death | None:
    if not isinstance(row, dict):
        return None
    queue, reason = row.get("queue"), row.get("reason")
    if not isinstance(queue, str) or not isinstance(reason, str):
        return None
    time, keys = row.get("time"), row.get("routing-keys")
    expiration = row.get("original-expiration")
    return Death(
        queue,
        reason,
        str(row.get("exchange", "")),
        tuple(str(key) for key in keys) if isinstance(keys, list) else (),
        int(time.timestamp() * 1000) if isinstance(time, datetime) and time.tzinfo else None,
        expiration if isinstance(expiration, str) else None,
        _row_count(row, 1),
    )


def _row_count(row: Table, default: int) -> int:
    count = row.get("count")
    return count if isinstance(count, int) and not isinstance(count, bool) else default
