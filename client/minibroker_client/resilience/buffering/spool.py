"""Outbox storage: an in-process broker with two durable queues that survive a restart.

Stored messages are held unacked until the remote broker has confirmed them. The next process that
opens the directory finds any remaining messages in order.

The queue `unconfirmed` holds the messages. Each has its original body and the headers `exchange`,
`routing_key`, `mandatory`, `properties` and, if it expires, `since`. The queue `declared` holds the
declarations needed to route them, each stored once as a `Record` in the headers. The `version`
header is the format version. Messages without it are from version 1, which stored no declarations.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple, TypeAlias

from minibroker.wire.amqp.spec import (
    ConfirmSelect,
    ExchangeBind,
    ExchangeDeclare,
    QueueBind,
    QueueDeclare,
)

from ...exceptions import BufferFull, OperationalError, PublisherBlocked
from ...lifecycle.topology import Topology
from ...transport import get_transport
from ...transport.base import Address, Listener, TransportChannel

MESSAGES = "unconfirmed"
DECLARATIONS = "declared"
VERSION = 2
PERSISTENT = 2
PATIENCE = 1.0
"""Seconds that one waits for a disk that is full."""
Record: TypeAlias = dict[str, Any]
"""A declaration: `kind`, and its fields in values that a field table can carry."""


class KeptMessage(NamedTuple):
    """A message as it was published."""

    exchange: str
    routing_key: str
    body: bytes
    values: dict[str, Any]
    """Its properties by AMQP's names; `message_id` is always there."""
    mandatory: bool
    since: float = 0.0
    """When it was published, as `time.time` has it, if it expires; 0 when that is not known."""
    running: float | None = None
    """The same as `time.monotonic` has it, in the process that has published it."""


class Spool:
    """A directory that is open. All connections of a process that name it share it. Thread-safe."""

    def __init__(self, directory: str, fsync: str) -> None:
        self.directory = directory
        self.process = os.getpid()
        self.lock = threading.RLock()
        self.free: dict[int, KeptMessage] = {}
        """Messages that belong to no connection, by their delivery tags."""
        self._declared: dict[str, tuple[int, Record]] = {}
        """Delivery tags and records of declarations, by their text."""
        self._connection = _connect(directory, fsync)
        try:
            self._holding: TransportChannel = self._connection.channel(Listener())
            self._publishing = self._new_channel()
            self._read()
        except BaseException:
            self._connection.close()
            raise
        self._forget_declarations()

    def _new_channel(self) -> TransportChannel:
        """One to publish on: what is refused there closes it, and nothing else."""
        channel: TransportChannel = self._connection.channel(Listener())
        channel.call(ConfirmSelect())
        return channel

    def _read(self) -> None:
        """Take what is in the directory."""
        self._holding.call(QueueDeclare(DECLARATIONS, durable=True))
        self._holding.call(QueueDeclare(MESSAGES, durable=True))
        for tag, headers, _ in self._fetch(DECLARATIONS):
            record = headers["declaration"]
            self._declared[repr(record)] = tag, record
        for tag, headers, body in self._fetch(MESSAGES):
            self.free[tag] = KeptMessage(
                headers["exchange"],
                headers["routing_key"],
                body,
                headers["properties"],
                headers["mandatory"],
                headers.get("since", 0.0),
            )

    def _fetch(self, queue: str) -> Iterator[tuple[int, Mapping[str, Any], bytes]]:
        """Delivery tag, headers and body of all that is ready in a queue."""
        while (fetched := self._holding.get(queue)) is not None:
            message = fetched.delivery.message
            headers: Mapping[str, Any] = message.properties.headers or {}
            if headers.get("version", 1) > VERSION:
                raise OperationalError(
                    f"the outbox {self.directory} was written by a newer version of "
                    "MiniBroker: upgrade to open it"
                )
            yield fetched.delivery.tag, headers, message.body

    def add(self, kept: KeptMessage) -> int:
        """Write a message for a connection, and return its key."""
        headers = {
            "exchange": kept.exchange,
            "routing_key": kept.routing_key,
            "mandatory": kept.mandatory,
            "properties": kept.values,
        }
        if kept.since:
            headers["since"] = kept.since
        with self.lock:
            return self._write(MESSAGES, kept.body, headers)

    def take_free(self) -> dict[int, KeptMessage]:
        """Hand out the messages that belong to no connection."""
        with self.lock:
            free, self.free = self.free, {}
        return free

    def save_topology(self, topology: Topology, own: set[str], changes: int) -> None:
        """Write a connection's new declarations, and delete those of `own` that it has undone.

        `own` has the texts of what it saved before, at so many `changes`, and is kept up to date.
        """
        added = topology.added_since(changes)
        wanted = {repr(record): record for record in _records(added or topology, topology)}
        with self.lock:
            for text, record in wanted.items():
                if text not in self._declared:
                    tag = self._write(DECLARATIONS, b"", {"declaration": record})
                    self._declared[text] = tag, record
                own.add(text)
            for text in () if added else own - wanted.keys():
                own.discard(text)
                if text in self._declared:
                    self.settle(self._declared.pop(text)[0])

    def topology(self) -> Topology:
        """All declarations that are saved."""
        with self.lock:
            return _topology_of(record for _, record in self._declared.values())

    def _write(self, queue: str, body: bytes, headers: dict[str, Any]) -> int:
        """Put something into a queue here; the delivery tag that it came back with."""
        if self._publishing.closed:
            self._publishing = self._new_channel()
        record = self._publishing.properties(
            {"delivery_mode": PERSISTENT, "headers": {**headers, "version": VERSION}}
        )
        try:
            number = self._publishing.publish("", queue, body, record, False, PATIENCE)
        except PublisherBlocked as error:
            raise BufferFull(f"the outbox {self.directory} cannot be written: {error}") from error
        written = self._publishing.confirmed(number)
        *interrupted, tag = (each[0] for each in self._fetch(queue))
        for each in interrupted:  # whoever wrote it got an exception, such as that of Ctrl-C
            self.settle(each)
        if not written:  # it is in the queue all the same
            self.settle(tag)
            raise BufferFull(f"the outbox {self.directory} cannot be written: its disk is full")
        return tag

    def settle(self, tag: int) -> None:
        """Delete a message or declaration."""
        self._holding.ack(tag)

    def _forget_declarations(self) -> None:
        """Unless a message needs them."""
        if not self.free:
            for tag, _ in self._declared.values():
                self.settle(tag)
            self._declared.clear()

    def close(self) -> None:
        """Close the directory; what is kept stays there."""
        if not self._holding.closed:
            self._forget_declarations()
        self._connection.close()


