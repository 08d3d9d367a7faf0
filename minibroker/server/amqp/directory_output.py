"""The rules for output to a client of a shared data directory.

The client receives nothing until the changes that precede it have been written to the operating
system. It follows each publish and ack with `channel.flow`, and takes the reply as a receipt, so
that reply is withheld while the write fails. So is the reply to a declaration.

MiniBroker's own client is also notified of a full disk before it publishes. It then waits without
sending its message, and the server can keep reading the acks that free the disk.
"""

from __future__ import annotations

from ...errors import InternalError
from ...wire.amqp.frames import Piece
from ..protocol import OPEN
from .methods import MethodConnection

GONE = "the data directory was deleted, moved or replaced"
MAX_IN_FLIGHT = 4 << 20
"""Bytes that a client may have sent before it reads that the disk is full."""


class DirectoryOutput:
    """Takes the output of one connection, in place of `ServerConnection.take`."""

    def __init__(self, connection: MethodConnection) -> None:
        self._connection = connection
        connection.can_withhold_output = True
        self.withheld: list[Piece] = []
        """Output that waits for a failed write. The owner must call `take` again periodically."""

    def take(self) -> list[Piece]:
        """Return the output that may be sent now."""
        connection = self._connection
        if self.withheld:
            pieces, self.withheld = self.withheld, []
            is_retry = True
        else:
            pieces, is_retry = connection.take(), False
        failure = connection.broker.write_out() if pieces else None
        if connection.awaits_receipt:
            # A direct write may have relied on an earlier check.
            is_gone = not connection.broker.directory_is_in_place()
            if is_gone or failure is not None:
                return self._withhold(pieces, failure or GONE, is_gone)
        if is_retry:
            connection.wake()  # later output, which may include another receipt, is still pending
        else:
            connection.awaits_receipt = False
        is_full = connection.flow_control.blocked and connection.flow_control.is_disk_full
        notifies_early = connection.extensions is not None
        if notifies_early and not is_full:
            connection.in_flight_allowance = MAX_IN_FLIGHT
        if is_full or connection.blocked_sent:
            pieces += self._notification(is_full and notifies_early)
        return pieces

    def _withhold(self, pieces: list[Piece], failure: str, is_gone: bool) -> list[Piece]:
        connection = self._connection
        with connection.lock:
            if connection.state is not OPEN:
                connection.abort(failure)
                return []
            flow_control = connection.flow_control
            if is_gone or (flow_control.blocked and not flow_control.should_wait):
                connection.close_model()
                connection.out.clear()
                connection.awaits_receipt = False
                connection.fail(InternalError(failure))
                return connection.take()
            self.withheld = pieces
            return self._notification(blocked=True)

    def _notification(self, blocked: bool) -> list[Piece]:
        """Return `connection.blocked` or `connection.unblocked`, if the client's state changes."""
        connection, flow_control = self._connection, self._connection.flow_control
        with connection.lock:
            if connection.state is not OPEN or connection.is_blocked:
                return []
            pending, connection.out = connection.out, []
            if blocked and flow_control.is_disk_full:
                flow_control.call_when_unblocked(connection.owner.wake)
                reason = flow_control.blocked_reason or ""
                connection.blocked_sent = connection.blocked_sent or connection.send_blocked(reason)
            elif connection.blocked_sent:
                connection.send_unblocked()
                connection.blocked_sent = False
            frames, connection.out = connection.out, pending
            return frames
