"""An AMQP 1.0 session: its links, its transfer windows and the delivery state in both directions.

Source: AMQP 1.0 part 2, 2.5 and 2.6; RabbitMQ's `rabbit_amqp_session`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ...errors import AMQPError, ConnectionForced, ResourceError
from ...model import credit
from ...model.channel import Channel
from ...model.events import Cancelled, Confirmed, Returned
from ...model.queues import BaseQueue, Entry
from ...wire.amqp1 import records
from ...wire.amqp1.frames import frame
from ...wire.amqp1.records import Begin, Detach, Disposition, End, Flow, Record, Transfer
from ...wire.amqp1.sections import annotation_key_error
from ...wire.amqp1.values import Described
from ..protocol import DELIVERY_WINDOW
from .conditions import INVALID_FIELD, NOT_ALLOWED, ConditionError, error_record
from .conversion import annotator
from .unsettled import SERIAL_MODULUS, Unsettled

if TYPE_CHECKING:
    from .amqp1_connection import AMQP1Connection

ACCEPTED, REJECTED, RELEASED = records.Accepted(), records.Rejected(), records.Released()
WINDOW = 4000
"""The server's incoming window: transfers that a client may send before the next `flow`."""
MAX_LINKS = 256
"""Maximum number of links per session (RabbitMQ's `link_max_per_session`)."""
PENDING_BYTES = 300
"""Bytes that each waiting message or `flow` frame adds to the backlog, besides its contents."""
UNLIMITED = SERIAL_MODULUS - 1
UNSETTLED, SETTLED = 0, 1
"""`snd-settle-mode`: every delivery on the link is sent unsettled, or every one is pre-settled."""


class Link:
    """The interface between a session and its links. Subclasses override the hooks they need."""

    def __init__(self, session: Session, request: records.Attach) -> None:
        self.session = session
        self.name = request.name
        self.handle = request.handle or 0
        self._count = 0
        """The link's `delivery-count`: deliveries so far, plus credit used up by drains."""
        self._credit = 0
        self.pending = 0
        """Number of messages from the client that have no outcome yet."""
        self.unacked: dict[int, int | None] = {}
        """The model's tags of unacked deliveries, with their delivery IDs once they are sent."""
        self.incomplete: bytearray | None = None
        """The bytes received so far of a message that spans several frames."""
        self.detached = False
        self.dynamic_queue: BaseQueue | None = None
        """The temporary queue or direct reply-to address created for this link and
        deleted with it.
        """

    def renew_credit(self) -> None:
        """Grant the client more credit if it is running low."""

    def grant_credit(self) -> None:
        """Pass the link's credit on to its consumer, or withhold it if the session is congested."""

    def transfer(self, record: Transfer, payload: bytes) -> None:
        """Handle a `transfer` frame. Raises `AMQPError`, which detaches the link."""
        raise ConditionError(
            NOT_ALLOWED, "transfer received on a link where the client is the receiver"
        )

    def flow(self, record: Flow) -> None:
        """Handle a `flow` frame addressed to this link."""

    def deliver(self, entry: Entry) -> None:
        """Send a queue entry to the client."""

    def on_sent(self, delivery: int, tag: int) -> None:
        """Record that the model's delivery `tag` is being sent with the ID `delivery`."""

    def flush(self) -> None:
        """Finish deferred work. Called after the connection's delivery queue has been processed."""

    def discard_input(self) -> None:
        """Discard the frames of an incomplete message."""
        if self.incomplete is not None:
            self.session.connection.incomplete.remove(len(self.incomplete))
            self.incomplete = None

    def cancelled(self) -> None:
        """Handle the broker's cancellation of the link's consumer."""

    def close(self) -> None:
        """Release the link's resources after it is detached."""


@dataclass(slots=True)
class _PendingTransfer:
    """An outgoing message that is waiting for space in the client's session window."""

    link: Link
    tag: int
    settled: bool
    message: bytes
    at: int = 0
    """Number of bytes already sent."""
    delivery: int = 0
    """The delivery ID, assigned when the first frame is sent."""


@dataclass(slots=True)
class _PendingFlow:
    """A link's `flow` frame, which must follow the messages that are waiting."""

    link: Link
    flow: Flow
    message = b""


