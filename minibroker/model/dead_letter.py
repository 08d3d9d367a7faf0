"""Dead-lettering: republishing a queue's dropped messages to its dead-letter exchange.

Source: RabbitMQ documentation, "Dead Letter Exchanges"; RabbitMQ's `mc:record_death` and
`mc:is_cycle`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable
from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple

from ..wire.fields import FieldValue, Table, in_order
from ..wire.lettered import Long
from ..wire.properties import Properties
from .message import Death, MarkedMessage, Message, counted_up
from .queues import BaseQueue

if TYPE_CHECKING:
    from .vhost import VHost

WRITTEN = ("x-death", "x-first-death-", "x-last-death-")
"""Name prefixes of the headers that dead-lettering adds."""


class DeadLetters:
    """The dead-letter router of one virtual host.

    A dead letter can make its target queue dead-letter another message. Such messages wait in
    `pending`, so that a chain of queues does not cause recursion.
    """

    def __init__(self, vhost: VHost) -> None:
        self.vhost = vhost
        self.profile = vhost.profile
        self.line: deque[tuple[BaseQueue, Message, str]] = deque()
        self.running = False
        self._last: tuple[Properties, object, MarkedMessage] | None = None
        """The original properties, the cache key and the dead letter of the last message that was
        dead-lettered for the first time.
        """
        self._made_of: object = None
        """The cache key of `_first_death`."""
        self._alone: tuple[Death, ...] = ()
        """The most recent one-element death history, shared by similar messages."""
        self._headers_alone: dict[str, FieldValue] | None = None
        """The headers that `_first_death` gives a message that had no headers."""
        self._way: tuple[tuple[Death, ...], set[str]] = (), set()
        """The last death history examined, and the set of its queue names."""

    def send(self, queue: BaseQueue, message: Message, reason: str) -> None:
        """Dead-letter a message that `queue` dropped for `reason`."""
        self.vhost.deaths[queue.kind, reason, queue.settings.dead_letter_strategy] += 1
        self.line.append((queue, message, reason))
        if not self.running:
            self._run()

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
        if self.line and not running:
            self._run()
        return accepted

    def _run(self) -> None:
        self.running = True
        try:
            while self.line:
                self._route(*self.line.popleft())
        finally:
            self.running = False

    def _route(self, queue: BaseQueue, message: Message, reason: str) -> None:
        name = queue.settings.dead_letter_exchange
        exchange = None if name is None else self.vhost.exchanges.get(name)
        if name is None or exchange is None:
            if self.vhost.watcher is not None:
                self.vhost.watcher.undeliverable(queue, message, name or "")
            return  # the message is dropped, even if the exchange is declared later
        letter = self._letter(
            queue, message, reason, (name, queue.settings.dead_letter_routing_key)
        )
        deaths = letter.deaths
        keys = (letter.routing_key, *letter.copies)
        targets = self.vhost.router.walk(exchange, letter, keys)
        if self.vhost.watcher is not None:
            self.vhost.watcher.dead_lettered(queue, message, letter, targets)
        for target in targets:
            if target.name not in self._queues_of(deaths) or not is_cycle(target.name, deaths):
                target.push(letter)

    def _letter(
        self, queue: BaseQueue, message: Message, reason: str, to: tuple[str, str | None]
    ) -> MarkedMessage:
        """Return the dead-letter copy of a message for an (exchange, optional routing key) pair."""
        if message.deaths:
            return self._new_letter(queue, message, reason, to)
        # Thousands of messages that differ only in their bodies can expire together. Their dead
        # letters share one properties object, which is then built and encoded only once. The header
        # shows the time in whole seconds.
        origin = message.exchange, message.routing_key, message.copies
        made_of = origin, queue.name, reason, to, self.vhost.wall() // 1000
        last = self._last
        if last is not None and last[0] is message.properties and last[1] == made_of:
            like = last[2]
            place = like.exchange, like.routing_key, like.properties, message.body
            return MarkedMessage(*place, copies=like.copies, deaths=like.deaths)
        letter = self._new_letter(queue, message, reason, to)
        self._last = message.properties, made_of, letter
        return letter

    def _new_letter(
        self, queue: BaseQueue, message: Message, reason: str, to: tuple[str, str | None]
    ) -> MarkedMessage:
        if self.profile.x_death_as_table:
            headers = in_order(self._headers_by_table(message, queue.name, reason))
            deaths = _read_deaths(headers["x-death"])
        else:
            deaths = self._record(message, queue.name, reason)
            headers = self._headers(message, deaths)
        exchange, key = to
        copies = message.copies
        if key is None:
            key = message.routing_key
        else:
            copies = ()
            if "CC" in headers and not self.profile.keeps_cc_with_dlrk:
                headers = {name: value for name, value in headers.items() if name != "CC"}
        properties = message.properties.replace(headers=headers, expiration=None)
        return MarkedMessage(exchange, key, properties, message.body, copies=copies, deaths=deaths)

    def _record(self, message: Message, queue: str, reason: str) -> tuple[Death, ...]:
        """Return the message's death history with this death first."""
        before = message.deaths
        if not before and self.profile.continues_client_x_death:
            before = _read_deaths(message.headers.get("x-death"))
        for death in before if queue in self._queues_of(before) else ():
            if (death.queue, death.reason) == (queue, reason):
                rest = tuple(other for other in before if other is not death)
                return (death.again(), *rest)
        keys, now = _routing_keys(message), self.vhost.wall() // 1000 * 1000
        expiration = message.properties.expiration
        made_of = queue, reason, message.exchange, keys, now, expiration
        if before or made_of != self._made_of:
            death = Death(queue, reason, message.exchange, keys, now, expiration)
            if before:
                queues = self._queues_of(before)
                queues.add(queue)
                self._way = (death, *before), queues
                return self._way[0]
            self._made_of, self._alone, self._headers_alone = made_of, (death,), None
        return self._alone

    def _queues_of(self, deaths: tuple[Death, ...]) -> set[str]:
        """Return the queue names in a death history, cached to keep long queue chains fast."""
        if self._way[0] is not deaths:
            self._way = deaths, {death.queue for death in deaths}
        return self._way[1]

    def _headers_by_table(self, message: Message, queue: str, reason: str) -> dict[str, FieldValue]:
        """Return the message's headers with one more death, using only its `x-death` header.

        Source: `update_x_death_header` in RabbitMQ 3.10's `rabbit_dead_letter`.
        """
        keys, now = _routing_keys(message), self.vhost.wall() // 1000 * 1000
        death = Death(queue, reason, message.exchange, keys, now, message.properties.expiration)
        headers = dict(message.headers)
        if "x-death" not in headers:
            _write_death(headers, "first", death, death.exchange)
        headers["x-death"] = _with_row(headers.get("x-death"), death_table(death))
        return headers

    def _headers(self, message: Message, deaths: tuple[Death, ...]) -> dict[str, FieldValue]:
        """Return the message's headers, updated to show this death history."""
        if not message.headers and deaths is self._alone:
            if self._headers_alone is None:
                self._headers_alone = self._new_headers(message, deaths)
            return self._headers_alone
        return self._new_headers(message, deaths)

    def _new_headers(self, message: Message, deaths: tuple[Death, ...]) -> dict[str, FieldValue]:
        headers: dict[str, FieldValue] = dict(message.headers)
        last = deaths[0]
        continued = self.profile.continues_client_x_death and _read_deaths(headers.get("x-death"))
        if not message.deaths and not continued:
            _write_death(headers, "first", last, last.exchange)
        if self.profile.last_death_headers:
            _write_death(headers, "last", last, message.exchange)
        headers["x-death"] = [death.row or death_table(death) for death in deaths]
        return in_order(headers)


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


