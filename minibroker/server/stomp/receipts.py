"""Holds STOMP receipts back until the broker has confirmed the messages that precede them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from ...model.channel import Channel
from ...model.events import Confirmed
from ...wire.stomp import STOMPError, escape, join_frame
from ..confirms import Confirms


def receipt_frame(identifier: str) -> bytes:
    """Encode a `RECEIPT`."""
    return join_frame(f"RECEIPT\nreceipt-id:{escape(identifier)}\n", b"")


class Receipts:
    """The receipts of one connection that wait for confirms, in the order of their frames."""

    def __init__(self, channel: Channel, write: Callable[[bytes], None]) -> None:
        self._channel, self._write = channel, write
        self._confirms = Confirms()
        self.waiting: deque[tuple[int, str]] = deque()
        """Each receipt, after the sequence number of the last message that it covers."""

    def expect(self) -> None:
        """Have the broker confirm all further messages. Call this before publishing."""
        if not self._channel._confirm_mode:
            self._channel.confirm_select()

    def add(self, identifier: str) -> None:
        """Send a receipt once all messages so far are confirmed."""
        if self._channel._published > self._confirms.up_to:
            self.waiting.append((self._channel._published, identifier))
        else:
            self._write(receipt_frame(identifier))

    def confirm(self, event: Confirmed) -> None:
        """Send the receipts that a confirm releases. Raises `STOMPError` for a negative one."""
        if not event.ok:
            self.waiting.clear()
            detail = "A queue is full and rejects messages, or the message could not be stored"
            raise STOMPError("Message rejected", detail, is_fatal=True)
        confirms, waiting = self._confirms, self.waiting
        confirms.add(event.tag, event.multiple, ok=True)
        if event.tag > confirms.up_to:
            confirms.take()  # discards the AMQP methods that it has collected
        while waiting and waiting[0][0] <= confirms.up_to:
            self._write(receipt_frame(waiting.popleft()[1]))