class Session:
    """An AMQP 1.0 session backed by a model channel. Call it under the broker's lock.

    The `on_` methods handle the client's performatives. An `AMQPError` that they raise ends the
    session.
    """

    def __init__(self, connection: AMQP1Connection, model: Channel, begin: Begin) -> None:
        self.connection = connection
        self.number = model.number
        self.model = model
        model.confirm_select()
        self.links: dict[int, Link] = {}
        """Links by handle. The server uses the client's handles in both directions."""
        self.detached_handles: set[int] = set()
        """Handles of links that the server has detached and the client has not yet."""
        self.pending_node: BaseQueue | None = None
        """The temporary queue of an `attach` that is repeated after `AnswerPending`."""
        self.ended = False
        """Whether the server has sent `end`. Frames are then ignored until the client's `end`."""
        self._next_incoming_id = begin.next_outgoing_id or 0
        """The ID of the next incoming transfer."""
        self._incoming_window = WINDOW
        """Number of further transfers that the client may send."""
        self._next_outgoing_id = 0
        """The ID of the next outgoing transfer."""
        self._remote_window = begin.incoming_window or 0
        """Number of further transfers that the client accepts."""
        self._waiting: deque[_PendingTransfer | _PendingFlow] = deque()
        """Messages waiting for the client's window, and `flow` frames that must follow them."""
        self._backlog = 0
        """The size of `_waiting` in bytes."""
        self.congested = False
        """Whether the backlog is so large that further messages stay in their queues."""
        self._next_delivery = 0
        self.unsettled: Unsettled[tuple[Link, int]] = Unsettled()
        """Unsettled outgoing deliveries: delivery ID to link and model delivery tag."""
        self.unconfirmed: dict[int, tuple[Link, int]] = {}
        """Unconfirmed incoming messages: publish sequence number to link and delivery ID."""
        self._outcomes: list[Disposition] = []
        """Dispositions for incoming messages that have not been sent yet."""
        self._last_confirmed = 0
        """The last delivery ID covered by the newest unsent disposition."""
        self._returned = False
        """Whether the next message to be confirmed was unroutable."""
        answer = Begin(
            remote_channel=self.number,
            next_outgoing_id=0,
            incoming_window=WINDOW,
            outgoing_window=UNLIMITED,
            handle_max=MAX_LINKS - 1,
        )
        self.send_record(answer)

    # -- Input

    def on_transfer(self, record: Transfer, payload: bytes) -> None:
        """Handle a `transfer` frame. An error in the message detaches only its link."""
        self._next_incoming_id = (self._next_incoming_id + 1) % SERIAL_MODULUS
        self._incoming_window -= 1
        if self._incoming_window <= WINDOW // 2:
            self._incoming_window = WINDOW
            self.send_flow(Flow())
        handle = record.handle
        link = None if handle is None else self.links.get(handle)
        if link is None:
            self._check_detached(handle)
            return
        try:
            link.transfer(record, payload)
        except ConnectionForced:
            raise
        except AMQPError as error:
            self.detach(link, error)

    def _check_detached(self, handle: int | None) -> None:
        """Raise for an unknown handle, unless the server's `detach` may still be in flight."""
        if handle not in self.detached_handles:
            raise ConditionError(
                "amqp:session:unattached-handle", f"Unattached link handle: {handle}"
            )

    def on_flow(self, record: Flow) -> None:
        """Handle a `flow` frame: update the session window and, if it has a handle, the link."""
        self.drain()
        self.connection.dispatch()  # the new credit must allow for deliveries that `drain` caused
        ahead = (self._next_outgoing_id - (record.next_incoming_id or 0)) % SERIAL_MODULUS
        self._remote_window = max((record.incoming_window or 0) - ahead, 0)
        if record.next_outgoing_id is not None:
            self._next_incoming_id = record.next_outgoing_id
        self._send_waiting()
        if record.handle is None:
            if record.echo:
                self.send_flow(Flow())
        elif record.handle in self.links:
            self.check_backlog()
            self.links[record.handle].flow(record)
        else:
            self._check_detached(record.handle)
        self._update_congestion()

    def check_backlog(self) -> None:
        """Raise `ResourceError` if the reply to a request would wait in a full backlog."""
        limit = self.connection.buffer_limit
        if self._waiting and self.connection.backlog > limit:
            raise ResourceError(f"over {limit} bytes are waiting for the client's incoming window")

    def on_disposition(self, record: Disposition) -> None:
        """Handle a `disposition` frame: settle a range of deliveries with the client's outcome."""
        if not record.role or not self.unsettled:
            return  # the server settles incoming messages as soon as their outcome is known
        first = record.first or 0
        last = first if record.last is None else record.last
        tags = []
        for link, tag in self.unsettled.pop_range(first, last):
            del link.unacked[tag]
            tags.append(tag)
        outcome = records.record_of(record.state) if isinstance(record.state, Described) else None
        cause, requeue = _settlement(outcome)
        if isinstance(outcome, records.Modified) and outcome.message_annotations:
            self._annotate(tags, outcome.message_annotations)
        if tags and cause == "ack":
            self.model.accept(tags)
        else:
            credit.settle(self.model, tags, cause, requeue)
        if not record.settled:
            self.send_record(Disposition(False, first, record.last, True, record.state))

    def _annotate(self, tags: list[int], added: dict[Any, Any]) -> None:
        if reason := annotation_key_error(added):
            raise ConditionError(INVALID_FIELD, reason)
        credit.annotate(self.model, tags, annotator(added, len(tags)))

    def on_detach(self, record: Detach) -> None:
        """Handle `detach`, sent either on the client's initiative or in reply to the server's."""
        if record.handle in self.links:
            self._remove(self.links[record.handle])
            self.send_record(Detach(record.handle, record.closed))
        else:
            self.detached_handles.discard(record.handle)

    def on_end(self) -> None:
        """Handle `end`, sent either on the client's initiative or in reply to the server's."""
        if not self.ended:
            self.drain()
            self.close()
            self.send_record(End())

    # -- Events from the model

    def drain(self) -> None:
        """Handle the connection's pending deliveries and events, but flush only this session."""
        self.connection.dispatch()
        self.flush()

    def deliver(self, entry: Entry) -> None:
        """Pass a delivery to its link. The consumer tag is the link's handle."""
        assert entry.consumer is not None
        link = self.links.get(int(entry.consumer.tag))
        if link is not None:
            link.deliver(entry)

    def cancelled(self, event: Cancelled) -> None:
        """Detach the link of a consumer that the broker has cancelled."""
        link = self.links.get(int(event.consumer_tag))
        if link is not None:
            link.cancelled()

    def queue_deleted(self, link: Link) -> None:
        """Detach a link whose queue was deleted."""
        self.detach(link, ConditionError("amqp:resource-deleted", "the link's queue was deleted"))

    def returned(self, _: Returned) -> None:
        """Record that the next message to be confirmed was unroutable."""
        self._returned = True

    def confirmed(self, event: Confirmed) -> None:
        """Queue dispositions for one confirmed message, or for several with `multiple`."""
        outcome: Record = ACCEPTED if event.ok else REJECTED
        if self._returned:
            outcome, self._returned = RELEASED, False
        tags: Iterable[int] = (event.tag,)
        if event.multiple:
            tags = [each for each in self.unconfirmed if each <= event.tag]
        outcomes = self._outcomes
        for tag in tags:
            if tag not in self.unconfirmed:
                continue
            link, delivery = self.unconfirmed.pop(tag)
            if outcomes and outcomes[-1].state is outcome and delivery == self._last_confirmed + 1:
                outcomes[-1].last = delivery  # one frame covers consecutive equal outcomes
            else:
                outcomes.append(Disposition(True, delivery, settled=True, state=outcome))
            self._last_confirmed = delivery
            link.pending -= 1
            link.renew_credit()

    def flush(self) -> None:
        """Send the queued dispositions, then flush every link."""
        self._send_outcomes()
        self._update_congestion()
        for link in tuple(self.links.values()):
            link.flush()

    def _update_congestion(self) -> None:
        if self.congested is not (self._backlog > DELIVERY_WINDOW):
            self.congested = not self.congested
            for link in self.links.values():
                link.grant_credit()
            self.connection.owner.wake()

    def _send_outcomes(self) -> None:
        outcomes, self._outcomes = self._outcomes, []
        for outcome in outcomes:
            self.send_record(outcome)

    # -- Output

    def send_record(self, record: Record) -> None:
        """Send a performative to the client, unless the session has ended."""
        if not self.ended:
            data = frame(self.number, record.encoded())
            self.connection.reply_bytes += len(data)
            self.connection.out.append(data)

    def log(self, event: str, reason: str | None) -> None:
        """Write an event to the server log."""
        self.connection.owner.log(event, reason=reason, user=self.connection.user)

    def enqueue_flow(self, link: Link, flow: Flow) -> None:
        """Send a link's `flow` frame after the deliveries that are already waiting."""
        self._waiting.append(_PendingFlow(link, flow))
        self._add_backlog(PENDING_BYTES)
        self._send_waiting()

    def send_flow(self, flow: Flow) -> None:
        """Fill in the session's window fields and send a `flow` frame immediately."""
        flow.next_incoming_id, flow.incoming_window = self._next_incoming_id, self._incoming_window
        flow.next_outgoing_id, flow.outgoing_window = self._next_outgoing_id, UNLIMITED
        self.send_record(flow)

    def send(self, link: Link, tag: int, settled: bool, message: bytes) -> None:
        """Send a message as the client's window allows. `tag` is the model's delivery tag, or 0."""
        pending = _PendingTransfer(link, tag, settled, message)
        if self._waiting or not self._remote_window or self._transfer(pending):
            self._waiting.append(pending)
            self._add_backlog(PENDING_BYTES + len(message))
            self._send_waiting()

    def _send_waiting(self) -> None:
        waiting = self._waiting
        while waiting:
            first = waiting[0]
            if first.link.detached:
                pass  # dropped only here, so that detaching does not scan the backlog
            elif isinstance(first, _PendingFlow):
                self.send_flow(first.flow)
            elif not self._remote_window:
                return
            elif self._transfer(first):
                continue
            self._add_backlog(-PENDING_BYTES - len(waiting.popleft().message))

    def _add_backlog(self, size: int) -> None:
        self._backlog += size
        self.connection.backlog += size

    def _transfer(self, pending: _PendingTransfer) -> bool:
        """Send the next frame of a message, and return whether more frames follow."""
        if not pending.at:  # assigned this late because IDs must have no gaps (2.6.12)
            pending.delivery = self._next_delivery
            self._next_delivery = (pending.delivery + 1) % SERIAL_MODULUS
            pending.link.on_sent(pending.delivery, pending.tag)
        tag = pending.tag.to_bytes(4 if pending.tag < SERIAL_MODULUS else 8, "big")
        head = records.transfer_head(
            pending.link.handle, pending.delivery, tag, pending.settled, more=False
        )
        start = pending.at
        pending.at += (self.connection.frame_max or UNLIMITED) - len(head) - 8
        more = pending.at < len(pending.message)
        if more:
            head = records.transfer_head(
                pending.link.handle, pending.delivery, tag, pending.settled, more
            )
        self._next_outgoing_id = (self._next_outgoing_id + 1) % SERIAL_MODULUS
        self._remote_window -= 1
        self.connection.out.append(frame(self.number, head + pending.message[start : pending.at]))
        return more

    # -- Closing

    def detach(self, link: Link, error: AMQPError) -> None:
        """Detach a link with an error."""
        record = error_record(error)
        self.log("link closed", record.description)
        self.model.connection._record_error("channel", error)
        self.detached_handles.add(link.handle)
        self._remove(link)
        self._send_outcomes()
        self.send_record(Detach(link.handle, closed=True, error=record))

    def _remove(self, link: Link) -> None:
        """Remove a link, delete its dynamic queue and drop its unsent frames."""
        del self.links[link.handle]
        link.detached = True
        link.discard_input()
        link.close()
        self.delete_dynamic(link.dynamic_queue)
        self._send_waiting()

    def end(self, error: AMQPError) -> None:
        """End the session with an error."""
        if self.ended:
            return
        record = error_record(error)
        self.log("session closed", record.description)
        self.model.connection._record_error("channel", error)
        self.flush()
        self.send_record(End(record))
        self.ended = True
        self.close()

    def delete_dynamic(self, queue: BaseQueue | None) -> None:
        """Delete a link's temporary queue or direct reply-to address, if it has one."""
        vhost = self.model.vhost
        if queue is None or queue.deleted:
            return
        if queue.stores_messages:
            vhost.remove_queue(queue)
        else:
            del vhost.replies[queue.name]
            queue.delete()

    def close(self) -> None:
        """Close the model channel and release all links, without notifying the client."""
        self.model.close()
        for link in self.links.values():
            link.discard_input()
            self.delete_dynamic(link.dynamic_queue)
        self.links.clear()
        self.unsettled = Unsettled()
        self.unconfirmed.clear()
        self._waiting.clear()
        self._add_backlog(-self._backlog)


def _settlement(outcome: Record | None) -> tuple[str, bool]:
    """Map an outcome to a settlement cause and a requeue flag. Raises `ConditionError`."""
    if isinstance(outcome, records.Accepted):
        return "ack", False
    if isinstance(outcome, records.Rejected):
        return "reject", False
    if isinstance(outcome, records.Released):
        return "nack", True
    if isinstance(outcome, records.Modified):
        failed = "reject" if outcome.delivery_failed else "nack"
        return failed, not outcome.undeliverable_here
    raise ConditionError(INVALID_FIELD, f"Unrecognised state: {outcome} in DISPOSITION")
