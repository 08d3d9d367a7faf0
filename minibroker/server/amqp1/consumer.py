"""Links on which a client receives from a queue, a stream or a direct reply-to address.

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
    """A link on which the server sends, limited by the credit that the client grants."""

    def take_credit(self, said: Flow) -> None:
        """Update the link credit from a `flow` frame, allowing for deliveries still in flight."""
        on_the_way = (self._count - (said.delivery_count or 0) + HALF) % NUMBERS - HALF
        self._credit = min(max((said.link_credit or 0) - on_the_way, 0), NUMBERS - 1)

    def use_up(self) -> None:
        """Advance the delivery count by the remaining credit, as required at the end of a drain."""
        self._count, self._credit = (self._count + self._credit) % NUMBERS, 0

    def report(self, available: int, drain: bool = False) -> None:
        """Send a `flow` frame with the link's credit and the number of available messages."""
        flow = Flow(handle=self.handle, delivery_count=self._count, link_credit=self._credit)
        flow.available, flow.drain = min(available, NUMBERS - 1), drain
        self.session.report(flow)


class ConsumerLink(OutgoingLink):
    """A link backed by a model consumer, whose credit follows the link credit."""

    def __init__(
        self, session: Session, asked: Attach, consumer: Consumer, filters: Sequence[Matches] = ()
    ) -> None:
        super().__init__(session, asked)
        self.consumer = consumer
        self.settled = consumer.no_ack or asked.snd_settle_mode == SETTLED
        self._most = asked.max_message_size or 0
        """The client's maximum message size in bytes; 0 means unlimited."""
        self._draining = False
        self._filters = filters
        self._passed = False
        """Whether messages were skipped, so that the consumer needs credit to replace them."""
        self._sent: list[int] = []
        """Delivery tags of pre-settled or skipped messages that are still to be acked
        in the model.
        """
        self._last: Entry | None = None
        self._wrapping = DeliverySections(b"", b"")

    # -- Credit

    def flow(self, said: Flow) -> None:
        """Handle a `flow` frame: pass the granted credit on to the consumer."""
        drains = self._draining
        if said.link_credit is not None:
            self.take_credit(said)
            self._draining = drains = bool(said.drain)
            if not self.consumer.no_ack:
                credit.grant(self.consumer, self._credit)
            self.session.connection.drain()
        if said.echo and not drains:  # a drain sends its own `flow` reply
            self.report(credit.available(self.consumer))

    def settle_up(self) -> None:
        """Ack pre-settled and skipped deliveries, and complete a pending drain if possible."""
        if self._sent:
            sent, self._sent = self._sent, []
            credit.settle(self.session.model, sent, "ack")
        if self._passed:
            self._passed = False
            credit.grant(self.consumer, self._credit)
        elif not self._draining:
            return
        model = self.session.model
        # A large release is requeued in batches, one per event-loop iteration. The drain waits for
        # it.
        is_returning = self._draining and self._credit and model.vhost.settlement_backlog.step()
        if is_returning or model.connection.delivery_queue:
            self.session.connection.outlet.woken()
        elif self._draining and (not self._credit or credit.is_drained(self.consumer)):
            self._draining = False
            self.use_up()
            if not self.consumer.no_ack:
                credit.grant(self.consumer, 0)
            self.report(credit.available(self.consumer), drain=True)

    # -- Deliveries

    def deliver(self, entry: Entry) -> None:
        """Send a message to the client, unless a filter excludes it."""
        session = self.session
        if not self._credit or entry.consumer is not self.consumer:
            # a direct reply without credit, or a delivery for an earlier link with this handle
            return
        try:
            message = self._encoded(entry)
        except FAILURES as error:  # published in process; see `undeliverable`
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
        if not self.consumer.no_ack:  # a direct reply's tag belongs to another delivery
            self._sent.append(entry.tag)
            self._passed = True

    def sent(self, delivery: int, tag: int) -> None:
        """Track a delivery until the client settles it, or schedule its ack if pre-settled."""
        if not self.settled:
            self.session.unsettled[delivery] = self, tag
        elif not self.consumer.no_ack:
            self._sent.append(tag)

    def _is_wanted(self, message: bytes) -> bool:
        try:
            sections = read(message, stored=True)
        # an AMQP 0-9-1 publisher labelled an invalid body as encoded sections
        except SyntaxInvalid:
            return False
        return all(matches(sections) for matches in self._filters)

    def _encoded(self, entry: Entry) -> bytes:
        """Encode the message, reusing the previous message's sections if they are the same."""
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
        """Cancel the consumer and requeue its unsettled deliveries."""
        unsettled = self.session.unsettled
        for delivery in [each for each, (link, _) in unsettled.items() if link is self]:
            del unsettled[delivery]
        model, consumer = self.session.model, self.consumer
        credit.settle(model, self._sent, "ack")
        model.connection.discard_pending(model, consumer)
        if not model.closed:
            model.cancel(consumer.tag)
        tags = [tag for tag, entry in model.unacked.items() if entry.consumer is consumer]
        credit.settle(model, tags, "nack", requeue=True)
