"""Links on which a client receives: from a queue, a stream, or a direct reply-to address.

Source: AMQP 1.0 part 2, 2.6.7 "Flow Control".
"""

from __future__ import annotations

from collections.abc import Sequence

from ...errors import SyntaxInvalid
from ...model import credit
from ...model.queues import Consumer, Entry
from ...wire.amqp.table import FAILURES
from ...wire.amqp1.records import Attach, Flow
from ...wire.amqp1.sections import read
from .conditions import too_large
from .conversion import DeliverySections, wrapping
from .filters import Matches
from .session import NUMBERS, SETTLED, Link, Session

HALF = NUMBERS // 2


class OutgoingLink(Link):
    """A link on which the client receives, as many messages as it wants."""

    def take_credit(self, said: Flow) -> None:
        """Note how many more the client wants."""
        on_the_way = (self._count - (said.delivery_count or 0) + HALF) % NUMBERS - HALF
        self._credit = min(max((said.link_credit or 0) - on_the_way, 0), NUMBERS - 1)

    def use_up(self) -> None:
        """A client that drains the link gets nothing more for the credit that is left."""
        self._count, self._credit = (self._count + self._credit) % NUMBERS, 0

    def report(self, available: int, drain: bool = False) -> None:
        """Tell the client its credit, and how many messages there are for it."""
        flow = Flow(handle=self.handle, delivery_count=self._count, link_credit=self._credit)
        flow.available, flow.drain = min(available, NUMBERS - 1), drain
        self.session.report(flow)


class ConsumerLink(OutgoingLink):
    """A consumer of the model, whose credit is that of the link."""

    def __init__(
        self, session: Session, asked: Attach, consumer: Consumer, filters: Sequence[Matches] = ()
    ) -> None:
        super().__init__(session, asked)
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
        self._wrapping = DeliverySections(b"", b"")

    # -- how much the client wants

    def flow(self, said: Flow) -> None:
        """Give the consumer the credit that the client grants."""
        drains = self._draining
        if said.link_credit is not None:
            self.take_credit(said)
            self._draining = drains = bool(said.drain)
            if not self.consumer.no_ack:
                credit.grant(self.consumer, self._credit)
            self.session.connection.drain()
        if said.echo and not drains:  # which has an answer of its own
            self.report(credit.available(self.consumer))

    def settle_up(self) -> None:
        """Ack what needs no answer. A link that is drained uses up the credit that is left."""
        if self._sent:
            sent, self._sent = self._sent, []
            credit.settle(self.session.model, sent, "ack")
        if self._passed:
            self._passed = False
            credit.grant(self.consumer, self._credit)
        elif not self._draining:
            return
        model = self.session.model
        # Much that was released comes back in pieces, one a turn: the drain waits for it.
        is_returning = self._draining and self._credit and model.vhost.unsettled.go_on()
        if is_returning or model.connection.outbox:
            self.session.connection.outlet.woken()
        elif self._draining and (not self._credit or credit.has_all(self.consumer)):
            self._draining = False
            self.use_up()
            if not self.consumer.no_ack:
                credit.grant(self.consumer, 0)
            self.report(credit.available(self.consumer), drain=True)

    # -- what it gets

    def deliver(self, entry: Entry) -> None:
        """Send a message to the client, unless a filter holds it back."""
        session = self.session
        if not self._credit or entry.consumer is not self.consumer:
            return  # a reply that nobody waits for, or for an earlier link with this handle
        try:
            message = self._encoded(entry)
        except FAILURES as error:  # published in process, see `undeliverable`
            session.connection.outlet.told("dropped", queue=entry.queue.name, reason=str(error))
            self._pass_over(entry)
            return
        if self._filters and not self._is_wanted(message):
            self._pass_over(entry)
            return
        if self._most and len(message) > self._most:
            session.detach(self, too_large(len(message), self._most))
            return
        self._credit -= 1
        self._count = (self._count + 1) % NUMBERS
        session.send(self, entry.tag, self.settled, message)

    def _pass_over(self, entry: Entry) -> None:
        if not self.consumer.no_ack:  # the tag of a direct reply is that of another delivery
            self._sent.append(entry.tag)
            self._passed = True

    def sent(self, delivery: int, tag: int) -> None:
        """Wait for the client's outcome, or ack what needs none."""
        if not self.settled:
            self.session.unsettled[delivery] = self, tag
        elif not self.consumer.no_ack:
            self._sent.append(tag)

    def _is_wanted(self, message: bytes) -> bool:
        try:
            sections = read(message, stored=True)
        except SyntaxInvalid:  # a client of AMQP 0-9-1 has said that its body is sections
            return False
        return all(matches(sections) for matches in self._filters)

    def _encoded(self, entry: Entry) -> bytes:
        """The message as bytes. The sections around the last body are used again if they fit."""
        message, last = entry.message, self._last
        if (
            last is None
            or message.properties is not last.message.properties
            or message.routing_key != last.message.routing_key
            or message.exchange != last.message.exchange
            or len(message.body) != len(last.message.body)
            or entry.redelivered is not last.redelivered
            or entry.deliveries
            or last.deliveries
        ):
            self._wrapping = wrapping(entry)
            self._last = entry
        before, after, holds_body = self._wrapping
        return before + after if holds_body else before + message.body + after

    def close(self) -> None:
        """What the client had and did not settle goes back to the queue."""
        unsettled = self.session.unsettled
        for delivery in [each for each, (link, _) in unsettled.items() if link is self]:
            del unsettled[delivery]
        model, consumer = self.session.model, self.consumer
        credit.settle(model, self._sent, "ack")
        model.connection.withdraw(model, consumer)
        if not model.closed:
            model.cancel(consumer.tag)
        tags = [tag for tag, entry in model.unacked.items() if entry.consumer is consumer]
        credit.settle(model, tags, "nack", requeue=True)
