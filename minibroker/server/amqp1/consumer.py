"""Links on which a client receives from a queue, a stream or a direct reply-to address.

Source: AMQP 1.0 part 2, 2.6.7 "Flow Control".
"""

from __future__ import annotations

from collections.abc import Sequence

from ...errors import AccessRefused, SyntaxInvalid
from ...model import credit
from ...model.queues import Consumer, Entry
from ...wire.amqp.table import ENCODING_ERRORS
from ...wire.amqp1.records import Attach, Flow
from ...wire.amqp1.sections import read_filterable
from .conditions import too_large
from .conversion import DeliverySections, delivery_sections, depends_on_body
from .filters import Matches
from .session import SETTLED, Link, Session
from .unsettled import SERIAL_MODULUS

SERIAL_HALF = SERIAL_MODULUS // 2
NO_SECTIONS = DeliverySections(b"", b"")


class OutgoingLink(Link):
    """A link on which the server sends, limited by the credit that the client grants."""

    def update_credit(self, record: Flow) -> None:
        """Update the link credit from a `flow` frame, allowing for deliveries still in flight."""
        in_flight = (
            self._count - (record.delivery_count or 0) + SERIAL_HALF
        ) % SERIAL_MODULUS - SERIAL_HALF
        self._credit = min(max((record.link_credit or 0) - in_flight, 0), SERIAL_MODULUS - 1)

    def exhaust_credit(self) -> None:
        """Advance the delivery count by the remaining credit, as required at the end of a drain."""
        self._count, self._credit = (self._count + self._credit) % SERIAL_MODULUS, 0

    def report_flow(self, available: int, drain: bool = False) -> None:
        """Send a `flow` frame with the link's credit and the number of available messages."""
        flow = Flow(handle=self.handle, delivery_count=self._count, link_credit=self._credit)
        flow.available, flow.drain = min(available, SERIAL_MODULUS - 1), drain
        self.session.enqueue_flow(self, flow)


class ConsumerLink(OutgoingLink):
    """A link backed by a model consumer, whose credit follows the link credit."""

    def __init__(
        self, session: Session, request: Attach, consumer: Consumer, filters: Sequence[Matches] = ()
    ) -> None:
        super().__init__(session, request)
        self.consumer = consumer
        self.settled = consumer.no_ack or request.snd_settle_mode == SETTLED
        self._max_message_size = request.max_message_size or 0
        """The client's maximum message size in bytes; 0 means unlimited."""
        self._draining = False
        self._filters = filters
        self._skipped = False
        """Whether messages were skipped, so that the consumer needs credit to replace them."""
        self._pending_acks: list[int] = []
        """Delivery tags of pre-settled or skipped messages that are still to be acked
        in the model.
        """
        self._last: Entry | None = None
        """The delivery that `_sections` belongs to, until the next `flush`."""
        self._sections = NO_SECTIONS

    # -- Credit

    def flow(self, record: Flow) -> None:
        """Handle a `flow` frame: pass the granted credit on to the consumer."""
        drains = self._draining
        if record.link_credit is not None:
            self.update_credit(record)
            self._draining = drains = bool(record.drain)
            self.grant_credit()
            self.session.drain()
        if record.echo and not drains:  # a drain sends its own `flow` reply
            self.report_flow(credit.available(self.consumer))

    def grant_credit(self) -> None:
        """Pass the link's credit on to its consumer, or withhold it if the session is congested."""
        if not self.consumer.no_ack:
            credit.grant(self.consumer, 0 if self.session.congested else self._credit)

    def flush(self) -> None:
        """Ack pre-settled and skipped deliveries, and complete a pending drain if possible."""
        self._last, self._sections = None, NO_SECTIONS
        if self._pending_acks:
            sent, self._pending_acks = self._pending_acks, []
            credit.settle(self.session.model, sent, "ack")
        if self._skipped:
            self._skipped = False
            self.grant_credit()
        elif not self._draining:
            return
        model = self.session.model
        # A large release is requeued in batches, one per event-loop iteration. The drain waits for
        # it.
        is_returning = self._draining and self._credit and model.vhost.settlement_backlog.step()
        if is_returning or model.connection.delivery_queue:
            self.session.connection.owner.wake()
        elif self._draining and (not self._credit or credit.is_drained(self.consumer)):
            self._draining = False
            self.exhaust_credit()
            self.grant_credit()
            self.report_flow(credit.available(self.consumer), drain=True)

    # -- Deliveries

    def deliver(self, entry: Entry) -> None:
        """Send a message to the client, unless a filter excludes it."""
        session = self.session
        if entry.consumer is not self.consumer:  # for an earlier link with this handle
            return
        if not self.consumer.no_ack:
            self.unacked[entry.tag] = None
        elif not session.connection.delivery_capacity():
            return  # a direct reply has no queue to wait in
        if not self._credit:
            return
        try:
            before, after, holds_body = self._sections_of(entry)
        # published in process; see `undeliverable`
        except (*ENCODING_ERRORS, RecursionError, SyntaxInvalid) as error:
            session.connection.owner.log("dropped", queue=entry.queue.name, reason=str(error))
            self._skip(entry)
            return
        if self._filters and not self._passes_filters(before):
            self._skip(entry)
            return
        message = before + after if holds_body else before + entry.message.body + after
        if self._max_message_size and len(message) > self._max_message_size:
            session.detach(self, too_large(len(message), self._max_message_size))
            return
        self._credit -= 1
        self._count = (self._count + 1) % SERIAL_MODULUS
        session.send(self, entry.tag, self.settled, message)

    def _skip(self, entry: Entry) -> None:
        if not self.consumer.no_ack:  # a direct reply's tag belongs to another delivery
            del self.unacked[entry.tag]
            self._pending_acks.append(entry.tag)
            self._skipped = True

    def on_sent(self, delivery: int, tag: int) -> None:
        """Track a delivery until the client settles it, or schedule its ack if pre-settled."""
        if not self.settled:
            self.unacked[tag] = delivery
            self.session.unsettled.add(delivery, (self, tag))
        elif not self.consumer.no_ack:
            del self.unacked[tag]
            self._pending_acks.append(tag)

    def _passes_filters(self, before_body: bytes) -> bool:
        try:
            sections = read_filterable(before_body)
        except SyntaxInvalid:  # more headers than can be decoded
            return False
        return all(matches(sections) for matches in self._filters)

    def _sections_of(self, entry: Entry) -> DeliverySections:
        """Encode a delivery's sections, reusing those of the previous one if they are the same."""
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
            self._sections = delivery_sections(entry)
            self._last = None if depends_on_body(message.properties) else entry
        return self._sections

    def cancelled(self) -> None:
        """Detach the link, because it has lost its read permission or its queue."""
        access = self.session.model.connection.access
        try:
            if not access.is_external:  # a service's answers never cancel a consumer
                access.check("read", "queue", self.consumer.queue.name)
        except AccessRefused as error:
            self.session.detach(self, error)
        else:
            self.session.queue_deleted(self)

    def close(self) -> None:
        """Cancel the consumer and requeue its unsettled deliveries."""
        self.session.unsettled.pop(each for each in self.unacked.values() if each is not None)
        model, consumer = self.session.model, self.consumer
        credit.settle(model, self._pending_acks, "ack")
        pending = model.connection._take_pending(model, consumer.tag)
        if not model.closed:
            model.cancel(consumer.tag)
        if not consumer.no_ack:
            tags = [*self.unacked, *(entry.tag for entry in pending)]
            credit.settle(model, tags, "nack", requeue=True)
