"""The credit of links in both directions. Source: AMQP 1.0 part 2, 2.6.7 "Flow Control"."""

from __future__ import annotations

from abc import ABC, abstractmethod

from ...wire.amqp1.records import Attach, Flow, Transfer
from .conditions import Refusal, too_large
from .session import NUMBERS, Link, Session

OVERHEAD = 1 << 20
"""Bytes that all but the body of a message may have."""


class IncomingLink(Link, ABC):
    """A link on which the client sends messages, in one piece or in several."""

    credit_max = 1000

    def __init__(self, session: Session, asked: Attach) -> None:
        super().__init__(session, asked)
        self._count = asked.initial_delivery_count or 0
        self._credit = 0
        self._parts: list[bytes] = []
        self._size = 0
        self.first = Transfer()
        """The first piece of the message that comes: only that one says which delivery it is."""

    def renew(self) -> None:
        """Give new credit when half is used, unless many messages wait for their outcome."""
        if self._credit <= self.credit_max // 2 and self.pending < self.credit_max:
            self._credit = self.credit_max
            self.session.flow(
                Flow(handle=self.handle, delivery_count=self._count, link_credit=self._credit)
            )

    def transfer(self, record: Transfer, payload: bytes) -> None:
        """Collect the pieces of a message, and pass it to `message` when it is whole."""
        if not self._parts:
            self.first = record
            if self._credit <= 0:
                text = "a message without credit for it"
                raise Refusal("amqp:link:transfer-limit-exceeded", text)
        self._size += len(payload)
        most = self.session.model.max_message_size
        if self._size > most + OVERHEAD:
            raise too_large(self._size, most)
        self._parts.append(payload)
        if record.more and not record.aborted:
            return
        data = b"".join(self._parts) if len(self._parts) > 1 else payload
        self._parts.clear()
        self._size = 0
        self._credit -= 1
        self._count = (self._count + 1) % NUMBERS
        if not record.aborted:
            self.message(
                data, self.first.delivery_id or 0, bool(self.first.settled or record.settled)
            )
        self.renew()

    def close(self) -> None:
        """What is confirmed from now on renews nothing."""
        self._credit = self.credit_max

    @abstractmethod
    def message(self, data: bytes, delivery: int, settled: bool) -> None:
        """A whole message came."""


class OutgoingLink(Link):
    """A link on which the client receives, as many messages as it wants."""

    def __init__(self, session: Session, asked: Attach) -> None:
        super().__init__(session, asked)
        self._count = 0
        """Deliveries that went, or that the client wanted and that were not there."""
        self._credit = 0

    def take_credit(self, said: Flow) -> None:
        """Note how many more the client wants."""
        wanted = ((said.delivery_count or 0) + (said.link_credit or 0) - self._count) % NUMBERS
        self._credit = wanted if wanted < NUMBERS // 2 else 0

    def use_up(self) -> None:
        """A client that drains the link gets nothing more for the credit that is left."""
        self._count, self._credit = (self._count + self._credit) % NUMBERS, 0

    def report(self, available: int, drain: bool = False) -> None:
        """Tell the client its credit, and how many messages there are for it."""
        flow = Flow(handle=self.handle, delivery_count=self._count, link_credit=self._credit)
        flow.available, flow.drain = min(available, NUMBERS - 1), drain
        self.session.flow(flow)