class Origin(NamedTuple):
    """The queue, exchange and routing keys of a message before it was first dead-lettered."""

    queue: str
    exchange: str
    """The exchange that the message was originally published to."""
    routing_keys: tuple[str, ...]


def origin_of(message: Message) -> Origin | None:
    """Return the origin of a dead letter, or None if the message was never dead-lettered."""
    deaths = message.deaths or _read_deaths(message.headers.get("x-death"))
    if not deaths:
        return None
    # A repeated death moves to the front, so only the headers identify the first one.
    first = message.headers.get("x-first-death-queue"), message.headers.get("x-first-death-reason")
    death = next((each for each in deaths if (each.queue, each.reason) == first), deaths[-1])
    return Origin(death.queue, death.exchange, death.routing_keys)


def without_deaths(headers: Table) -> dict[str, FieldValue]:
    """Return a copy of the headers without the ones that dead-lettering adds."""
    return {name: value for name, value in headers.items() if not name.startswith(WRITTEN)}


def death_table(death: Death) -> Table:
    """Build the `x-death` row for a death, and cache it there for later dead letters."""
    row: dict[str, FieldValue] = {
        "count": Long(death.count),
        "reason": death.reason,
        "queue": death.queue,
    }
    if death.time is not None:
        row["time"] = datetime.fromtimestamp(death.time // 1000, UTC)
    row["exchange"] = death.exchange
    row["routing-keys"] = list(death.routing_keys)
    if death.original_expiration is not None:
        row["original-expiration"] = death.original_expiration
    death.row = row
    return row


def _with_row(header: FieldValue, row: Table) -> list[FieldValue]:
    """Add a row to an `x-death` header, or increment the row with the same queue and reason.

    If there are several existing rows, their order is reversed and duplicates are merged.
    """
    if not isinstance(header, list):
        return [row]
    rows: list[Table] = []
    rows += (each for each in header if isinstance(each, dict))
    if len(rows) > 1:
        alike: dict[tuple[Hashable, Hashable], list[Table]] = {}
        for each in rows:
            alike.setdefault(_row_key(each), []).append(each)
        rows.clear()
        rows += ({"count": Long(len(group)), **group[0]} for group in alike.values())
        rows.reverse()
    key = _row_key(row)
    for each in rows:
        if _row_key(each) == key:
            row = {**each, "count": Long(counted_up(_count(each, 0)))}
    return [in_order(row), *(each for each in rows if _row_key(each) != key)]


def _row_key(row: Table) -> tuple[Hashable, Hashable]:
    return _hashable(row.get("queue")), _hashable(row.get("reason"))


def _hashable(value: FieldValue) -> Hashable:
    """Return a hashable key for a field value, even if a client supplied a list or table."""
    return value if isinstance(value, str) else (type(value).__name__, repr(value))


def _write_death(headers: dict[str, FieldValue], which: str, death: Death, exchange: str) -> None:
    headers[f"x-{which}-death-reason"] = death.reason
    headers[f"x-{which}-death-queue"] = death.queue
    headers[f"x-{which}-death-exchange"] = exchange


def _routing_keys(message: Message) -> tuple[str, ...]:
    """Return the message's routing key and CC keys, omitting keys that only BCC contained."""
    shown = message.headers.get("CC") if message.copies else None
    if not isinstance(shown, list | tuple):
        return (message.routing_key,)
    keys = {key for key in shown if isinstance(key, str)}
    return message.routing_key, *(key for key in message.copies if key in keys)


def _read_deaths(header: FieldValue) -> tuple[Death, ...]:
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
        _count(row, 1),
    )


def _count(row: Table, default: int) -> int:
    count = row.get("count")
    return count if isinstance(count, int) and not isinstance(count, bool) else default
