"""Looks at a broker from outside of the programs: what is in the queues, and what is left behind.

It has a connection of its own, for all programs of a run.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import TypeAlias

from ...errors import ResourceLocked
from ...wire.amqp import spec
from ...wire.amqp.reading import Command
from ...wire.as_json import Json
from ...wire.fields import Table
from .client import Client, wait_for
from .method_json import as_event
from .program import Operation, Symbols
from .raw_connection import END, TIMEOUT, Address

Counts: TypeAlias = dict[str, tuple[int, int] | None]
"""Ready messages and consumers by queue; None for a queue that is not there."""
_NO_ANSWER = Command(0, spec.ConnectionClose(0, "no answer"))
MOST_DRAINED = 500
"""Messages that are read from one queue at the end."""


class Observer:
    """Observes one broker. Raises CannotConnect, also later if it cannot connect again."""

    def __init__(self, address: Address, token: str) -> None:
        self.address = address
        self._client = Client(address, Symbols(f"{token}-"))
        self._client.connect()
        self._barrier = f"{token}-barrier"
        self._has_barrier = False
        """Whether there is a queue to wait for the log with."""

    def close(self) -> None:
        """Leave nothing behind."""
        if self._has_barrier:
            self.clean([self._barrier], [])
        self._client.close()
        wait_for([self._client], TIMEOUT)

    def _call(self, method: spec.MethodRecord) -> Command:
        """The answer to a method, or what closed the channel or the connection instead."""
        answers = self._client.call([method])
        self._client.connect()  # programs make a broker close connections, or be silent
        return answers[0] if answers else _NO_ANSWER

    # -- while a program runs

    def counts(self, queues: Collection[str], clients: Sequence[Client]) -> Counts:
        """The counts of these queues. An exclusive one is asked for through each client in turn."""
        found: Counts = {}
        # Its own connection once more at the end: it may have been lost, and made again.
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
        """Wait until the log that quorum queues share has been written up to here."""
        if not self._has_barrier:
            self._has_barrier = True
            table: Table = {"x-queue-type": "quorum", "x-max-length": 1}
            self._call(spec.QueueDeclare(self._barrier, durable=True, arguments=table))
        self._client.perform(Operation(0, 1, "confirm.select", {"nowait": True}))
        self._client.perform(Operation(0, 1, "basic.publish", {"routing_key": self._barrier}))
        wait_for([self._client], TIMEOUT)
        self._client.connect()

    # -- when a program is over

    def drain(self, queue: str) -> Iterator[Json]:
        """Take every message out of a queue; the last event says why there are no more."""
        for _ in range(MOST_DRAINED):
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
        """Whether there is such an exchange."""
        incoming = self._call(spec.ExchangeDeclare(exchange, passive=True))
        return isinstance(incoming.method, spec.ExchangeDeclareOk)

    def clean(self, queues: Iterable[str], exchanges: Iterable[str]) -> None:
        """Delete what a program made."""
        for queue in queues:
            self._call(spec.QueueDelete(queue))
        for exchange in exchanges:
            self._call(spec.ExchangeDelete(exchange))
