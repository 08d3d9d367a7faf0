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
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, cast

from minibroker.errors import LogLocked
from minibroker.wire.amqp.spec import (
    ConfirmSelect,
    ExchangeBind,
    ExchangeDeclare,
    QueueBind,
    QueueDeclare,
)

from ..exceptions import BufferFull, OperationalError, PublisherBlocked
from ..lifecycle.topology import Topology
from ..local.model_channel import MemoryChannel
from ..transport import get_transport
from ..transport.base import Address, Listener, TransportChannel
from ..transport.base import Connection as TransportConnection

MESSAGES = "unconfirmed"
DECLARATIONS = "declared"
VERSION = 2
PERSISTENT = 2
DISK_FULL_TIMEOUT = 1.0
"""Seconds to wait for free space when the disk is full."""
type Record = dict[str, Any]
"""A stored declaration: its `kind` and its fields, as values that fit in a field table."""


class StoredMessage(NamedTuple):
    """A message as it was published."""

    exchange: str
    routing_key: str
    body: bytes
    properties: dict[str, Any]
    """The properties by their AMQP names. They always include `message_id`."""
    mandatory: bool
    published_at: float = 0.0
    """The wall-clock time of the publish if the message expires and it is known, otherwise 0."""
    published_monotonic: float | None = None
    """The monotonic time of the publish, if the message expires and this process published it."""

    @property
    def is_event(self) -> bool:
        """Whether the message is for any subscribers of an exchange, and not for a known queue."""
        return bool(self.exchange) and not self.mandatory


class Spool:
    """An open outbox directory, shared by all connections in a process that use it. Thread-safe."""

    def __init__(self, directory: str, fsync: str) -> None:
        self.directory = directory
        self.process = os.getpid()
        self.lock = threading.RLock()
        self.unowned: dict[int, StoredMessage] = {}
        """The messages that no connection owns, by delivery tag."""
        self.unowned_lock = threading.RLock()
        """Unlike `lock`, it is never held during disk I/O, so an event loop may acquire it."""
        self._declared: dict[str, tuple[int, Record]] = {}
        """The delivery tag and record of each declaration, keyed by the record's `repr`."""
        self._connection = _connect(directory, fsync)
        try:
            self._holding = self._connection.channel(Listener())
            self._publishing = self._new_channel()
            self._read()
        except BaseException:
            self._connection.close()
            raise
        self._delete_unused_declarations()

    def _new_channel(self) -> TransportChannel:
        """Open a separate channel for writing, so that an error cannot requeue held messages."""
        channel = self._connection.channel(Listener())
        channel.call(ConfirmSelect())
        return channel

    def _read(self) -> None:
        """Load the stored declarations and messages."""
        self._holding.call(QueueDeclare(DECLARATIONS, durable=True))
        self._holding.call(QueueDeclare(MESSAGES, durable=True))
        for tag, headers, _ in self._fetch(DECLARATIONS):
            record = headers["declaration"]
            self._declared[repr(record)] = tag, record
        for tag, headers, body in self._fetch(MESSAGES):
            self.unowned[tag] = StoredMessage(
                headers["exchange"],
                headers["routing_key"],
                body,
                headers["properties"],
                headers["mandatory"],
                headers.get("since", 0.0),
            )

    def _fetch(self, queue: str) -> Iterator[tuple[int, Mapping[str, Any], bytes]]:
        """Fetch all ready messages of a queue, and yield each one's tag, headers and body."""
        while (fetched := self._holding.get(queue)) is not None:
            message = fetched.delivery.message
            headers: Mapping[str, Any] = message.properties.headers or {}
            if headers.get("version", 1) > VERSION:
                raise OperationalError(
                    f"the outbox {self.directory} was written by a newer version of "
                    "MiniBroker: upgrade to open it"
                )
            yield fetched.delivery.tag, headers, message.body

    def add(self, messages: Sequence[StoredMessage]) -> list[int]:
        """Write all messages or none, with one sync, and return their keys."""
        entries = [(each.body, _headers(each)) for each in messages]
        with self.lock:
            return self._write(MESSAGES, entries)

    def take_unowned(self) -> dict[int, StoredMessage]:
        """Remove and return the messages that no connection owns."""
        with self.unowned_lock:
            unowned, self.unowned = self.unowned, {}
        return unowned

    def save_topology(self, topology: Topology, own: set[str], changes: int) -> None:
        """Write a connection's new declarations, and delete the ones that it has undone.

        Args:
            topology: The connection's current declarations.
            own: The keys of the declarations that the connection has saved. Updated in place.
            changes: The value of `Topology.changes` when the connection last saved them.
        """
        added = topology.added_since(changes)
        wanted = {repr(record): record for record in _records(added or topology, topology)}
        with self.lock:
            for text, record in wanted.items():
                if text not in self._declared:
                    [tag] = self._write(DECLARATIONS, [(b"", {"declaration": record})])
                    self._declared[text] = tag, record
                own.add(text)
            for text in () if added else own - wanted.keys():
                own.discard(text)
                if text in self._declared:
                    self.delete([self._declared.pop(text)[0]])

    def topology(self) -> Topology:
        """Return all saved declarations, without waiting for a write in progress."""
        return _topology_of(record for _, record in self._declared.copy().values())

    def _write(self, queue: str, entries: list[tuple[bytes, dict[str, Any]]]) -> list[int]:
        """Publish bodies and headers to one of the two queues, and return their delivery tags."""
        try:
            self._publish(queue, entries)
        except Exception:
            # Even a nacked message is queued. `delete` would wait for the disk that has failed.
            for tag, _, _ in self._fetch(queue):
                MemoryChannel.ack(cast("MemoryChannel", self._holding), tag)
            raise
        tags = [each[0] for each in self._fetch(queue)]
        if len(tags) > len(entries):  # an earlier publisher was interrupted, as by Ctrl-C
            self.delete(tags[: -len(entries)])
        return tags[-len(entries) :]

    def _publish(self, queue: str, entries: list[tuple[bytes, dict[str, Any]]]) -> None:
        if self._publishing.closed:
            self._publishing = self._new_channel()
        channel, numbers = self._publishing, []
        try:
            for body, headers in entries:
                headers["version"] = VERSION
                record = channel.properties({"delivery_mode": PERSISTENT, "headers": headers})
                numbers.append(channel.publish("", queue, body, record, False, DISK_FULL_TIMEOUT))
        except PublisherBlocked as error:
            raise BufferFull(f"the outbox {self.directory} cannot be written: {error}") from error
        if False in [channel.confirmed(each) for each in numbers]:  # the first wait syncs them all
            text = f"the outbox {self.directory} cannot be written: its disk is full or has failed"
            raise BufferFull(text)

    def delete(self, tags: Sequence[int]) -> None:
        """Delete messages or declarations, with one write."""
        for tag in tags[:-1]:  # the base class leaves the write to the last ack
            MemoryChannel.ack(cast("MemoryChannel", self._holding), tag)
        if tags:
            self._holding.ack(tags[-1])

    def _delete_unused_declarations(self) -> None:
        """Delete the declarations, unless a stored message needs them."""
        if self._declared and not self.unowned:
            self.delete([tag for tag, _ in self._declared.values()])
            self._declared.clear()

    def close(self) -> None:
        """Close the directory, leaving the unconfirmed messages in it."""
        if not self._holding.closed:
            self._delete_unused_declarations()
        self._connection.close()