def _records(topology: Topology, whole: Topology) -> Iterator[Record]:
    """What stays of a part of the `whole`, in the order in which it has to be declared again.

    Left out is what ends with the connection: exclusive queues, and those that the broker named.
    """
    for name, exchange in topology.exchanges.items():
        fields = _fields(exchange, "type", "durable", "auto_delete", "internal")
        yield {"kind": "exchange", "name": name, "arguments": fields}
    for name, queue in topology.queues.items():
        if _stays(queue):
            fields = _fields(queue, "durable", "exclusive", "auto_delete")
            yield {"kind": "queue", "name": name, "arguments": {"name": queue.queue, **fields}}
    for binding in topology.bindings:
        of_queue = isinstance(binding, QueueBind)
        if not of_queue or _stays(whole.queues.get(binding[0])):
            ends = {"of_queue": of_queue, "destination": binding[0], "source": binding[1]}
            yield {"kind": "binding", **ends, **_fields(binding, "routing_key")}


def _stays(queue: QueueDeclare | None) -> bool:
    return queue is None or bool(queue.queue and not queue.exclusive)


def _fields(method: Any, *names: str) -> dict[str, Any]:
    fields = {name: getattr(method, name) for name in names}
    return {**fields, "arguments": dict(method.arguments) or None}


def _topology_of(kept: Iterable[Record]) -> Topology:
    """What was declared, of its records. One of a kind that is not known is left out."""
    topology = Topology()
    for record in kept:
        kind = record["kind"]
        if kind == "binding":
            ends = record["destination"], record["source"], record["routing_key"]
            made = QueueBind if record["of_queue"] else ExchangeBind
            topology.record(made(*ends, arguments=record["arguments"] or {}))
            continue
        fields = {**record["arguments"], "arguments": record["arguments"]["arguments"] or {}}
        if kind == "exchange":
            topology.exchanges[record["name"]] = ExchangeDeclare(record["name"], **fields)
        elif kind == "queue":
            topology.queues[record["name"]] = QueueDeclare(fields.pop("name"), **fields)
    return topology


def _connect(directory: str, fsync: str) -> Any:
    address = Address("file", directory, options={"fsync": fsync, "is_outbox": True})
    try:
        return get_transport("file").connect(address)
    except OperationalError as error:
        process = getattr(error.__cause__, "process", None)
        if process is None:
            raise
        raise OperationalError(
            f"the outbox {directory} is open in process {process}: use a separate directory "
            "for each process"
        ) from error
