"""One session: its links, its windows, and what became of deliveries in both directions.

Source: AMQP 1.0 part 2, 2.5 and 2.6; RabbitMQ's `rabbit_amqp_session`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from ...errors import AMQPError, ConnectionForced
from ...events import Cancelled, Confirmed, Returned
from ...model import credit
from ...model.channel import Channel
from ...model.queues import BaseQueue, Entry
from ...wire.amqp1 import records
from ...wire.amqp1.frames import frame
from ...wire.amqp1.records import Begin, Detach, Disposition, End, Flow, Record, Transfer
from ...wire.amqp1.sections import reserved
from ...wire.amqp1.values import Described
from ..protocol import ServerConnection
from .conditions import INVALID_FIELD, NOT_ALLOWED, Refusal, error_record
from .conversion import annotated

ACCEPTED, REJECTED, RELEASED = records.Accepted(), records.Rejected(), records.Released()
WINDOW = 4000
"""Transfers that a client may send before it hears that more are wanted."""
LINKS = 256
"""Links that a session may have at one time (RabbitMQ's `link_max_per_session`)."""
NUMBERS = 1 << 32
"""Numbers of deliveries and transfers begin anew behind it."""
UNLIMITED = NUMBERS - 1
UNSETTLED, SETTLED = 0, 1
"""`snd-settle-mode`: all that is sent on a link needs an answer, or nothing does."""


class Link:
    """One link, as its session sees it. Each kind of link overrides what concerns it."""

    def __init__(self, session: Session, asked: records.Attach) -> None:
        self.session = session
        self.name = asked.name
        self.handle = asked.handle or 0
        self._count = 0
        """Deliveries so far, and those that the client wanted and that were not there."""
        self._credit = 0
        self.pending = 0
        """Messages from the client whose outcome is not known yet."""
        self.own_queue: BaseQueue | None = None
        """The queue or direct reply-to address that was made for the link, and goes with it."""

    def renew(self) -> None:
        """Let the client send more, if it may need that."""

    def transfer(self, record: Transfer, payload: bytes) -> None:
        """A message came, or a piece of one. Raises AMQPError, which ends the link."""
        raise Refusal(NOT_ALLOWED, "this link goes the other way")

    def flow(self, said: Flow) -> None:
        """The client says how much it takes, or has."""

    def deliver(self, entry: Entry) -> None:
        """A queue has a message for the client."""

    def sent(self, delivery: int, tag: int) -> None:
        """A message with a tag of the model leaves, as the delivery of that number."""

    def settle_up(self) -> None:
        """Everything that was dealt is on its way."""

    def close(self) -> None:
        """The link is gone."""


@dataclass(slots=True)
class _Waiting:
    """A message of which the client has not had room for all."""

    link: Link
    tag: int
    settled: bool
    message: bytes
    at: int = 0
    """Bytes of it that were sent."""
    delivery: int = 0
    """Its number, once the first of them were."""


class Session:
    """A session on a channel of the model, called under the broker's lock.

    The `on_` methods take the client's records. An AMQPError that they raise ends the session.
    """

    def __init__(self, connection: ServerConnection, model: Channel, begin: Begin) -> None:
        self.connection = connection
        self.number = model.number
        self.model = model
        model.confirm_select()
        self.links: dict[int, Link] = {}
        """By their handles, which are the client's in both directions."""
        self.left: set[int] = set()
        """Handles of links that the server has ended and the client not yet."""
        self.ended = False
        """Whether the server ended the session: all is ignored until the client has done so."""
        self._coming = begin.next_outgoing_id or 0
        """The number of the next transfer that comes."""
        self._window = WINDOW
        """How many more may come."""
        self._going = 0
        """The number of the next transfer that goes."""
        self._room = begin.incoming_window or 0
        """How many more the client takes."""
        self._waiting: deque[_Waiting | Flow] = deque()
        """Messages that the client has no room for, and what comes behind them."""
        self._next_delivery = 0
        self.unsettled: dict[int, tuple[Link, int]] = {}
        """Deliveries by their numbers: the link, and the tag in the model."""
        self.unconfirmed: dict[int, tuple[Link, int]] = {}
        """Messages that came, by their numbers in the model: the link, and that of the delivery."""
        self._outcomes: list[Disposition] = []
        """What has become of messages that came, and was not said yet."""
        self._last_confirmed = 0
        """The delivery with which the last of them ends."""
        self._returned = False
        """Whether no queue took the message that is confirmed next."""
        answer = Begin(
            remote_channel=self.number,
            next_outgoing_id=0,
            incoming_window=WINDOW,
            outgoing_window=UNLIMITED,
            handle_max=LINKS - 1,
        )
        self.say(answer)

    # -- in

    def on_transfer(self, record: Transfer, payload: bytes) -> None:
        """A message, or a piece of one. An error ends only its link."""
        self._coming = (self._coming + 1) % NUMBERS
        self._window -= 1
        if self._window <= WINDOW // 2:
            self._window = WINDOW
            self.flow(Flow())
        handle = record.handle
        link = None if handle is None else self.links.get(handle)
        if link is None:
            self._check_left(handle)
            return
        try:
            link.transfer(record, payload)
        except ConnectionForced:
            raise
        except AMQPError as error:
            self.detach(link, error)

    def _check_left(self, handle: int | None) -> None:
        """A handle without a link is an error, unless the client cannot know yet that it ended."""
        if handle not in self.left:
            raise Refusal("amqp:session:unattached-handle", f"Unattached link handle: {handle}")

    def on_flow(self, said: Flow) -> None:
        """The client says how much it takes, in the session and maybe on one link."""
        self.connection.drain()  # what was dealt counts
        ahead = (self._going - (said.next_incoming_id or 0)) % NUMBERS
        self._room = max((said.incoming_window or 0) - ahead, 0)
        if said.next_outgoing_id is not None:
            self._coming = said.next_outgoing_id
        self._send_waiting()
        if said.handle is None:
            if said.echo:
                self.flow(Flow())
        elif said.handle in self.links:
            self.links[said.handle].flow(said)
        else:
            self._check_left(said.handle)

    def on_disposition(self, said: Disposition) -> None:
        """The client says what became of a range of deliveries."""
        if not said.role or not self.unsettled:
            return  # what the client sent is settled here as soon as its outcome is known
        first = said.first or 0
        last = first if said.last is None else said.last
        count = (last - first) % NUMBERS + 1
        if count <= len(self.unsettled):
            numbers: Iterable[int] = [(first + each) % NUMBERS for each in range(count)]
        else:
            numbers = [each for each in self.unsettled if (each - first) % NUMBERS < count]
        tags = [self.unsettled.pop(each)[1] for each in numbers if each in self.unsettled]
        outcome = records.record_of(said.state) if isinstance(said.state, Described) else None
        cause, requeue = _settlement(outcome)
        if isinstance(outcome, records.Modified) and outcome.message_annotations:
            self._annotate(tags, outcome.message_annotations)
        if tags and cause == "ack":
            self.model.accept(tags)
        else:
            credit.settle(self.model, tags, cause, requeue)
        if not said.settled:
            self.say(Disposition(False, first, said.last, True, said.state))

    def _annotate(self, tags: list[int], added: dict[Any, Any]) -> None:
        if reason := reserved(added):
            raise Refusal(INVALID_FIELD, reason)
        credit.annotate(self.model, tags, lambda message: annotated(message, added))

    def on_detach(self, said: Detach) -> None:
        """The client ends a link, or answers that the server has."""
        if said.handle in self.links:
            self._remove(self.links[said.handle])
            self.say(Detach(said.handle, said.closed))
        else:
            self.left.discard(said.handle)

    def on_end(self) -> None:
        """The client ends the session, or answers that the server has."""
        if not self.ended:
            self.connection.drain()
            self.close()
            self.say(End())

    # -- what the model tells

    def deliver(self, entry: Entry) -> None:
        """A consumer of this session got something. Its tag is the handle of its link."""
        assert entry.consumer is not None
        link = self.links.get(int(entry.consumer.tag))
        if link is not None:
            link.deliver(entry)

    def cancelled(self, event: Cancelled) -> None:
        """The broker ended a consumer."""
        link = self.links.get(int(event.consumer_tag))
        if link is not None:
            self.queue_deleted(link)

    def queue_deleted(self, link: Link) -> None:
        """A link has led to a queue that is gone."""
        self.detach(link, Refusal("amqp:resource-deleted", "the queue is gone"))

    def returned(self, _: Returned) -> None:
        """No queue took a message; that it is confirmed comes next."""
        self._returned = True

    def confirmed(self, event: Confirmed) -> None:
        """It is known what became of a message, or of all up to it."""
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
                outcomes[-1].last = delivery  # one frame for a run of the same outcome
            else:
                outcomes.append(Disposition(True, delivery, settled=True, state=outcome))
            self._last_confirmed = delivery
            link.pending -= 1
            link.renew()

    def settle_up(self) -> None:
        """Say what became of messages, and how far links were drained."""
        self._say_outcomes()
        for link in tuple(self.links.values()):
            link.settle_up()

    def _say_outcomes(self) -> None:
        outcomes, self._outcomes = self._outcomes, []
        for outcome in outcomes:
            self.say(outcome)

    # -- out

    def say(self, record: Record) -> None:
        """Send a record to the client."""
        if not self.ended:
            data = frame(self.number, record.encoded())
            self.connection.weight += len(data)
            self.connection.out.append(data)

    def log(self, event: str, reason: str | None) -> None:
        """Write into the log of the server."""
        self.connection.outlet.told(event, reason=reason, user=self.connection.user)

    def report(self, flow: Flow) -> None:
        """Say how far a link has delivered, behind those deliveries."""
        self._waiting.append(flow)
        self._send_waiting()

    def flow(self, flow: Flow) -> None:
        """Say how much may be sent."""
        flow.next_incoming_id, flow.incoming_window = self._coming, self._window
        flow.next_outgoing_id, flow.outgoing_window = self._going, UNLIMITED
        self.say(flow)

    def send(self, link: Link, tag: int, settled: bool, message: bytes) -> None:
        """Send a message as soon as the client has room; `tag` is that of the model, or 0."""
        self._waiting.append(_Waiting(link, tag, settled, message))
        self._send_waiting()

    def _send_waiting(self) -> None:
        waiting = self._waiting
        while waiting:
            first = waiting[0]
            if isinstance(first, Flow):
                self.flow(first)
            elif not self._room:
                return
            elif self._transfer(first):
                continue
            waiting.popleft()

    def _transfer(self, it: _Waiting) -> bool:
        """Send the next frame of a message; whether more follow."""
        if not it.at:  # numbers have no gaps (2.6.12), whatever is not sent after all
            it.delivery = self._next_delivery
            self._next_delivery = (it.delivery + 1) % NUMBERS
            it.link.sent(it.delivery, it.tag)
        tag = it.tag.to_bytes(4 if it.tag < NUMBERS else 8, "big")
        head = records.transfer_head(it.link.handle, it.delivery, tag, it.settled, more=False)
        start = it.at
        it.at += (self.connection.frame_max or UNLIMITED) - len(head) - 8
        more = it.at < len(it.message)
        if more:
            head = records.transfer_head(it.link.handle, it.delivery, tag, it.settled, more)
        self._going = (self._going + 1) % NUMBERS
        self._room -= 1
        self.connection.out.append(frame(self.number, head + it.message[start : it.at]))
        return more

    # -- the end

    def detach(self, link: Link, error: AMQPError) -> None:
        """The server ends a link."""
        record = error_record(error)
        self.log("link closed", record.description)
        self.left.add(link.handle)
        self._remove(link)
        self._say_outcomes()
        self.say(Detach(link.handle, closed=True, error=record))

    def _remove(self, link: Link) -> None:
        """A link is gone: what waits for it is not sent."""
        del self.links[link.handle]
        link.close()
        self.delete_dynamic(link.own_queue)
        self._waiting = deque(
            each
            for each in self._waiting
            if (each if isinstance(each, Flow) else each.link).handle != link.handle
        )
        self._send_waiting()

    def end(self, error: AMQPError) -> None:
        """The server ends the session."""
        if self.ended:
            return
        record = error_record(error)
        self.log("session closed", record.description)
        self.settle_up()
        self.say(End(record))
        self.ended = True
        self.close()

    def delete_dynamic(self, queue: BaseQueue | None) -> None:
        """Delete what was made for a link, if there is such a thing."""
        vhost = self.model.vhost
        if queue is None or queue.deleted:
            return
        if queue.keeps:
            vhost.remove_queue(queue)
        else:
            del vhost.replies[queue.name]
            queue.delete()

    def close(self) -> None:
        """Leave the broker, without a word to the client."""
        self.model.close()
        for link in self.links.values():
            self.delete_dynamic(link.own_queue)
        self.links.clear()
        self.unsettled.clear()
        self.unconfirmed.clear()
        self._waiting.clear()


def _settlement(outcome: Record | None) -> tuple[str, bool]:
    """How an outcome settles a delivery: the cause, and whether it goes back. Raises Refusal."""
    if isinstance(outcome, records.Accepted):
        return "ack", False
    if isinstance(outcome, records.Rejected):
        return "reject", False
    if isinstance(outcome, records.Released):
        return "nack", True
    if isinstance(outcome, records.Modified):
        failed = "reject" if outcome.delivery_failed else "nack"
        return failed, not outcome.undeliverable_here
    raise Refusal(INVALID_FIELD, f"Unrecognised state: {outcome} in DISPOSITION")
