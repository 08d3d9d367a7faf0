"""A virtual host whose queues and topology are stored in a backend.

All rules come from the broker's model. This subclass also writes each change to the backend as a
topology entry, and applies the entries written by other clients. docs/backends/overview.md
lists the unsupported features.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from dataclasses import replace
from typing import Any, Protocol

from minibroker.errors import ResourceLocked
from minibroker.model.arguments import (
    QueueDeclaration,
    QueueSettings,
    check_equivalent_exchange,
    check_equivalent_queue,
    parse_queue,
)
from minibroker.model.broker_model import BrokerModel
from minibroker.model.connection import Connection
from minibroker.model.exchanges import DelayedExchange, Destination, Exchange, ExchangeDeclaration
from minibroker.model.exchanges.delayed import with_delay_negated
from minibroker.model.message import Message
from minibroker.model.profile import PROFILES
from minibroker.model.queues import BaseQueue
from minibroker.model.queues.store import AbstractQueueStore
from minibroker.model.vhost import VHost
from minibroker.wire.fields import Table
from minibroker.wire.properties import X_DELAY, parse_delay

from ...remote.driver import QueueInfo
from ...transport.declaration_scope import wait_at_end
from .coexistence import Coexistence
from .priority_levels import level_names
from .queue import BackendQueue, QueueUsage
from .topology import (
    CONSUMED,
    DRAINING,
    EXPIRING,
    RETIRED,
    BindingEntry,
    binding_key,
    decode_exchange,
    decode_owner,
    decode_queue,
    encode_exchange,
    encode_queue,
    entity_key,
    marked_queue,
    names_in_key,
    parse_key,
)
from .topology_cache import TopologyCache
from .write_batch import WriteBatch

PROFILE = replace(
    PROFILES["rabbitmq-4.2"],
    name="backend",
    # A message's dead-letter history travels in its headers, so it is read from there.
    x_death_as_table=True,
    last_death_headers=False,
    # Effectively no consumer timeout: a lease is renewed for as long as the delivery is unacked.
    consumer_timeout=315_360_000_000,
)


class Lifetime(QueueUsage, Protocol):
    """The part of `QueueLifetime` that a virtual host requires."""

    def prepare(
        self, declaration: QueueDeclaration, settings: QueueSettings, levels: list[str]
    ) -> tuple[str, bool]:
        """Prepare a new queue, and return the owner's ID and whether that ID is registered."""
        ...


class BackendDelayedExchange(DelayedExchange):
    """A delayed exchange that routes immediately and lets the backend delay the message."""

    def hold(self, message: Message) -> bool:
        """Route a delayed message to its queues now. Returns `False` if it has no delay."""
        if not self.would_hold(message):
            return False
        self.vhost.release_delayed(self, message, with_delay_negated(message))
        return True


