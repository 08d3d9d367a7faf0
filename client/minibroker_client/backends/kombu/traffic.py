"""The messages of Kombu programs that do not arrive through this client's queues.

- Kombu sends the messages of a fanout exchange over a broadcast channel, and not to queues. With
  the envelope, publishers also send there, and consumers copy its messages to their queues.
- Kombu routes by its own binding table, so consumers restore their rows if these are deleted.
- Without the envelope, consumers cannot read Kombu's queues, so they warn about a backlog there.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from fnmatch import fnmatchcase

from minibroker.model.message import Message
from minibroker.wire.properties import Properties

from ...remote.driver import DriverError, Outgoing, Put
from ..core.queue import BackendQueue, consumed_queues
from ..core.vhost import BackendVHost
from .bindings import KombuBinding, KombuTopology
from .envelope import ROUTED, decode_envelope, encode_envelope
from .foreign_queues import BROADCAST, ForeignQueues
from .peers import UNREAD_BACKLOG, PeersUnavailable

BROADCAST_POLL_INTERVAL = 0.05
BACKLOG_CHECK_INTERVAL = 60.0
BINDING_CHECK_INTERVAL = 2.0
_ANY_MESSAGE = Message("", "", Properties(), b"")


class KombuTraffic:
    """Exchanges broadcasts with Kombu programs, or detects their backlog. Thread-safe."""

    def __init__(self, foreign: ForeignQueues, vhost: BackendVHost) -> None:
        self._foreign, self._peers = foreign, foreign.peers
        self._vhost, self._calls = vhost, vhost.calls
        self._next_poll = self._next_binding_check = 0.0
        self._missing_rows: set[KombuBinding] = set()
        """The consumed queues' bindings that Kombu's table lacked at the previous check."""

    def put(self, batch: Sequence[Outgoing]) -> Put:
        """Store messages as `Driver.put` does, and send the broadcasts among them."""
        driver = self._vhost.driver
        places = [index for index, each in enumerate(batch) if each.queue != BROADCAST]
        answer = driver.put([batch[index] for index in places])
        answer.refused = [each._replace(place=places[each.place]) for each in answer.refused]
        for each in batch:
            if each.queue == BROADCAST:
                envelope = encode_envelope(each.message, is_routed=True)
                self._foreign.call_peers(None, self._peers.broadcast, each.message, envelope)
                self._warn_about_filter(each.message)
        for exchange in {
            each.message.exchange for each in batch if each.delay and each.queue == BROADCAST
        }:
            self._warn_about_delay(exchange)
        return answer

    def _warn_about_delay(self, exchange: str) -> None:
        rows: list[KombuBinding] = self._foreign.call_peers([], self._peers.bindings, exchange)
        if any(row.queue not in self._vhost.queues for row in rows):
            self._foreign.warn_once(
                f"Kombu's subscribers to fanout exchange {exchange!r} receive messages without "
                "their delay: migrate them first, or publish to a direct or topic exchange"
            )

    def _warn_about_filter(self, message: Message) -> None:
        """Warn if a broadcast reaches a queue whose binding keys would exclude it in Kombu."""
        exchange = self._vhost.exchanges.get(message.exchange)
        if exchange is None or not self._peers.filters_broadcasts:
            return
        excluded = {each.destination for each in exchange.bindings if each.routing_key}
        if excluded and excluded.difference(
            each.destination
            for each in exchange.bindings
            if fnmatchcase(message.routing_key, each.routing_key)
        ):
            self._foreign.warn_once(
                f"fanout exchange {exchange.name!r} ignores binding keys, so a queue has received "
                "a message that Kombu would filter out: use a topic exchange"
            )

    def poll(self, *, at_once: bool = False) -> None:
        """Check for Kombu's messages for this connection's consumers, if that is due."""
        now = time.monotonic()
        if now < self._next_poll and not at_once:
            return
        with self._calls.lock:
            if self._calls.connection.closed:
                return
            if self._peers.uses_envelope:
                self._next_poll = now + BROADCAST_POLL_INTERVAL
                self._copy_broadcasts()
                if now >= self._next_binding_check:
                    self._next_binding_check = now + BINDING_CHECK_INTERVAL
                    self._calls.call(self._restore_bindings)
            else:
                self._next_poll = now + BACKLOG_CHECK_INTERVAL
                for queue in consumed_queues(self._calls.connection):
                    self.check_backlog(queue)

    def check_backlog(self, queue: BackendQueue) -> None:
        """Warn if Kombu has messages under a queue's name. Checks each queue once a minute."""
        now = time.monotonic()
        if self._peers.uses_envelope or queue.owner is not None or now < queue.next_backlog_check:
            return
        queue.next_backlog_check = now + BACKLOG_CHECK_INTERVAL - 1
        self._calls.call(self._warn_about_backlog, queue.name)

    def _warn_about_backlog(self, queue: str) -> None:
        with suppress(PeersUnavailable):  # most users have no reason to grant this access
            if self._peers.has_unread_backlog(queue):
                self._foreign.warn_once(UNREAD_BACKLOG.format(queue))

    def _restore_bindings(self) -> None:
        """Add the consumed queues' bindings to Kombu's table if two checks have missed them.

        One check is not enough, because an unbind removes the row before the topology entry.
        """
        store = self._vhost.topology.store
        if not isinstance(store, KombuTopology):
            return
        earlier, self._missing_rows = self._missing_rows, set()
        if earlier:
            self._vhost.topology.refresh(True)
        missing = {
            row
            for queue in consumed_queues(self._calls.connection)
            for key in self._vhost.keys_of_queue(queue.name)
            if (row := store.row_of(key))
        }
        with suppress(PeersUnavailable):
            for exchange in {row.exchange for row in missing}:
                missing.difference_update(self._peers.bindings(exchange))
            self._missing_rows = missing - earlier
            self._add_rows(missing & earlier)

    def _add_rows(self, rows: set[KombuBinding]) -> None:
        with suppress(DriverError):  # a full server rejects the rows, but must still be drained
            for row in rows:
                self._peers.set_binding(row, True)
                self._foreign.warn_once(
                    f"restored the binding of queue {row.queue!r} to exchange {row.exchange!r} in "
                    "Kombu's binding table: Kombu's publishes did not reach the queue after "
                    "another program or an eviction had deleted the binding"
                )

    def _copy_broadcasts(self) -> None:
        consumed = set(consumed_queues(self._calls.connection))
        queues = {
            name: bound
            for name, exchange in self._vhost.exchanges.items()
            if exchange.type == "fanout"
            and (bound := consumed.intersection(exchange.match(_ANY_MESSAGE, ("",))))
        }
        copies: list[Outgoing] = []
        received: list[str | bytes]
        received = self._foreign.call_peers([], self._peers.receive_broadcasts, set(queues))
        for text in received:
            data = text.encode() if isinstance(text, str) else text
            if f'"{ROUTED}"'.encode() not in data and (found := decode_envelope(data, "")):
                message = found.message
                self._warn_about_filter(message)
                copies += [each.outgoing(message, 0) for each in queues.get(message.exchange, ())]
        if copies:
            for each in self._calls.call(self._vhost.driver.put, copies).refused:
                self._foreign.warn_once(f"dropped a Kombu program's broadcast: {each.reason}")
