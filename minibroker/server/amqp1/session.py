"""One session: its links, its windows, and what became of deliveries in both directions.

Source: AMQP 1.0 part 2, 2.5 and 2.6; RabbitMQ's `rabbit_amqp_session`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from ...errors import AMQPError, ConnectionForced
from ...model import credit
from ...wire.amqp1.frames import frame
from ...wire.amqp1.records import (
    Accepted,
    Attach,
    Begin,
    Detach,
    Disposition,
    End,
    Flow,
    Modified,
    Record,
    Rejected,
    Released,
    Transfer,
    of,
    transfer_head,
)
from ...wire.amqp1.values import Described
from .attaching import attached
from .conditions import (
    HANDLE_IN_USE,
    INVALID_FIELD,
    RESOURCE_DELETED,
    UNATTACHED_HANDLE,
    Refusal,
    SessionRefusal,
    told,
)
from .consumer import ConsumerLink
from .conversion import annotated
from .link import NUMBERS

if TYPE_CHECKING:
    from ...events import Cancelled, Confirmed, Returned
    from ...model.channel import Channel
    from ...model.queues import Entry
    from ...wire.amqp1.records import Error
    from .connection import AMQP1Connection
    from .link import Link
    from .publisher import PublisherLink

ACCEPTED, REJECTED, RELEASED = Accepted(), Rejected(), Released()
WINDOW = 4000
"""Transfers that a client may send before it hears that more are wanted."""
LINKS = 256
"""Links that a session may have at one time (RabbitMQ's `link_max_per_session`)."""
UNLIMITED = (1 << 32) - 1


class Session:
    """See the module. Under the broker's lock."""

    def __init__(self, connection: AMQP1Connection, model: Channel, begin: Begin) -> None:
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
        self._waiting: deque[bytes | Flow] = deque()
        """Frames of transfers that the client has no room for, and what comes behind them."""
        self._next_delivery = 0
        self.unsettled: dict[int, tuple[ConsumerLink, int]] = {}
        """Deliveries by their numbers: the link, and the tag in the model."""
        self.unconfirmed: dict[int, tuple[PublisherLink, int]] = {}
        """Messages that came, by their numbers in the model: the link, and that of the delivery."""
        self._outcomes: list[tuple[int, Record]] = []
        """What has become of messages that came, and was not said yet."""
        self._returned = False
        """Whether no queue took the message that is confirmed next."""
        connection.say(
            self.number,
            Begin(
                remote_channel=self.number,
                next_outgoing_id=0,
                incoming_window=WINDOW,
                outgoing_window=UNLIMITED,
                handle_max=LINKS - 1,
            ),
        )

    # -- in

    def take(self, record: Record, payload: bytes) -> None:
        """Something came for this session."""
        if isinstance(record, End):
            if not self.ended:
                self.connection.drain()
                self.model.close()
                self.say(End())
            del self.connection.sessions[self.number]
            return
        if self.ended:
            return
        try:
            if isinstance(record, Transfer):
                self._transfer(record, payload)
                return
            handle = _HANDLERS.get(type(record))
            if handle is None:
                name = type(record).__name__.lower()
                raise SessionRefusal("amqp:not-allowed", f"Unexpected frame {name}")
            handle(self, record)
        except ConnectionForced:
            raise
        except (AMQPError, Refusal) as error:
            self.end(told(error))

    def _transfer(self, record: Transfer, payload: bytes) -> None:
        self._coming = (self._coming + 1) % NUMBERS
        self._window -= 1
        if self._window <= WINDOW // 2:
            self._window = WINDOW
            self.flow(Flow())
        handle = record.handle
        link = None if handle is None else self.links.get(handle)
        if link is not None:
            try:
                link.transfer(record, payload)
            except (ConnectionForced, SessionRefusal):
                raise
            except (AMQPError, Refusal) as error:
                self.detach(link, told(error))
        elif handle not in self.left:
            raise SessionRefusal(UNATTACHED_HANDLE, f"Unattached link handle: {handle}")

    def _attach(self, asked: Attach) -> None:
        handle = asked.handle
        if handle is None or asked.name is None or asked.role is None:
            raise SessionRefusal(INVALID_FIELD, "attach without a name, a handle or a role")
        if handle in self.links:
            raise SessionRefusal(HANDLE_IN_USE, f"handle {handle} has a link already")
        if handle >= LINKS:
            raise SessionRefusal(
                "amqp:resource-limit-exceeded", f"handle {handle} > handle-max {LINKS - 1}"
            )
        self.left.discard(handle)
        try:
            link, answer = attached(self, asked)
        except (ConnectionForced, SessionRefusal):
            raise
        except (AMQPError, Refusal) as error:  # a link without an end is a refusal (2.6.3)
            self.say(Attach(asked.name, handle, not asked.role, initial_delivery_count=0))
            self.left.add(handle)
            self.say(Detach(handle, closed=True, error=told(error)))
            return
        self.links[handle] = link
        self.say(answer)
        link.begin()

    def filter_refused(self, reason: str) -> None:
        """A client hears only that a filter is none; the log says why."""
        self.connection.outlet.told("filter refused", reason=reason, user=self.connection.user)

    def _flow(self, said: Flow) -> None:
        self.connection.drain()  # what was dealt counts
        ahead = (self._going - (said.next_incoming_id or 0)) % NUMBERS
        self._room = max((said.incoming_window or 0) - ahead, 0)
        if said.next_outgoing_id is not None:
            self._coming = said.next_outgoing_id
        self._send_waiting()
        if said.handle is None:
            if said.echo:
                self.flow(Flow())
            return
        link = self.links.get(said.handle)
        if link is not None:
            link.flow(said)
        elif said.handle not in self.left:
            raise SessionRefusal(UNATTACHED_HANDLE, f"Unattached link handle: {said.handle}")

    def _disposition(self, said: Disposition) -> None:
        if not said.role:
            return  # of what the client sent: that is settled here as soon as it is known
        first = said.first or 0
        last = first if said.last is None else said.last
        count = (last - first) % NUMBERS + 1
        if count <= len(self.unsettled):
            numbers: Iterable[int] = [(first + each) % NUMBERS for each in range(count)]
        else:
            numbers = [each for each in self.unsettled if (each - first) % NUMBERS < count]
        tags = [self.unsettled.pop(each)[1] for each in numbers if each in self.unsettled]
        outcome = of(said.state) if isinstance(said.state, Described) else None
        cause, requeue = _settlement(outcome)
        if isinstance(outcome, Modified) and outcome.message_annotations:
            self._annotate(tags, outcome.message_annotations)
        if cause == "ack":
            self.model.accept(tags)
        else:
            credit.settle(self.model, tags, cause, requeue)
        if not said.settled:
            self.say(Disposition(False, first, said.last, True, said.state))

    def _annotate(self, tags: list[int], added: dict[Any, Any]) -> None:
        if other := [name for name in added if not str(name).startswith("x-")]:
            raise SessionRefusal(INVALID_FIELD, f"annotations are called 'x-...', not {other}")
        credit.annotate(self.model, tags, lambda message: annotated(message, added))

    def _detach(self, said: Detach) -> None:
        handle = said.handle
        if handle in self.left:
            self.left.discard(handle)
            return
        link = None if handle is None else self.links.pop(handle, None)
        if link is None:
            raise SessionRefusal(UNATTACHED_HANDLE, f"Unattached link handle: {handle}")
        self._drop(link)
        self.say(Detach(handle, closed=True))

    # -- what the model tells

    def deliver(self, entry: Entry) -> None:
        """A consumer of this session got something."""
        assert entry.consumer is not None
        link = self.links.get(int(entry.consumer.tag))
        if isinstance(link, ConsumerLink) and link.consumer is entry.consumer:
            link.deliver(entry)

    def cancelled(self, event: Cancelled) -> None:
        """The broker ended a consumer."""
        link = self.links.get(int(event.consumer_tag))
        if link is not None:
            self.queue_deleted(link)

    def queue_deleted(self, link: Link) -> None:
        """A link has led to a queue that is gone."""
        self.detach(link, told(Refusal(RESOURCE_DELETED, "the queue is gone")))

    def came_back(self, _: Returned) -> None:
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
        for tag in tags:
            found = self.unconfirmed.pop(tag, None)
            if found is not None:
                link, delivery = found
                self._outcomes.append((delivery, outcome))
                link.pending -= 1
                link.renew()

    def settle_up(self) -> None:
        """Say what became of messages, in few frames, and how far links were drained."""
        outcomes, self._outcomes = self._outcomes, []
        first = last = -1
        state: Record | None = None
        for delivery, outcome in outcomes:
            if delivery == last + 1 and outcome is state:
                last = delivery
                continue
            self._say_outcome(first, last, state)
            first = last = delivery
            state = outcome
        self._say_outcome(first, last, state)
        for link in tuple(self.links.values()):
            link.settle_up()

    def _say_outcome(self, first: int, last: int, state: Record | None) -> None:
        if state is not None:
            self.say(Disposition(True, first, None if first == last else last, True, state))

    # -- out

    def say(self, record: Record) -> None:
        """A record for the client."""
        if not self.ended:
            self.connection.say(self.number, record)

    def flow(self, flow: Flow) -> None:
        """Say how much may be sent, behind what was delivered before."""
        if self._waiting:
            self._waiting.append(flow)
            return
        flow.next_incoming_id, flow.incoming_window = self._coming, self._window
        flow.next_outgoing_id, flow.outgoing_window = self._going, UNLIMITED
        self.say(flow)

    def send(self, handle: int, tag: bytes, settled: bool, message: bytes) -> int:
        """Send a message, in as many frames as it needs, and return the number of the delivery."""
        delivery = self._next_delivery
        self._next_delivery = (delivery + 1) % NUMBERS
        head = transfer_head(handle, delivery, tag, settled, more=False)
        most = (self.connection.frame_max or UNLIMITED) - len(head) - 8
        if len(message) <= most:
            self._put(frame(self.number, head + message))
            return delivery
        for at in range(0, len(message), most):
            more = at + most < len(message)
            head = transfer_head(handle, delivery, tag, settled, more)
            self._put(frame(self.number, head + message[at : at + most]))
        return delivery

    def _put(self, data: bytes) -> None:
        if self._waiting or not self._room:
            self._waiting.append(data)
        else:
            self._sent(data)

    def _sent(self, data: bytes) -> None:
        self._going = (self._going + 1) % NUMBERS
        self._room -= 1
        self.connection.out.append(data)

    def _send_waiting(self) -> None:
        waiting, self._waiting = self._waiting, deque()
        while waiting:
            if isinstance(waiting[0], Flow):
                self.flow(waiting.popleft())  # type: ignore[arg-type]  # it is one
            elif self._room:
                self._sent(waiting.popleft())  # type: ignore[arg-type]  # it is bytes
            else:
                break
        self._waiting = waiting

    # -- the end

    def detach(self, link: Link, error: Error) -> None:
        """The server ends a link."""
        self.connection.outlet.told(
            "link closed", reason=error.description, user=self.connection.user
        )
        del self.links[link.handle]
        self.left.add(link.handle)
        self._drop(link)
        self.settle_up()
        self.say(Detach(link.handle, closed=True, error=error))

    def _drop(self, link: Link) -> None:
        """A link is gone: what it had and was not settled goes back to its queue."""
        if isinstance(link, ConsumerLink):
            mine = [each for each, (owner, _) in self.unsettled.items() if owner is link]
            for delivery in mine:
                del self.unsettled[delivery]
        link.close()

    def end(self, error: Error) -> None:
        """The server ends the session."""
        if self.ended:
            return
        self.connection.outlet.told(
            "session closed", reason=error.description, user=self.connection.user
        )
        self.settle_up()
        self.say(End(error))
        self.ended = True
        self.links.clear()
        self.unsettled.clear()
        self.unconfirmed.clear()
        self._waiting.clear()
        self.model.close()


def _settlement(outcome: Record | None) -> tuple[str, bool]:
    """How an outcome settles a delivery: the cause, and whether it goes back. Raises Refusal."""
    if isinstance(outcome, Accepted):
        return "ack", False
    if isinstance(outcome, Rejected):
        return "reject", False
    if isinstance(outcome, Released):
        return "nack", True
    if isinstance(outcome, Modified):
        failed = "reject" if outcome.delivery_failed else "nack"
        return failed, not outcome.undeliverable_here
    raise SessionRefusal(INVALID_FIELD, f"Unrecognised state: {outcome} in DISPOSITION")


_HANDLERS: dict[type[Record], Callable[[Session, Any], None]] = {
    Attach: Session._attach,
    Detach: Session._detach,
    Disposition: Session._disposition,
    Flow: Session._flow,
}
