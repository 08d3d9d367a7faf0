"""The application's part of a broker: its connections, consumers and declarations."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ...model.connection import Connection
from ...model.message import Message
from ...model.queues import BaseQueue, Queue
from ...model.vhost import VHost
from ..faults.kill import KILLED
from ..patches.origins import UNKNOWN, Owner
from ..watching.messages import original_of, ready_entries
from .failures import place_of
from .options import Options

if TYPE_CHECKING:
    from ..kit_broker import TestBroker


@dataclass(slots=True)
class RestartLosses:
    """The state that did not survive a restart."""

    topology: list[str] = field(default_factory=list)
    """Descriptions such as "queue 'orders'"."""
    messages: dict[Message, str] = field(default_factory=dict)
    """The transient messages, each with its queue."""


class Application:
    """The clients of one broker that are not the test's own. Call with the broker's lock held."""

    def __init__(self, broker: TestBroker, options: Options) -> None:
        self.broker = broker
        self._options = options
        self.vhost: str | None = None
        """The only virtual host to explore, on a broker that other tests share."""
        self.declared: set[tuple[str, str, str]] = set()
        """The virtual host, kind and name of each queue and exchange that it has declared."""
        self.reply_queues: set[str] = set()

    def vhosts(self) -> list[VHost]:
        """Return the virtual hosts that are explored."""
        return [each for each in self.broker.vhosts.values() if self.vhost in {None, each.name}]

    def owns(self, connection: Connection) -> bool:
        """Return whether a connection is the application's. Those of other processes are."""
        if self.vhost not in {None, connection.vhost.name} or not connection._listed:
            return False
        origin = self.broker.faults._origins.get(connection, UNKNOWN)
        return self._options.lists("include_connections", connection) or not origin.is_test

    def is_excluded(self, connection: Connection) -> bool:
        """Return whether the test has exempted a connection from faults."""
        return self._options.lists("exclude_connections", connection)

    def _connections(self) -> list[Connection]:
        return [each for vhost in self.vhosts() for each in vhost.connections if self.owns(each)]

    def _subscriptions(self) -> Iterator[tuple[Connection, BaseQueue]]:
        for connection in self._connections():
            for channel in connection.channels:
                queues = [each.queue for each in channel.consumers.values()]
                for queue in filter(None, [*queues, getattr(channel, "worker_queue", None)]):
                    yield connection, queue

    def consumed(self) -> dict[str, list[Owner | None]]:
        """Return the places that it consumes from, each with the runs of their consumers.

        Reply queues are omitted, because a client may create a new one only for its next call.
        """
        found: dict[str, list[Owner | None]] = {}
        for connection, queue in self._subscriptions():
            if not (queue.name in self.reply_queues or self._options.excludes_queue(queue.name)):
                owner = self.broker.faults._owner_of(connection)
                found.setdefault(place_of(queue), []).append(owner)
        return found

    def consumer_counts(self) -> Counter[str]:
        """Return the number of its consumers, by place."""
        channels = (channel for each in self._connections() for channel in each.channels)
        return Counter(place_of(each.queue) for one in channels for each in one.consumers.values())

    def consumes(self, queue: BaseQueue) -> bool:
        """Return whether the application consumes from a queue."""
        return any(self.owns(each.channel.connection) for each in queue.consumers.all)

    def consumer_of(self, connection: Connection) -> object:
        """Return the background consumer that opened a connection, or else the connection."""
        return self.broker.faults._owner_of(connection) or connection

    def holds_deliveries(self, consumer: object) -> bool:
        """Return whether a result of `consumer_of` has unacked deliveries."""
        own = (each for each in self._connections() if self.consumer_of(each) is consumer)
        return any(channel._unacked for each in own for channel in each.channels)

    def consumed_queues(self) -> list[BaseQueue]:
        """Return the queues that it consumes from, including reply queues."""
        return [queue for _, queue in self._subscriptions()]

    def with_ready_messages(self) -> set[str]:
        """Return the places in which messages are waiting."""
        queues = (queue for vhost in self.vhosts() for queue in vhost.queues.values())
        return {place_of(queue) for queue in queues if queue.message_count}

    def restart(self, published: Container[Message]) -> RestartLosses:
        """Apply the effects of a broker restart to the application alone.

        The test's connections stay open, and its messages and declarations survive.
        """
        losses = RestartLosses()
        connections = (each for each in self._connections() if not self.is_excluded(each))
        self.broker.faults._drop_connections(connections, KILLED)
        for vhost in self.vhosts():
            for queue in list(vhost.queues.values()):
                if self._is_lost(vhost, "queue", queue.name, queue.declaration.durable):
                    if queue.owner is None:  # otherwise its connection is still open
                        losses.topology.append(f"queue {queue.name!r}")
                        vhost.remove_queue(queue)
                elif queue.declaration.durable and not self._options.excludes_queue(queue.name):
                    losses.messages.update(self._remove_transient(queue, published))
            for exchange in list(vhost.exchanges.values()):
                if self._is_lost(vhost, "exchange", exchange.name, exchange.durable):
                    losses.topology.append(f"exchange {exchange.name!r}")
                    vhost.remove_exchange(exchange)
        return losses

    def _is_lost(self, vhost: VHost, kind: str, name: str, durable: bool) -> bool:
        is_declared = (vhost.name, kind, name) in self.declared
        return is_declared and not durable and not self._options.excludes_queue(name)

    def _remove_transient(
        self, queue: BaseQueue, published: Container[Message]
    ) -> dict[Message, str]:
        removed: dict[Message, str] = {}
        if queue.kind != "classic" or not isinstance(queue, Queue):
            return removed  # the other types store every message
        recorder = self.broker.recorder
        for entry in ready_entries(queue):
            trail = recorder.find_entry_trail(entry)
            message = original_of(entry) if trail is None else trail.root.message
            if message in published and not entry.message.persistent and queue.remove_entry(entry):
                text = f"removed from queue {queue.name!r} by the restart"
                recorder.note(original_of(entry), queue.vhost.name, "removed", text, queue.name)
                removed[message] = queue.name
        return removed
