"""Serves a native protocol connection from which a bridge consumes.

These subclasses are chosen at login, so other connections pay nothing for them. Source:
docs/reference/native-protocol.md, "Bridge sources".
"""

from __future__ import annotations

from ...model.queues import Entry
from ...model.queues.entry_info import entry_info
from ...wire.amqp.frames import Piece
from ...wire.amqp.spec import BasicCancel, MethodRecord
from .batches import NativeChannel
from .deliveries import UNLIMITED_CREDIT, NativeDeliveryEncoder

INFO_SIZE = 80
"""Maximum size in bytes of the encoded entry information in a route."""


class BridgeDeliveryEncoder(NativeDeliveryEncoder):
    """Adds each delivery's `EntryInfo` to its route."""

    _info: tuple[object, ...] = ()

    def deliver(self, entry: Entry, out: list[Piece]) -> None:
        """Add a delivery to the current frame, with a new route if its information differs."""
        info = entry_info(entry)
        # The offset from the tag is the same for consecutive messages, so they share a route.
        values = info.seq - entry.tag, info.epoch, info.level, info.expires, info.queue_ttl
        if values != self._info:
            self._info, self._last = values, ()
        super().deliver(entry, out)

    def _route(self, entry: Entry, out: list[Piece]) -> bool:
        fits = super()._route(entry, out)
        self._items[-1][3] = [entry.redelivered, entry.queue.vhost.now(), *self._info]
        self._size += INFO_SIZE
        return fits


class BridgeChannel(NativeChannel):
    """A channel on which a bridge can requeue all of a cancelled consumer's messages in order."""

    __slots__ = ()

    def method(self, method: MethodRecord) -> None:
        """Execute a method and send its reply. Raises `AMQPError`."""
        if isinstance(method, BasicCancel):
            self._send_without_credit()
        super().method(method)

    def _send_without_credit(self) -> None:
        """Send the deliveries that wait for credit, because a client can only requeue by tag."""
        deliveries = self.connection.deliveries
        deliveries.credit += UNLIMITED_CREDIT
        self.connection.drain()
        deliveries.credit -= UNLIMITED_CREDIT