def _headers(message: StoredMessage) -> dict[str, Any]:
    headers = {
        "exchange": message.exchange,
        "routing_key": message.routing_key,
        "mandatory": bool(message.mandatory),
        "properties": message.properties,
    }
    if message.published_at:
        headers["since"] = message.published_at
    return headers


def _records(topology: Topology, whole: Topology) -> Iterator[Record]:
    """Yield the records for `topology`, which is a part of `whole`, in declaration order.

    Exclusive and server-named queues are omitted, because they end with the connection.
    """
    for name, exchange in topology.exchanges.items():
        fields = _fields(exchange, "type", "durable", "auto_delete", "internal")
        yield {"kind": "exchange", "name": name, "arguments": fields}
    for name, queue in topology.queues.items():
        if _is_restorable(queue):
            fields = _fields(queue, "durable", "exclusive", "auto_delete")
            yield {"kind": "queue", "name": name, "arguments": {"name": queue.queue, **fields}}
    for binding in topology.bindings:
        of_queue = isinstance(binding, QueueBind)
        if not of_queue or _is_restorable(whole.queues.get(binding[0])):
            ends = {"of_queue": of_queue, "destination": binding[0], "source": binding[1]}
            yield {"kind": "binding", **ends, **_fields(binding, "routing_key")}


def _is_restorable(queue: QueueDeclare | None) -> bool:
    return queue is None or bool(queue.queue and not queue.exclusive)


def _fields(
    method: ExchangeDeclare | QueueDeclare | QueueBind | ExchangeBind, *names: str
) -> dict[str, Any]:
    fields = {name: getattr(method, name) for name in names}
    return {**fields, "arguments": dict(method.arguments) or None}


def _topology_of(records: Iterable[Record]) -> Topology:
    """Build a topology from stored records, ignoring records of an unknown kind."""
    topology = Topology()
    for record in records:
        kind = record["kind"]
        if kind == "binding":
            ends = record["destination"], record["source"], record["routing_key"]
            method_type = QueueBind if record["of_queue"] else ExchangeBind
            topology.record(method_type(*ends, arguments=record["arguments"] or {}))
            continue
        fields = {**record["arguments"], "arguments": record["arguments"]["arguments"] or {}}
        if kind == "exchange":
            topology.exchanges[record["name"]] = ExchangeDeclare(record["name"], **fields)
        elif kind == "queue":
            topology.queues[record["name"]] = QueueDeclare(fields.pop("name"), **fields)
    return topology


def _connect(directory: str, fsync: str) -> TransportConnection:
    address = Address("file", directory, options={"fsync": fsync, "is_outbox": True})
    try:
        return get_transport("file").connect(address)
    except OperationalError as error:
        cause = error.__cause__
        if not isinstance(cause, LogLocked) or cause.process is None:
            hint = "; give the buffer a writable directory" if isinstance(cause, OSError) else ""
            raise OperationalError(f"cannot open the outbox {directory}: {error}{hint}") from error
        raise OperationalError(
            f"the outbox {directory} is open in process {cause.process}: use a separate directory "
            "for each process"
        ) from error
