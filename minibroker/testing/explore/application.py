"""The application's part of a broker: its connections, consumers and declarations."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from ...common.real_time import monotonic
from ...errors import ConnectionForced
from ...jobs.headers import ORIGINAL_QUEUE
from ...jobs.names import REPLY_QUEUE_PREFIX
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.message import Message
from ...model.queues import BaseQueue, Consumer, Entry, Queue
from ...model.queues.listing import ready_entries
from ...model.vhost import VHost
from ..faults.case import Case
from ..faults.faulty_socket import socket_of
from ..faults.kill import KILLED
from ..kit_broker import TestBroker
from ..libraries import Source
from ..patches.origins import UNKNOWN, Origin, Party
from ..processes.supervised import ApplicationProcess
from ..watching.messages import original_of
from .failures import Event, is_control_traffic
from .options import Options
from .places import Kind, Places

SHUTDOWN = "broker forced connection closure with reason 'shutdown'"


class Lost(NamedTuple):
    """A queue or an exchange that did not survive a restart."""

    kind: Kind
    name: str
    place: str
    had_messages: bool = False


@dataclass(slots=True)
class RestartLosses:
    """The state that did not survive a restart."""

    topology: list[Lost] = field(default_factory=list)
    messages: dict[Message, str] = field(default_factory=dict)
    """The transient messages, each with the place of its queue."""


class Application:
    """The clients of one broker that are not the test's own. Call with the broker's lock held.

    Create it in the test's thread.
    """

    def __init__(self, broker: TestBroker, options: Options, places: Places) -> None:
        self.broker, self.options, self.places = broker, options, places
        self.vhost: str | None = None
        """The only virtual host to explore, on a broker that other tests share."""
        self.older = set(broker._model.connections())
        """The connections from before this run."""
        self.used: set[Connection] = set()
        """Its connections that have published, received or acked a message in this run."""
        self._older_consumers = set(self.all_consumers())
        self.declared: set[tuple[str, str, str]] = set()
        """The virtual host, kind and name of each queue and exchange that it has declared."""
        self.reply_addresses: set[str] = set()
        """The `reply_to` properties. Some libraries put the name of an exchange there."""
        self.reply_places: set[str] = set()
        self.test_thread = threading.current_thread()
        self.has_test_loop: Callable[[], bool] = bool
        """Returns whether the test's thread has an event loop that can run after the test."""
        self.is_test_code: Callable[[Source], bool] = lambda _: False

    def vhosts(self) -> list[VHost]:
        """Return the virtual hosts that are explored."""
        return [each for each in self.broker.vhosts.values() if self.vhost in {None, each.name}]

    # -- connections

    def origin_of(self, connection: Connection) -> Origin:
        """Return the party that has opened a connection."""
        return self.broker.faults.clients.origins.get(connection, UNKNOWN)

    def owns(self, connection: Connection) -> bool:
        """Return whether a connection is the application's. Those of other processes are."""
        if self.vhost not in {None, connection.vhost.name} or not connection._listed:
            return False
        is_test = self.origin_of(connection).is_test
        return self.options.lists("include_connections", connection) or not is_test

    def outlives_test(self, connection: Connection) -> bool:
        """Return whether a connection is spared because later tests may depend on it."""
        is_allowed = self.options.shared_connections
        if connection not in self.older or is_allowed:
            return False
        return (
            is_allowed is not None or connection not in self.used or self._may_be_tests(connection)
        )

    def _may_be_tests(self, connection: Connection) -> bool:
        """Return whether test code may have opened a connection before exploration began."""
        origin = self.origin_of(connection)
        is_known = origin.is_test is not None or origin.supervised is not None
        if is_known or self.options.lists("include_connections", connection):
            return False
        if (client := self.broker.faults._client_sockets.get(connection)) is None:
            return socket_of(connection) is None  # otherwise it is from another process
        return client.opener is None or self.is_test_code(client.opener)

    def is_explored(self, connection: Connection) -> bool:
        """Return whether faults may affect a connection."""
        if self.outlives_test(connection) or not self.owns(connection):
            return False
        return not self.options.lists("exclude_connections", connection)

    def connections(self) -> list[Connection]:
        """Return the open connections that faults may affect."""
        return [it for each in self.vhosts() for it in each.connections if self.is_explored(it)]

    def channels(self) -> Iterator[Channel]:
        """Yield the channels of `connections`."""
        return (channel for each in self.connections() for channel in each.channels)

    def threads_of(self, connection: Connection) -> set[threading.Thread]:
        """Return the threads that have used a connection's socket, if they are known."""
        client = self.broker.faults._client_sockets.get(connection)
        return set() if client is None else client.threads.copy()

    def can_run(self, connection: Connection) -> bool:
        """Return whether a connection's client may still work after the test function has ended."""
        threads = self.threads_of(connection)
        if self.test_thread in threads and self.has_test_loop():
            return True
        return not threads or any(each.is_alive() for each in threads - {self.test_thread})

    def processes(self) -> list[ApplicationProcess]:
        """Return the commands that the test kit has started on this broker."""
        return self.broker.faults.clients.supervisor.processes.copy()

    def describe_event(self, case: Case, place: str, number: int) -> Event:
        """Describe an event. `number` is 0 in a fixture."""
        channel, entry, message = case.channel, case.entry, case.message
        options = self.options
        assert channel is not None
        assert message is not None
        is_excluded = options.lists("exclude_connections", case.connection) or all(
            map(options.excludes_queue, case.queues or (case.exchange,))
        )
        is_reply = place in self.reply_places
        return Event(
            case.kind,
            place,
            number,
            site=self.origin_of(case.connection).site,
            party=self.origin_of(case.connection).party,
            is_excluded=is_excluded,
            is_control=all(map(is_control_traffic, case.queues or (case.exchange,))),
            in_fixture=not number,
            outlives_test=self.outlives_test(case.connection),
            is_rpc=is_reply or bool(message.properties.reply_to and "task" not in message.headers),
            is_follow_up=ORIGINAL_QUEUE in message.headers or place.startswith(REPLY_QUEUE_PREFIX),
            has_confirms=channel._confirm_mode,
            raises_without_confirms=case.raises_without_confirms,
            in_transaction=channel._transaction is not None,
            auto_ack=entry is not None and channel._unacked.get(entry.tag) is not entry,
            can_crash=self.origin_of(case.connection).supervised is not None,
        )

    # -- consumers

    def is_service(self, consumer: Consumer) -> bool:
        """Return whether a consumer is explored and is not the reply consumer of an RPC client.

        Such a client may create a new reply queue only for its next call.
        """
        is_exempt = self.is_for_replies(consumer.queue) or self.options.excludes_queue(
            consumer.queue.name
        )
        return not is_exempt and self.is_explored(consumer.channel.connection)

    def is_for_replies(self, queue: BaseQueue) -> bool:
        """Return whether a queue receives the replies of an RPC client."""
        return queue.name in self.reply_addresses or self.places.find(queue) in self.reply_places

    def all_consumers(self) -> list[Consumer]:
        """Return the consumers of all clients, including the test."""
        channels = (it for each in self.broker._model.connections() for it in each.channels)
        return [each for channel in channels for each in channel.consumers.values()]

    def new_consumers(self) -> list[Consumer]:
        """Return the items of `all_consumers` that have subscribed during this run."""
        return [each for each in self.all_consumers() if each not in self._older_consumers]

    def consumers(self) -> list[Consumer]:
        """Return the consumers on `connections`."""
        return [each for channel in self.channels() for each in channel.consumers.values()]

    def consumer_counts(self) -> Counter[str]:
        """Return the number of its consumers that can still work, by place."""
        services = filter(self.is_service, self.consumers())
        working = (each for each in services if self.can_run(each.channel.connection))
        return Counter(self.places.find(each.queue) for each in working)

    def consumes(self, queue: BaseQueue) -> bool:
        """Return whether the application consumes from a queue."""
        return any(self.owns(each.channel.connection) for each in queue.consumers.all)

    def consumer_of(self, connection: Connection) -> object:
        """Return the thread's run or the process that opened a connection, or the connection."""
        return self.origin_of(connection).supervised or connection

    def deliveries_of(self, consumer: object) -> Iterator[Entry]:
        """Yield the unacked deliveries of a result of `consumer_of`."""
        own = (each for each in self.channels() if self.consumer_of(each.connection) is consumer)
        return (entry for each in own for entry in each._unacked.values())

    def backlog(self) -> Counter[str]:
        """Return the number of ready and unacked messages, by place."""
        counts: Counter[str] = Counter()
        for queue in (queue for vhost in self.vhosts() for queue in vhost.queues.values()):
            if queue.kind != "stream" and (count := queue.message_count + queue.unacked):
                counts[self.places.find(queue)] += count
        return counts

    def messages_in(self, places: Container[str]) -> Iterator[Message]:
        """Yield the ready and unacked messages of some queues, as they were published."""
        for vhost in self.vhosts():
            queues = (each for each in vhost.queues.values() if each.kind != "stream")
            entries = chain(*map(ready_entries, queues), vhost.unacked_entries())
            yield from (original_of(it) for it in entries if self.places.find(it.queue) in places)

    def parked(self) -> Counter[str]:
        """Return the number of deliveries that consumers hold on purpose, by place."""
        held = (entry for vhost in self.vhosts() for entry in vhost.unacked_entries())
        parked = filter(self.broker._activity.is_parked, held)
        return Counter(self.places.find(each.queue) for each in parked)

    # -- outages and restarts

    def cut_off(self, party: Party, delay: float) -> list[Connection]:
        """Drop and return the connections of one party, and refuse its new ones for a while.

        The downtime counts from its first attempt to connect, but at the earliest from `delay`
        seconds from now.
        """
        faults = self.broker.faults
        faults._downtime.begin_for(party, self.options.restart_downtime, monotonic() + delay)
        dropped = [each for each in self.connections() if self.origin_of(each).party == party]
        faults._tools.drop_connections(dropped, "the broker is unreachable")
        return dropped

    def restart(self, published: Container[Message], is_clean: bool) -> RestartLosses:
        """Apply the effects of a broker restart to the application alone.

        The test's connections stay open, and its messages and declarations survive.
        """
        self._disconnect(is_clean)
        losses = RestartLosses()
        for vhost in self.vhosts():
            for queue in list(vhost.queues.values()):
                place = self.places.find(queue)
                if self._is_lost(vhost, "queue", queue.name, queue.declaration.durable):
                    if queue.owner is None:  # otherwise its connection is still open
                        had_messages = bool(queue.message_count)
                        losses.topology.append(Lost("queue", queue.name, place, had_messages))
                        vhost.remove_queue(queue)
                elif queue.declaration.durable and not self.options.excludes_queue(queue.name):
                    losses.messages.update(
                        dict.fromkeys(self._remove_transient(queue, published), place)
                    )
            for name, exchange in list(vhost.exchanges.items()):
                if self._is_lost(vhost, "exchange", name, exchange.durable):
                    losses.topology.append(Lost("exchange", name, self.places.of("exchange", name)))
                    if name in vhost.exchanges:  # unless it was auto-deleted with another
                        vhost.remove_exchange(exchange)
        return losses

    def _disconnect(self, is_clean: bool) -> None:
        faults, model, closing = self.broker.faults, self.broker._model, self.connections()
        consuming = {each.channel.connection for each in self.consumers() if self.is_service(each)}
        faults._downtime.begin(
            self.options.restart_downtime,
            closed=set(map(self.origin_of, closing)),
            consumers=set(map(self.origin_of, consuming)),
            spared={self.origin_of(each) for each in model.connections() if each not in closing},
        )
        if is_clean:
            model.close_connections(closing, ConnectionForced(SHUTDOWN))
        else:
            faults._tools.drop_connections(closing, KILLED)

    def _is_lost(self, vhost: VHost, kind: str, name: str, durable: bool) -> bool:
        is_declared = (vhost.name, kind, name) in self.declared
        return is_declared and not durable and not self.options.excludes_queue(name)

    def _remove_transient(self, queue: BaseQueue, published: Container[Message]) -> list[Message]:
        removed: list[Message] = []
        if queue.kind != "classic" or not isinstance(queue, Queue):
            return removed  # the other types store every message
        recorder = self.broker.recorder
        for entry in ready_entries(queue):
            trail = recorder.find_entry_trail(entry)
            message = original_of(entry) if trail is None else trail.root.message
            if message in published and not entry.message.persistent and queue.remove_entry(entry):
                text = f"removed from queue {queue.name!r} by the restart"
                recorder.note(original_of(entry), queue.vhost.name, "removed", text, queue.name)
                removed.append(message)
        return removed
