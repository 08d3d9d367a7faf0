"""A link on which a client publishes: to one exchange and key, or to where each message says."""

from __future__ import annotations

from typing import Any

from ...errors import AccessRefused, AMQPError, NotFound
from ...model.counts import count_size
from ...model.queues import BaseQueue
from ...wire.amqp1.records import Attach, Disposition, Rejected, Released
from ...wire.amqp1.sections import Sections, plain_body, read
from ...wire.amqp1.values import Symbol
from ...wire.properties import Properties
from .addresses import Place, place_in
from .conditions import PRECONDITION_FAILED, Refusal, error_record, too_large
from .conversion import carried_properties, to_properties
from .flow_control import IncomingLink
from .session import Session

REMEMBERED = 100
SHORT = 256
"""Bytes before a body that are worth remembering."""


class PublisherLink(IncomingLink):
    """Publishes each message on the channel of its session, which confirms it."""

    def __init__(
        self,
        session: Session,
        asked: Attach,
        place: Place | None = None,
        queue: BaseQueue | None = None,
        owns_queue: bool = False,
    ) -> None:
        """`place` is where it leads, None for where each message says. `queue` is the only one to
        which it leads, if there is one, and `owns_queue` says that it ends with the link.
        """
        super().__init__(session, asked)
        self._place = place
        self._queue = queue
        self._owns_queue = owns_queue
        self._queue_is_gone = False
        """Whether its queue was deleted, and the client does not know yet."""
        if queue is not None:
            session.model.vhost.follow(queue, self)
        self._known: dict[bytes, tuple[Place, Properties]] = {}
        """What stands before the bodies of messages, and what it means: often the same."""

    def queue_deleted(self) -> None:
        """The client hears of it in a turn of its own."""
        self._queue_is_gone = True
        self.session.connection.outlet.woken()

    def settle_up(self) -> None:
        """End the link if its queue was deleted."""
        if self._queue_is_gone:
            self._queue_is_gone = False
            self.session.queue_deleted(self)

    def close(self) -> None:
        """Its own queue goes with it."""
        super().close()
        self.delete_own_queue()

    def delete_own_queue(self) -> None:
        """Delete the queue that was made for the link."""
        if self._owns_queue and self._queue is not None and not self._queue.deleted:
            self.session.model.vhost.remove_queue(self._queue)

    def message(self, data: bytes, delivery: int, settled: bool) -> None:
        """Publish a message."""
        session = self.session
        start = plain_body(data)
        known = self._known.get(data[:start]) if start else None
        if known is None:
            try:
                known, body = self._read(data, start)
            except Refusal as refusal:
                self._undeliverable(refusal, delivery, settled)
                return
            if 0 < start <= SHORT:
                if len(self._known) >= REMEMBERED:
                    self._known.clear()
                self._known[data[:start]] = known
        else:
            body = data[start:]
        (exchange, key), properties = known
        most = session.model.max_message_size
        if len(body) > most:
            raise too_large(len(body), most)
        count_size(session.model.vhost.host.sizes, len(body))
        try:
            tag = session.model.publish(exchange, key, body, properties, mandatory=not settled)
        except (AccessRefused, NotFound) as error:
            self._undeliverable(error, delivery, settled)
            return
        if not settled:
            self.pending += 1
            session.unconfirmed[tag] = self, delivery

    def _read(self, data: bytes, start: int) -> tuple[tuple[Place, Properties], bytes]:
        """Where a message goes with which properties, and its body. Raises Refusal."""
        if start and self._place is not None:
            properties = carried_properties(data, start)
            if properties is not None:
                return (self._place, properties), data[start:]
        message = read(data)
        return (self._where(message), to_properties(message)), message.body

    def _where(self, message: Sections) -> Place:
        """Where a message goes. Raises Refusal."""
        if self._place is not None:
            return self._place
        to = message.properties.to
        if to is None:
            raise Refusal(PRECONDITION_FAILED, "anonymous terminus requires 'to' address to be set")
        try:
            return place_in(to)
        except Refusal as refusal:
            raise Refusal(PRECONDITION_FAILED, f"bad 'to' address string: {refusal}") from None

    def _undeliverable(self, error: AMQPError, delivery: int, settled: bool) -> None:
        """A message cannot go where it should. That ends the link, by an AMQPError, unless the
        message named its own address and can be rejected (OASIS "Using the AMQP Anonymous Terminus
        for Message Routing", 2.2.2).
        """
        record = error_record(error)
        if self._place is not None:
            if not settled:
                self.session.say(Disposition(True, delivery, settled=True, state=Released()))
            raise error
        if settled:
            info: dict[str, Any] = {Symbol("delivery-tag"): self.first.delivery_tag}
            raise Refusal(record.condition or "", str(error), info)
        self.session.say(Disposition(True, delivery, settled=True, state=Rejected(record)))
