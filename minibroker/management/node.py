"""How one broker is shown: its name, values in JSON, and the fields of each kind of object."""

from __future__ import annotations

import platform
import socket
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeVar
from uuid import NAMESPACE_DNS, uuid5

from ..model.queues import Queue, Stream
from ..model.queues.paged import Page, PagedFifo
from ..model.queues.ready import Levels
from ..wire.as_json import bytes_to_json, for_people
from .lists import LEFT_OUT
from .stats.rates import Rates

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable, Iterator

    from ..broker.broker import Broker
    from ..model.counts import Counts
    from ..model.exchanges import Exchange
    from ..model.message import Message
    from ..model.queues import BaseQueue
    from ..model.queues.ready import Fifo
    from ..model.vhost import VHost
    from .lists import Fields
    from .stats.rates import History


def as_json(value: object) -> object:
    """A value of a table: times in seconds since 1970, bytes as text or else in base64."""
    return for_people(value, _text_or_base64, lambda time: int(time.timestamp()))


def _text_or_base64(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return bytes_to_json(value)


def moment(milliseconds: int) -> str:
    """A time since 1970 as text: `2026-12-19T02:02:15.054+00:00`."""
    time = datetime.fromtimestamp(milliseconds // 1000, UTC)
    return time.replace(microsecond=milliseconds % 1000 * 1000).isoformat(timespec="milliseconds")


SOME = 250
"""Messages that are looked at; where there are more, the others count as these do."""


@dataclass(slots=True)
class BodyBytes:
    """What the messages of a queue weigh, in bytes of their bodies."""

    ready: int
    unacked: int
    persistent: int
    """Bytes of those that were published to outlive the broker, and how many they are."""
    count_persistent: int
    paged_out: int
    """How many ready messages are on the disk alone."""

    @property
    def total(self) -> int:
        """All of it."""
        return self.ready + self.unacked


def weigh(queue: BaseQueue) -> BodyBytes:
    """What a queue holds; exact up to `SOME` messages, and for streams."""
    if isinstance(queue, Stream):
        count = queue.message_count
        return BodyBytes(queue.size, 0, queue.size, count, 0)
    ready, kept_ready = _estimate(_ready(queue), queue.message_count)
    unacked, kept_unacked = _estimate(_unacked(queue), queue.unacked)
    count = kept_ready + kept_unacked
    messages = queue.message_count + queue.unacked
    total = ready + unacked
    persistent = total * count // messages if messages else 0
    return BodyBytes(ready, unacked, persistent, count, sum(map(_paged, _fifos(queue))))


def _estimate(messages: Iterable[Message], count: int) -> tuple[int, int]:
    """Bytes of so many messages, of which these are some, and how many are persistent."""
    some = [(len(each.body), each.properties.persistent) for each in islice(messages, SOME)]
    if not some:
        return 0, 0
    size, persistent = (sum(column) for column in zip(*some, strict=True))
    return size * count // len(some), persistent * count // len(some)


def _ready(queue: BaseQueue) -> Iterator[Message]:
    """Ready messages that are held in memory, in order."""
    if isinstance(queue, Queue):
        for _, _, piece in queue.ready.pieces():
            if not isinstance(piece, Page):
                yield queue.original(piece)


def _unacked(queue: BaseQueue) -> Iterator[Message]:
    for channel in dict.fromkeys(consumer.channel for consumer in queue.consumers.all):
        for entry in channel.unacked.values():
            if entry.queue is queue:
                yield queue.original(entry)


def _fifos(queue: BaseQueue) -> Iterable[Fifo]:
    ready = queue.ready if isinstance(queue, Queue) else None
    if isinstance(ready, Levels):
        return ready.levels.values()
    return () if ready is None else (ready,)


def _paged(fifo: Fifo) -> int:
    return fifo.paged if isinstance(fifo, PagedFifo) else 0


T = TypeVar("T")


class Shown:
    """What all objects of one broker have in common, whoever asks."""

    def __init__(self, broker: Broker, history: History) -> None:
        self.broker = broker
        self.history = history
        self.profile = broker.profile
        self.node = f"rabbit@{socket.gethostname().partition('.')[0]}"
        """Health checks build this name from that of the machine."""
        self.python = f"{platform.python_implementation()} {platform.python_version()}"
        """It stands where RabbitMQ says which Erlang it has."""
        self.rates = Rates(lambda: time.time_ns() // 1_000_000)
        self._weighed: tuple[BaseQueue | None, int, BodyBytes] = None, 0, BodyBytes(0, 0, 0, 0, 0)
        self._tables: dict[object, Fields[Any]] = {}

    @property
    def cluster_name(self) -> str:
        """The name that an administrator gave, or that of the node."""
        found = self.broker.parameters("", vhost=None).get(("", "cluster_name"))
        return found if isinstance(found, str) else self.node

    @property
    def cluster_id(self) -> str:
        """A name that nobody chooses: another one for each directory, and for each broker without
        any. An administrator may have brought that of a RabbitMQ.
        """
        broker = self.broker
        found = broker.parameters("", vhost=None).get(("", "internal_cluster_id"))
        place = f"{self.node} {broker.directory or broker.since}"
        own = f"rabbitmq-cluster-id-{uuid5(NAMESPACE_DNS, place)}"
        return found if isinstance(found, str) else own

    def uptime(self) -> int:
        """Milliseconds since the broker was made."""
        return self.broker.clock.now() - self.broker.since

    def contexts(self) -> list[dict[str, object]]:
        """Where this API is, besides other programs that it is mounted in."""
        return [
            {
                "node": self.node,
                "description": "RabbitMQ Management",
                "path": "/",
                "ip": each.address,
                "port": str(each.port),
                "ssl_opts": [],
            }
            for each in self.broker.listeners
            if each.protocol == "http"
        ]

    def fields(self, make: Callable[[Shown], Fields[Any]]) -> Fields[Any]:
        """The table that a function makes, which is called once."""
        found = self._tables.get(make)
        if found is None:
            found = self._tables[make] = make(self)
        return found

    # -- numbers

    def counted(
        self, kind: str, place: Callable[[T], Hashable], name: str, get: Callable[[T], int]
    ) -> Fields[T]:
        """The fields for a number of an object, and for how fast it changes."""

        def details(found: T) -> object:
            return self.rates.details((kind, place(found), name), get(found))

        return {name: get, f"{name}_details": details}

    def messages(self, thing: Hashable, vhosts: Iterable[VHost]) -> dict[str, object]:
        """How many messages there are in virtual hosts, and how fast that changes."""
        queues = [queue for vhost in vhosts for queue in vhost.queues.values()]
        ready = sum([queue.message_count for queue in queues])
        unacked = sum([queue.unacked for queue in queues])
        numbers = {
            "messages": ready + unacked,
            "messages_ready": ready,
            "messages_unacknowledged": unacked,
        }
        return self.rates.of(thing, numbers)

    def stats(self, thing: Hashable, counts: Counts) -> dict[str, object]:
        """What happened to messages; nothing where nothing ever did."""
        return self.rates.of((thing, "stats"), counts) if any(counts.values()) else {}

    def idle_since(self, thing: Hashable, events: int) -> str:
        """Since when nothing has happened to something, as far as anybody looked."""
        return moment(self.rates.unchanged_since((thing, "idle"), events))

    def weight(self, queue: BaseQueue) -> BodyBytes:
        """What a queue holds. Several fields in turn ask for that of one queue."""
        if queue.kind == "stream":
            return weigh(queue)  # which looks at no message
        # Grows with whatever happens; a delivery without ack shows in the number of messages alone.
        events = queue.seq + queue.handed + queue.acked + queue.came_back + queue.discarded
        events = 2 * events - queue.message_count
        last, then, weight = self._weighed
        if last is not queue or then != events:
            weight = weigh(queue)
            self._weighed = queue, events, weight
        return weight

    def exchange_policy(self, vhost: VHost, exchange: Exchange) -> object:
        """The name of the policy that applies to an exchange."""
        policy = vhost.policies.match_exchange(exchange.name)
        return LEFT_OUT if policy is None else policy.name
