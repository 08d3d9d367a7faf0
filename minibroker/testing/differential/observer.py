"""Looks at a broker from outside of the programs: what is in the queues, and what is left behind.

It has a connection of its own, for all programs of a run.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence

from ...common.real_time import monotonic
from ...wire.amqp import encode_properties, spec
from ...wire.amqp.reading import Command
from ...wire.as_json import Json
from ...wire.fields import Table
from ...wire.properties import PLAIN
from .channel_view import Counts, QueueCounter
from .client import Client
from .method_json import as_event
from .raw_connection import END, TIMEOUT, Address, RawConnection

_COUNTING, _QUORUM, _WORK = 1, 2, 3
_NO_ANSWER = spec.ConnectionClose(0, "no answer")
_PLAIN = encode_properties(PLAIN)
MOST_DRAINED = 500
"""Messages that are read from one queue at the end."""


class Observer:
    """Observes one broker. Raises CannotConnect, also later if it cannot connect again."""

    def __init__(self, address: Address, token: str) -> None:
        self.address = address
        self._link = RawConnection(address)
        self._counter = QueueCounter(_COUNTING)
        self._barrier = f"{token}-barrier"
        self._quorum = False
        """Whether there is a queue to wait for the log with."""
        self._quorum_open = False
        self._work_open = False

    def close(self) -> None:
        """Leave nothing behind."""
        if self._quorum:
            self.clean([self._barrier], [])
        self._link.send(0, spec.ConnectionClose(200, "done"))
        self._link.receive(monotonic() + TIMEOUT)
        self._link.close()

    # -- while a program runs

    def counts(self, queues: Collection[str], clients: Sequence[Client]) -> Counts:
        """The counts of these queues. An exclusive one is asked for through each client in turn."""
        found: Counts = {}
        # Its own connection once more at the end: it may have been lost, and made again.
        for count in (self._count, *(each.count for each in clients), self._count):
            if missing := [queue for queue in queues if queue not in found]:
                found |= count(missing)
        return found

    def _count(self, queues: Iterable[str]) -> Counts:
        self._counter.ask(self._link, queues)
        deadline = monotonic() + TIMEOUT
        while self._counter.busy:
            self._receive(deadline)
        return self._counter.take_counts()

    def settle_quorum(self) -> None:
        """Wait until the log that quorum queues share has been written up to here."""
        if not self._quorum_open:
            self._quorum = self._quorum_open = True
            self._call(_QUORUM, spec.ChannelOpen(), spec.ChannelOpenOk)
            self._call(_QUORUM, spec.ConfirmSelect(), spec.ConfirmSelectOk)
            table: Table = {"x-queue-type": "quorum", "x-max-length": 1}
            declare = spec.QueueDeclare(self._barrier, durable=True, arguments=table)
            self._call(_QUORUM, declare, spec.QueueDeclareOk)
        self._link.publish(_QUORUM, spec.BasicPublish("", self._barrier), _PLAIN, b"")
        self._answer(_QUORUM, spec.BasicAck)

    # -- when a program is over

    def drain(self, queue: str) -> Iterator[Json]:
        """Take every message out of a queue; the last event says why there are no more."""
        for _ in range(MOST_DRAINED):
            incoming = self._request(spec.BasicGet(queue, no_ack=True))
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
        incoming = self._request(spec.ExchangeDeclare(exchange, passive=True))
        return isinstance(incoming.method, spec.ExchangeDeclareOk)

    def clean(self, queues: Iterable[str], exchanges: Iterable[str]) -> None:
        """Delete what a program made."""
        for queue in queues:
            self._request(spec.QueueDelete(queue))
        for exchange in exchanges:
            self._request(spec.ExchangeDelete(exchange))

    # -- calls

    def _request(self, method: spec.MethodRecord) -> Command:
        """Call a method; its answer, or what closed the channel or the connection instead."""
        if not self._work_open:
            opened = self._call(_WORK, spec.ChannelOpen(), spec.ChannelOpenOk)
            if not isinstance(opened.method, spec.ChannelOpenOk):
                return opened
            self._work_open = True
        incoming = self._call(_WORK, method, object)
        if isinstance(incoming.method, spec.ChannelClose):
            self._link.send(_WORK, spec.ChannelCloseOk())
            self._work_open = False
        return incoming

    def _call(self, channel: int, method: spec.MethodRecord, wanted: type) -> Command:
        self._link.send(channel, method)
        return self._answer(channel, wanted)

    def _answer(self, channel: int, wanted: type) -> Command:
        """What comes on a channel and is of the wanted kind; or the connection's end."""
        deadline = monotonic() + TIMEOUT
        while True:
            last = self._receive(deadline)
            is_wanted = isinstance(last.method, (wanted, spec.ConnectionClose))
            if is_wanted and last.channel in {channel, 0}:
                return last

    def _receive(self, deadline: float) -> Command:
        """Deal with what comes next, and return the last of it."""
        commands = self._link.receive(deadline) or [Command(0, _NO_ANSWER)]
        for incoming in commands:
            if isinstance(incoming.method, spec.ConnectionClose):
                self._connect_again()
            elif incoming.channel == _COUNTING:
                self._counter.take(self._link, incoming.method)
        return commands[-1]

    def _connect_again(self) -> None:
        """The broker has closed the connection, or does not answer: programs make it do that."""
        self._link.send(0, spec.ConnectionCloseOk())
        self._link.close()
        self._link = RawConnection(self.address)
        self._counter.reset()
        self._work_open = self._quorum_open = False
