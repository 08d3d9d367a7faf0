"""A link on which a client consumes from a queue, a stream, or a direct reply-to address."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...model import credit
from ...wire.amqp.table import FAILURES
from ...wire.amqp1.records import Attach, Flow
from ...wire.amqp1.sections import read
from .conditions import MESSAGE_SIZE_EXCEEDED, Refusal, told
from .conversion import Wrapping, wrapping
from .link import NUMBERS, OutgoingLink

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ...model.queues import Entry
    from ...model.queues.consumers import Consumer
    from .filters import Matches
    from .session import Session

SETTLED = 1
"""`snd-settle-mode`: what is sent needs no answer."""


class ConsumerLink(OutgoingLink):
    """See the module."""

    def __init__(
        self, session: Session, asked: Attach, consumer: Consumer, filters: Sequence[Matches] = ()
    ) -> None:
        super().__init__(session, asked.handle or 0)
        self.consumer = consumer
        self.settled = consumer.no_ack or asked.snd_settle_mode == SETTLED
        self._most = asked.max_message_size or 0
        """Bytes of a message that the client takes, 0 for any number."""
        self._draining = False
        self._filters = filters
        self._passed = False
        """Whether messages were passed over, so that the client wants others in their place."""
        self._sent: list[int] = []
        """Tags of what went settled, and the model does not know yet."""
        self._last: Entry | None = None
        self._wrapping = Wrapping(b"", b"")

    # -- how much the client wants

    def flow(self, said: Flow) -> None:
        """See the base."""
        if said.link_credit is not None:
            self.take_credit(said)
            self._draining = bool(said.drain)
            if not self.consumer.no_ack:
                credit.grant(self.consumer, self._credit)
            self.session.connection.drain()
        if said.echo and not self._draining:
            self.tell(self.consumer.queue.message_count)

    def settle_up(self) -> None:
        """See the base: a link that is drained uses up the credit that nothing came for."""
        if self._sent:
            sent, self._sent = self._sent, []
            credit.settle(self.session.model, sent, "ack")
        if self._passed:
            self._passed = False
            credit.grant(self.consumer, self._credit)
            if self.session.model.connection.outbox:
                self.session.connection.outlet.woken()
                return
        if self._draining and (not self._credit or credit.has_all(self.consumer)):
            self._draining = False
            self.use_up()
            if not self.consumer.no_ack:
                credit.grant(self.consumer, 0)
            self.tell(self.consumer.queue.message_count, drain=True)

    # -- what it gets

    def deliver(self, entry: Entry) -> None:
        """Something for the client."""
        session = self.session
        if not self._credit:
            return  # a reply that nobody waits for
        try:
            message = self._encoded(entry)
        except FAILURES as error:  # published in process, see `outgoing`
            session.connection.outlet.told("dropped", queue=entry.queue.name, reason=str(error))
            credit.settle(session.model, (entry.tag,), "ack")
            return
        if self._filters:
            sections = read(message)
            if not all(matches(sections) for matches in self._filters):
                self._sent.append(entry.tag)
                self._passed = True
                return
        if self._most and len(message) > self._most:
            text = (
                f"message size ({len(message)} bytes) > maximum message size ({self._most} bytes)"
            )
            session.detach(self, told(Refusal(MESSAGE_SIZE_EXCEEDED, text)))
            return
        self._credit -= 1
        self._count = (self._count + 1) % NUMBERS
        tag = entry.tag.to_bytes(4 if entry.tag < NUMBERS else 8, "big")
        delivery = session.send(self.handle, tag, self.settled, message)
        if not self.settled:
            session.unsettled[delivery] = self, entry.tag
        elif not self.consumer.no_ack:
            self._sent.append(entry.tag)

    def _encoded(self, entry: Entry) -> bytes:
        """The message as bytes. What stands around the last body is there if it is the same."""
        message, last = entry.message, self._last
        if (
            last is None
            or message.properties is not last.message.properties
            or message.routing_key != last.message.routing_key
            or message.exchange != last.message.exchange
            or len(message.body) != len(last.message.body)
            or entry.redelivered is not last.redelivered
            or entry.deliveries != last.deliveries
        ):
            self._wrapping = wrapping(entry)
            self._last = entry
        before, after, holds_body = self._wrapping
        return before + after if holds_body else before + message.body + after

    def close(self) -> None:
        """See the base. What the client had and did not settle goes back."""
        model, consumer = self.session.model, self.consumer
        credit.settle(model, self._sent, "ack")
        model.connection.withdraw(model, consumer)
        model.cancel(consumer.tag)
        tags = [tag for tag, entry in model.unacked.items() if entry.consumer is consumer]
        credit.settle(model, tags, "nack", requeue=True)