class BackendVHost(VHost):
    """The exchanges, queues and bindings in a backend. Callers must hold the lock."""

    lifetime: Lifetime
    """Set by the connection, because it is built on this virtual host."""

    def __init__(
        self, name: str, model: BrokerModel, topology: TopologyCache, writes: WriteBatch
    ) -> None:
        self.calls, self.topology, self.writes = writes.calls, topology, writes
        self.driver = self.calls.driver
        self.kombu = Coexistence()
        self.topology_entries: dict[str, str] = {}
        """The cached copy of the backend's topology entries."""
        self._keys_by_name: dict[Hashable, set[str]] = {}
        """For each name, the keys of the topology entries that refer to it."""
        self._dropped_exchanges: list[str] = []
        """Exchanges deleted locally whose topology entries have not been checked yet."""
        self.expiring: set[BackendQueue] = set()
        """The queues that have both a message TTL and a dead-letter exchange."""
        self.marked_expiring: set[str] = set()
        """The names of the queues that have the marker `EXPIRING`."""
        self.owned_by_others: dict[BackendQueue, OtherConnection] = {}
        """The exclusive queues of other connections, with their owners."""
        self.temporary: set[BackendQueue] = set()
        """The queues that `QueueLifetime` deletes when they are unused."""
        self.retired: set[str] = set()
        """The backend queues that have the marker `RETIRED`."""
        self.optional_keys: set[str] = set()
        """The topology keys for which a full backend causes only a channel error."""
        self.local_only = True
        """Whether changes are applied only locally, for example because they came from
        the backend.
        """
        super().__init__(name, model)
        self.local_only = False

    # -- Reading the topology

    def apply_topology(self, entries: dict[str, str]) -> None:
        """Add and remove exchanges, queues and bindings to match the given topology entries."""
        before, self.topology_entries = self.topology_entries, dict(entries)
        gone = [key for key, _ in before.items() - entries.items()]
        added = {key for key, _ in entries.items() - before.items()}
        self.local_only = True
        try:
            for key in sorted(gone):  # sorts bindings first, then exchanges, then queues
                self._remove(key)
                self._unindex_key(key)
            for key in added:
                self._index_key(key)
            # Re-add the bindings of new queues and exchanges. They were removed with an earlier one
            # of that name, or were read before it existed.
            made = [
                parsed[1]
                for parsed in map(parse_key, added)
                if not isinstance(parsed, BindingEntry)
            ]
            added |= self._keys_for_names(made)
            for key in sorted(added, key=_creation_order):
                self._add(key, entries[key])
        finally:
            self.local_only = False

    def _index_key(self, key: str) -> None:
        if level := marked_queue(key, RETIRED):
            self.retired.add(level)
            return
        if queue := marked_queue(key, EXPIRING):
            self.marked_expiring.add(queue)
        for name in names_in_key(key):
            self._keys_by_name.setdefault(name, set()).add(key)

    def _unindex_key(self, key: str) -> None:
        self.retired.discard(marked_queue(key, RETIRED) or "")
        self.marked_expiring.discard(marked_queue(key, EXPIRING) or "")
        for name in names_in_key(key):
            keys = self._keys_by_name.get(name, set())
            keys.discard(key)
            if not keys:
                self._keys_by_name.pop(name, None)

    def _keys_for_names(self, names: Iterable[Hashable]) -> set[str]:
        """Return the keys that refer to one of `names` or to a recently dropped exchange."""
        dropped, self._dropped_exchanges = self._dropped_exchanges, []
        return {key for name in (*names, *dropped) for key in self._keys_by_name.get(name, ())}

    def _remove(self, key: str) -> None:
        parsed = parse_key(key)
        if isinstance(parsed, BindingEntry):
            if ends := self._resolve_binding(parsed):
                self.unbind(*ends, parsed.routing_key, parsed.arguments)
        elif parsed[0] == "e":
            if (exchange := self.exchanges.get(parsed[1])) is not None:
                self.remove_exchange(exchange)
        elif (queue := self.queues.get(parsed[1])) is not None:
            self.remove_queue(queue)

    def _add(self, key: str, value: str) -> None:
        parsed = parse_key(key)
        if isinstance(parsed, BindingEntry):
            if ends := self._resolve_binding(parsed):
                self.bind(*ends, parsed.routing_key, parsed.arguments)
        elif parsed[0] == "e":
            if parsed[1] not in self.exchanges:
                self.add_exchange(decode_exchange(parsed[1], value))
        elif parsed[1] not in self.queues:
            declaration = decode_queue(parsed[1], value, self.name)
            owner = (
                OtherConnection(self, *decode_owner(parsed[1], value))
                if declaration.exclusive
                else None
            )
            self._register_levels(declaration)
            settings = parse_queue(declaration, self.profile)
            queue = self.install_queue(declaration, settings, owner, None)
            if owner is not None:
                self.owned_by_others[queue] = owner

    def _register_levels(self, declaration: QueueDeclaration) -> list[QueueInfo]:
        """Register a queue's backend queues (one per priority level) and return them."""
        names = level_names(declaration.name, declaration.arguments, self.driver.features)
        levels = [QueueInfo(name, declaration.arguments) for name in names]
        for level in levels:
            self.driver.register_queue(level)
        return levels

    def keys_of_queue(self, name: str) -> list[str]:
        """Return the topology keys of a queue and its bindings."""
        bindings = [
            key
            for key in self._keys_by_name.get(name, ())
            if isinstance(parsed := parse_key(key), BindingEntry)
            and (parsed.to_exchange, parsed.destination) == (False, name)
        ]
        return [*sorted(bindings), entity_key("q", name)]

    def _resolve_binding(self, parsed: BindingEntry) -> tuple[Exchange, Destination] | None:
        source = self.exchanges.get(parsed.source)
        destinations: Any = self.exchanges if parsed.to_exchange else self.queues
        destination = destinations.get(parsed.destination)
        return None if source is None or destination is None else (source, destination)

    # -- Writing the topology

    def store_entry(self, key: str, value: str) -> str:
        """Add a topology entry, and return the stored value, which may be another client's."""
        call = self.calls.call_for_queue if key in self.optional_keys else self.calls.call
        stored = call(self.topology.store.add, key, value)
        self.record_entry(key, stored)
        return stored

    def record_entry(self, key: str, stored: str) -> None:
        """Cache a topology entry that this connection has just added to the backend."""
        if key not in self.topology_entries:
            self._index_key(key)
            self.topology.record_own_change()
        self.topology_entries[key] = stored

    def _remove_stale_entries(self, name: Hashable) -> None:
        """Remove the entries of deleted objects that refer to `name` or to a dropped exchange."""
        if self.local_only:
            return
        keys = sorted(self._keys_for_names([name]))
        self.remove_entries([key for key in keys if not self._exists_locally(key)])

    def remove_entries(self, keys: list[str]) -> None:
        """Remove topology entries from the backend, skipping those that are not in the cache."""
        if gone := [key for key in keys if key in self.topology_entries]:
            self.calls.call(self.topology.store.remove, gone)
            self.topology.record_own_change()
            for key in gone:
                del self.topology_entries[key]
                self._unindex_key(key)

    def _exists_locally(self, key: str) -> bool:
        for state in (CONSUMED, DRAINING, EXPIRING):
            if name := marked_queue(key, state):
                return name in self.queues
        parsed = parse_key(key)
        if isinstance(parsed, BindingEntry):
            ends = self._resolve_binding(parsed)
            if ends is None:
                return False
            return ends[0].find(ends[1], parsed.routing_key, parsed.arguments) is not None
        return parsed[1] in (self.exchanges if parsed[0] == "e" else self.queues)

    # -- Changes made by the model

    def add_exchange(self, declaration: ExchangeDeclaration) -> Exchange:
        """Create an exchange, locally and in the backend."""
        exchange = self._add_local_exchange(declaration)  # first, because the model may reject it
        if self.local_only:
            return exchange
        stored = self.store_entry(entity_key("e", declaration.name), encode_exchange(declaration))
        existing = decode_exchange(declaration.name, stored)
        try:
            check_equivalent_exchange(existing, declaration, self.name)
        except BaseException:
            super().remove_exchange(exchange)
            self._add_local_exchange(existing)
            raise
        return exchange

    def _add_local_exchange(self, declaration: ExchangeDeclaration) -> Exchange:
        made = super().add_exchange(declaration)
        if not isinstance(made, DelayedExchange):
            return made
        own = BackendDelayedExchange(declaration, self, made.inner)
        own.alternate = made.alternate
        self.exchanges[own.name] = own
        return own

    def remove_exchange(self, exchange: Exchange) -> None:
        """Delete an exchange, locally and in the backend."""
        super().remove_exchange(exchange)
        self._remove_stale_entries(exchange.name)

    def _drop_exchange(self, exchange: Exchange) -> None:
        super()._drop_exchange(exchange)
        self._dropped_exchanges.append(exchange.name)

    def bind(
        self, source: Exchange, destination: Destination, routing_key: str, arguments: Table
    ) -> None:
        """Create a binding, locally and in the backend."""
        if not self.local_only:
            to_exchange = isinstance(destination, Exchange)
            binding = BindingEntry(
                source.name, to_exchange, destination.name, routing_key, dict(arguments)
            )
            key = binding_key(binding)
            is_new = key not in self.topology_entries
            self.store_entry(key, "")
            wait_at_end(self.topology.delay_of_binding(key, is_new))
        super().bind(source, destination, routing_key, arguments)

    def unbind(
        self, source: Exchange, destination: Destination, routing_key: str, arguments: Table
    ) -> None:
        """Delete a binding, locally and in the backend."""
        super().unbind(source, destination, routing_key, arguments)
        self._remove_stale_entries((source.name, destination.name, routing_key))

    def add_queue(
        self,
        declaration: QueueDeclaration,
        settings: QueueSettings,
        owner: Connection | None = None,
    ) -> BaseQueue:
        """Create a queue, locally and in the backend."""
        levels = self._register_levels(declaration)
        self._create_storage(levels)
        names = [level.name for level in levels]
        owner_id, is_registered = self.lifetime.prepare(declaration, settings, names)
        key = entity_key("q", declaration.name)
        value = encode_queue(declaration, owner_id, is_registered)
        stored = self.store_entry(key, value)
        if stored != value:  # another client declared it first
            self._add(key, stored)
            found = self.queues[declaration.name]
            if found.owner is not None or owner is not None:
                raise ResourceLocked(
                    f"queue '{found.name}' was declared by another connection, and one of the "
                    "declarations is exclusive"
                )
            check_equivalent_queue(found.declaration, declaration, self.profile)
            return found
        return self.install_queue(declaration, settings, owner, None)

    def restore_storage(self, name: str) -> None:
        """Recreate a declared queue in the backend, in case an operator has deleted it there."""
        if isinstance(queue := self.queues.get(name), BackendQueue):
            arguments = queue.declaration.arguments
            self._create_storage([QueueInfo(level, arguments) for level in queue.levels])

    def _create_storage(self, levels: list[QueueInfo]) -> None:
        for level in levels:
            self.calls.call(self.driver.declare, level)

    def install_queue(
        self,
        declaration: QueueDeclaration,
        settings: QueueSettings,
        owner: Connection | None,
        store: AbstractQueueStore | None,
    ) -> BackendQueue:
        """Create the local object that represents a backend queue."""
        queue = BackendQueue(declaration, settings, owner, self.writes, self.lifetime)
        self.register_queue(queue)
        if settings.message_ttl is not None and settings.dead_letter_exchange is not None:
            self.expiring.add(queue)
        self.kombu.on_queue_added(queue)
        if queue.is_temporary:
            self.temporary.add(queue)
        if owner is not None:
            owner._exclusive_queues[queue.name] = queue
        return queue

    def remove_queue(self, queue: BaseQueue) -> None:
        """Delete a queue, locally and in the backend."""
        assert isinstance(queue, BackendQueue)
        self.remove_declaration(queue)
        if self.local_only:
            queue.forget()
            return
        for level in queue.levels:
            self.calls.call(self.driver.delete, level)

    def remove_declaration(self, queue: BackendQueue) -> None:
        """Delete a queue and its bindings from the topology, but keep its storage."""
        super().remove_queue(queue)
        foreign = self.kombu.pop(queue.name)
        if foreign is not None and foreign is not queue:  # it was used before the declaration
            self.register_queue(foreign)
            super().remove_queue(foreign)
        self.expiring.discard(queue)
        self.temporary.discard(queue)
        self.owned_by_others.pop(queue, None)
        self.lifetime.release(queue)
        self._remove_stale_entries(queue.name)

    def release_delayed(self, exchange: Exchange, held: Message, message: Message) -> None:
        """Route a delayed exchange's message now, passing its delay on to the queues."""
        before = self.writes.delay
        self.writes.delay += parse_delay(held.headers[X_DELAY])
        try:
            super().release_delayed(exchange, held, message)
        finally:
            self.writes.delay = before


class OtherConnection(Connection):
    """A placeholder for the other client's connection that owns an exclusive queue."""

    def __init__(self, vhost: VHost, owner_id: str, is_registered: bool) -> None:
        super().__init__(vhost)
        self.id = owner_id
        self.is_registered = is_registered
        """Whether the owner has a record in the client registry while it is alive."""


def _creation_order(key: str) -> tuple[int, str]:
    """Return a sort key that orders exchanges first, then queues, then bindings."""
    return "eqb".find(key[2:3]), key  # an invalid key sorts first and is rejected
