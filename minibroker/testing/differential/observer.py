"""Inspects a broker from outside the programs: queue counts and the final state.

The observer has its own connection, shared by all programs of a run.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence

from ...errors import ResourceLocked
from ...wire.amqp import spec
from ...wire.amqp.reading import Command
from ...wire.as_json import Json
from ...wire.fields import Table
from .client import Client, wait_for
from .method_json import as_event
from .program import Operation, Symbols
from .raw_connection import END, TIMEOUT, Address

type Counts = dict[str, tuple[int, int] | None]
"""The ready-message and consumer counts by queue name; `None` if the queue does not exist."""
_NO_ANSWER = Command(0, spec.ConnectionClose(0, "no answer"))
MAX_DRAINED = 500
"""The maximum number of messages read from one queue at the end of a program."""


class Observer:
    """An observer of one broker. Raises `CannotConnect` if it cannot connect or reconnect."""

    def __init__(self, address: Address, token: str) -> None:
        self.address = address
        self._client = Client(address, Symbols(f"{token}-"))
        self._client.connect()
        self._barrier = f"{token}-barrier"
        self._has_barrier = False
        """Whether the barrier queue for `settle_quorum` has been declared."""

    def close(self) -> None:
        """Delete the barrier queue and disconnect."""
        if self._has_barrier:
            self.clean([self._barrier], [])
        self._client.close()
        wait_for([self._client], TIMEOUT)

    def _call(self, method: spec.MethodRecord) -> Command:
        """Send a method and return its reply, or the close that was received instead."""
        answers = self._client.call([method])
        self._client.connect()  # a program can make the broker drop or ignore this connection
        return answers[0] if answers else _NO_ANSWER

    # -- While a program runs

    def counts(self, queues: Collection[str], clients: Sequence[Client]) -> Counts:
        """Return the counts of these queues. For an exclusive queue, each client is tried."""
        found: Counts = {}
        # The observer's connection is tried again last: it may have been lost and reopened.
        for client in (self._client, *clients, self._client):
            missing = [queue for queue in queues if queue not in found]
            answers = client.call([spec.QueueDeclare(queue, passive=True) for queue in missing])
            self._client.connect()
            for queue, answer in zip(missing, answers, strict=False):
                match answer.method:
                    case spec.QueueDeclareOk(_, messages, consumers):
                        found[queue] = messages, consumers
                    case spec.ChannelClose(code) if code != ResourceLocked.reply_code:
                        found[queue] = None
        return found

    def settle_quorum(self) -> None:
        """Wait until the log that all quorum queues share has been written up to this point."""
        if not self._has_barrier:
            self._has_barrier = True
            table: Table = {"x-queue-type": "quorum", "x-max-length": 1}
            self._call(spec.QueueDeclare(self._barrier, durable=True, arguments=table))
        self._client.perform(Operation(0, 1, "confirm.select", {"nowait": True}))
        self._client.perform(Operation(0, 1, "basic.publish", {"routing_key": self._barrier}))
        wait_for([self._client], TIMEOUT)
        self._client.connect()

    # -- After a program

    def drain(self, queue: str) -> Iterator[Json]:
        """Fetch and yield every message of a queue; the last event shows why there are no more."""
        for _ in range(MAX_DRAINED):
            incoming = self._call(spec.BasicGet(queue, no_ack=True))
            if incoming is END:
                yield {"method": "end of connection"}
                return
            event = as_event(incoming.method, incoming.header, incoming.body)
            event.pop("delivery_tag", None)
            yield event
            if not isinstance(incoming.method, spec.BasicGetOk):
                return

    def exists(self, exchange: str) -> bool:
        """Return whether an exchange exists."""
        incoming = self._call(spec.ExchangeDeclare(exchange, passive=True))
        return isinstance(incoming.method, spec.ExchangeDeclareOk)

    def clean(self, queues: Iterable[str], exchanges: Iterable[str]) -> None:
        """Delete the queues and exchanges that a program created."""
        for queue in queues:
            self._call(spec.QueueDelete(queue))
        for exchange in exchanges:
            self._call(spec.ExchangeDelete(exchange))
