"""What a link has declared at its source, stored there so that its next start can undo it.

AMQP cannot list a queue's bindings, so a link could not otherwise remove one that its settings no
longer have. MiniBroker stores the notes with the queue. Other sources get a small queue for them.
"""

from __future__ import annotations

import json
from dataclasses import dataclass

from minibroker.wire.amqp.spec import (
    BridgeNotes,
    ConfirmSelect,
    ExchangeDeclare,
    QueueBind,
    QueueDeclare,
)
from minibroker.wire.properties import PERSISTENT

from ..exceptions import AccessRefused, MessageNacked, NotFound
from ..transport.base import ClientChannel, ClientConnection, Listener
from ..transport.declaration_scope import without_waiting

SUFFIX = ".minibroker-bindings"
WRITE_TIMEOUT = 10.0
type Bindings = frozenset[tuple[str, str]]
"""The exchange and key of each binding."""


@dataclass(frozen=True, slots=True)
class Notes:
    """The declarations of the link that has last described a queue."""

    link: str = ""
    bindings: Bindings = frozenset()
    arguments: str = ""
    """The `repr` of the queue's arguments, if the link has declared it with some."""

    def encode(self) -> bytes:
        """Encode the notes as JSON."""
        return json.dumps([self.link, sorted(self.bindings), self.arguments]).encode()

    @classmethod
    def decode(cls, data: bytes) -> Notes:
        """Decode the result of `encode`. Raises `ValueError` for other data."""
        match json.loads(bytes(data)):
            case [str(link), list(bindings), str(arguments), *_]:
                return cls(link, frozenset(map(tuple, bindings)), arguments)
        raise ValueError(f"not the notes of a bridge: {bytes(data)[:60]!r}")


class BrokerNotes:
    """The notes that MiniBroker stores with a queue. Reading them fails for a stream."""

    def __init__(self, channel: ClientChannel, queue: str) -> None:
        self._channel, self._queue = channel, queue

    def read(self) -> Notes:
        """Return the notes, which are empty if there are none."""
        data = self._channel.call(BridgeNotes(self._queue)).notes
        return Notes.decode(data) if data else Notes()

    def write(self, notes: Notes) -> None:
        """Replace the notes."""
        self._channel.call(BridgeNotes(self._queue, notes.encode()))


class QueuedNotes:
    """Notes in a message, which stays unacked until it is replaced or the channel closes.

    The queue has its own exchange, because the permission to write to the default exchange would
    open all queues to the link's user.
    """

    def __init__(self, connection: ClientConnection, channel: ClientChannel, queue: str) -> None:
        self._connection, self._channel, self._name = connection, channel, queue + SUFFIX
        self._last_tag = 0

    def read(self) -> Notes:
        """Return the notes. Links that start together can leave several, which are merged."""
        notes, probe = Notes(), self._connection.channel(Listener())
        try:
            probe.call(QueueDeclare(self._name, passive=True))
        except NotFound, AccessRefused:
            return notes
        probe.close()
        while (fetched := self._channel.get(self._name)) is not None:
            self._last_tag = fetched.delivery.tag
            found = Notes.decode(fetched.delivery.message.body)
            notes = Notes(found.link, notes.bindings | found.bindings)
        return notes

    def write(self, notes: Notes) -> None:
        """Replace the notes. Call `read` first."""
        channel, name = self._channel, self._name
        try:
            channel.call(QueueDeclare(name, durable=True, arguments={"x-queue-type": "classic"}))
            channel.call(ExchangeDeclare(name, "direct", durable=True))
            with without_waiting():  # only this channel publishes to the exchange
                channel.call(QueueBind(name, name, name))
        except AccessRefused as error:
            raise AccessRefused(
                f"a link with bindings records them in a queue and an exchange named {name!r}; "
                f"grant the configure, write and read permissions on that name ({error})"
            ) from error
        channel.call(ConfirmSelect())
        properties = channel.properties({"delivery_mode": PERSISTENT})
        number = channel.publish(name, name, notes.encode(), properties, timeout=WRITE_TIMEOUT)
        if not channel.confirmed(number, WRITE_TIMEOUT):
            raise MessageNacked(f"queue {name!r} rejected the record of the link's bindings")
        if self._last_tag:
            channel.ack(self._last_tag, multiple=True)
