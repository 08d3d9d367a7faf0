"""The channels and the outbox of a connection to a broker under test.

They tell its recorder what is done, and faults happen there.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from copy import copy
from typing import Any, Literal, cast

from ...events import ChannelClosed, Confirmed, Returned
from ...model import credit
from ...model.channel import Channel, DeclareOk, GetOk
from ...model.connection import Connection, Event
from ...model.exchanges import DelayedExchange
from ...model.message import Message, copied
from ...model.queues import BaseQueue, Consumer, Entry, Queue
from ...model.settlement import Settlement
from ...model.transaction import Destinations, Transaction
from ..watching import RecordingWatcher, tells_errors
from ..watching.messages import original_of
from .case import Case, ConfirmOutcome
from .faults import Faults
from .faulty_socket import socket_of


def reordered(queue: Queue, entries: Sequence[Entry], order: Sequence[int]) -> list[Entry]:
    """Copies of entries that were handed out, which go back in that order; a single one goes
    behind the next one that is ready.

    Copies, because an entry that was handed out does not change any more. Queues go by the number
    of an entry, by its delivery tag or by the order in which they get them.
    """
    made = [copy(entries[number]) for number in order]
    places = sorted((entry.seq, entry.tag) for entry in entries)
    for entry, (seq, tag) in zip(made, places, strict=True):
        entry.seq, entry.tag = seq, tag
    following = queue.ready.take() if len(made) == 1 else None
    if following is not None:
        following.seq, made[0].seq = made[0].seq, following.seq
        queue.ready.put_back(following)
    return made


@tells_errors
class FaultyChannel(Channel):
    """As `Channel`, on a connection with a `FaultyOutbox`."""

    __slots__ = ("again", "fates", "faults", "recorder", "unconfirmed", "watcher")

    def __init__(self, connection: Connection, number: int) -> None:
        self.faults = cast("FaultyOutbox", connection.outbox).faults
        self.watcher = cast("RecordingWatcher", connection.vhost.watcher)
        self.recorder = self.watcher.recorder
        self.fates: dict[int, Case] = {}
        """Publishes whose confirms are not to be written as they are, by tag."""
        self.unconfirmed: set[int] = set()
        """Tags that the log confirms later, many at one time."""
        self.again: set[int] = set()
        """Delivery tags of what comes once more when it is acked."""
        super().__init__(connection, number)

    def choose_path(self) -> None:
        """The path that tells `put` of everything is not the fast one."""
        super().choose_path()
        self.plain = False

    # -- publishing

    def put(self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool) -> int:
        """A message was checked and routed."""
        if self.confirms and self.journal is not None:
            self.unconfirmed.add(self.published + 1)
        case = self._published(message, queues, mandatory)
        if case is None:
            return super().put(message, queues, mandatory)
        if self.confirms and case.fate is not None:
            self.fates[self.published + 1] = case
        tag = super().put(message, () if case.dropped else queues, mandatory and not case.dropped)
        self._finish(case, message, queues)
        return tag

    def publish_all(
        self, transaction: Transaction, published: list[tuple[Message, Destinations]]
    ) -> bool:
        """A transaction is committed: of each message is told just before it goes its way."""
        accepted = True
        hit: list[tuple[Case, Message, tuple[BaseQueue, ...]]] = []
        for message, way in published:
            queues = transaction.queues_of(message, way)
            case = self._published(message, queues, way.mandatory)
            if case is not None:
                hit.append((case, message, queues))
            if case is None or not case.dropped:
                accepted = super().publish_all(transaction, [(message, way)]) and accepted
        for case, message, queues in hit:
            accepted = accepted and case.fate is not ConfirmOutcome.NACKED
            self._finish(case, message, queues)
        return accepted

    def _published(
        self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool
    ) -> Case | None:
        """Tell of a message that is about to go its way, and of what a fault does to it."""
        self.watcher.published(self, message, queues, mandatory)
        if not self.faults.at["publish"]:
            return None
        names = tuple(queue.name for queue in queues)
        route = message.exchange, message.routing_key
        case = self.faults.hit(Case("publish", self.connection, self, *route, names, message))
        if case.dropped:
            how = "refused" if case.fate is ConfirmOutcome.NACKED else "lost"
            self.watcher.dropped(message, self.vhost.name, how)
        return case

    def _finish(self, case: Case, message: Message, queues: tuple[BaseQueue, ...]) -> None:
        if case.twice:
            again = self._copy_of(message)
            text = "published once more by a fault of the test"
            self.recorder.note(again, self.vhost.name, "published", text)
            self.vhost.dead_letters.deliver(again, queues)
        case.finish()

    def _copy_of(self, message: Message) -> Message:
        """The same message once more, on the same trail."""
        again = copied(message)
        self.recorder.name(self.recorder.trail(message, self.vhost.name), again)
        return again

    # -- confirms

    def answers(self, event: Confirmed) -> list[Confirmed]:
        """What is to be told now in place of a confirm."""
        tags = [event.tag]
        if event.multiple:
            tags = sorted(tag for tag in self.unconfirmed if tag <= event.tag)
        self.unconfirmed.difference_update(tags)
        if self.fates.keys().isdisjoint(tags):
            return [event]
        answers = (self._answer(tag, event.ok) for tag in tags)
        return [answer for answer in answers if answer is not None]

    def _answer(self, tag: int, ok: bool) -> Confirmed | None:
        case = self.fates.pop(tag, None)
        fate = None if case is None else case.fate
        if fate is ConfirmOutcome.LOST:
            return None
        ok = ok and fate is not ConfirmOutcome.NACKED
        answer = Confirmed(self, tag, multiple=False, ok=ok)
        if case is None or fate is not ConfirmOutcome.DELAYED:
            return answer
        self.faults.late_confirms.hold(answer, case.delay)
        return None

    # -- consuming

    def get(self, queue: str, no_ack: bool = False) -> GetOk | None:
        """Take the head of a queue."""
        with self.guard:
            self.watcher.getter = self
            try:
                got = super().get(queue, no_ack)
            finally:
                self.watcher.getter = None
            if got is not None and self.faults.at["get"]:
                self.faults.hit(self._about("get", got.entry)).finish()
            return got

    def _cancel_overdue(self, consumer: Consumer) -> None:
        self.recorder.errors.cancelled(self, consumer.tag)
        super()._cancel_overdue(consumer)

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Settle deliveries."""
        with self.guard:
            last = max(self.unacked, default=0) if multiple and not tag else tag
            self._ack_unless_lost(self.unacked.get(last), lambda: self._ack(tag, multiple))

    def accept(self, tags: Iterable[int]) -> None:
        """Settle deliveries of a client of AMQP 1.0."""
        with self.guard:
            there = [tag for tag in tags if tag in self.unacked]
            again = self.again.intersection(there)

            def settle() -> None:
                self._come_again(again)
                credit.settle(self, again, "nack", requeue=True)
                super(FaultyChannel, self).accept([tag for tag in there if tag not in again])

            self._ack_unless_lost(self.unacked[there[-1]] if there else None, settle)

    def _ack_unless_lost(self, entry: Entry | None, settle: Callable[[], None]) -> None:
        """A client acks this entry, and maybe others; a fault may see to it that nobody hears."""
        if entry is None or not self.faults.at["ack"]:
            settle()
            return
        case = self.faults.hit(self._about("ack", entry))
        if not case.dropped:
            settle()
        case.finish()

    def _ack(self, tag: int, multiple: bool) -> None:
        again = self.again.intersection(self._meant(tag, multiple)) if self.again else ()
        if again:
            settled = [each for each in self._meant(tag, multiple) if each not in again]
            self._come_again(again)
            for each in again:
                self.nack(each)
            if not settled:
                return
            tag = settled[-1]
        entry = None if multiple or self.transaction is not None else self.unacked.get(tag)
        super().ack(tag, multiple)
        if entry is not None and entry.queue.kind == "stream":
            self.watcher.answered(self, entry, "ack")

    def _come_again(self, tags: Collection[int]) -> None:
        """Deliveries that are acked go back to their queues, as a fault wants them twice."""
        self.again.difference_update(tags)
        for each in tags:
            entry = self.unacked[each]
            self.faults.copies.add((entry.queue, original_of(entry)))

    def settle(self, settlement: Settlement) -> None:
        """Deliveries are settled, but for single acks, or go back."""
        cases: list[Case] = []
        if settlement.requeue and self.faults.at["requeue"]:
            back: dict[BaseQueue, list[Entry]] = {}
            for entry in settlement.entries:
                back.setdefault(entry.queue, []).append(entry)
            cases = [self._goes_back(queue, entries) for queue, entries in back.items()]
            settlement.entries = [entry for entries in back.values() for entry in entries]
        self.watcher.settling(self, settlement)
        super().settle(settlement)
        self.watcher.settled()
        for case in cases:
            case.finish()

    def _goes_back(self, queue: BaseQueue, entries: list[Entry]) -> Case:
        case = self.faults.hit(Case("requeue", self.connection, self, queues=(queue.name,)))
        if case.shuffle is not None and isinstance(queue, Queue):
            entries[:] = reordered(queue, entries, case.shuffle(len(entries)))
        return case

    def _about(self, kind: Literal["get", "ack", "delivery"], entry: Entry) -> Case:
        message = entry.message
        route = message.exchange, message.routing_key
        return Case(kind, self.connection, self, *route, (entry.queue.name,), message, entry)

    # -- declaring

    def declare_exchange(self, name: str, type: str = "direct", **fields: Any) -> None:  # noqa: A002 -- the name of the field in AMQP
        """Make an exchange, or see that it is there."""
        with self.guard:
            if not fields.get("passive"):
                self.faults.broker.check_stock(type, fields.get("arguments") or {})
            super().declare_exchange(name, type, **fields)
            self.faults.hit(Case("declare", self.connection, self, name)).finish()

    def declare_queue(self, name: str = "", **fields: Any) -> DeclareOk:
        """Make a queue, or see that it is there."""
        with self.guard:
            done = super().declare_queue(name, **fields)
            self.faults.hit(Case("declare", self.connection, self, queues=(done.queue,))).finish()
            return done

    def delete_exchange(self, name: str, if_unused: bool = False) -> None:
        """Delete an exchange, with what it holds."""
        with self.guard:
            exchange = self.exchanges.get(name)
            held = exchange.all_held() if isinstance(exchange, DelayedExchange) else []
            super().delete_exchange(name, if_unused)
            self.watcher.lost(self.vhost.name, name, [message for _, _, message in held])


class FaultyOutbox(deque["Entry | Event"]):
    """As the deque that it takes the place of. Filled under the broker's lock; `popleft` takes it
    when it has to.

    What a fault does at a delivery it does when the delivery is taken out: in the middle of what a
    queue does nothing else may happen to it.
    """

    def __init__(self, faults: Faults, connection: Connection) -> None:
        super().__init__()
        self.faults = faults
        self._watcher = cast("RecordingWatcher", connection.vhost.watcher)
        self._recorder = self._watcher.recorder
        self._hit: dict[Entry, Case] = {}
        """Deliveries that have not been taken."""

    def append(self, item: Any, /) -> None:
        """A delivery or an event for the client."""
        channel: Any = item.channel if type(item) is Confirmed else None
        for each in (item,) if channel is None else channel.answers(item):
            self._recorder.told += 1
            if isinstance(each, Entry):
                self._watcher.delivered(each)
                if self.faults.at["delivery"]:
                    self._delivered(each)  # first: it is taken out without the lock
            elif type(each) is Returned:
                self._watcher.returned(each)
            else:
                if type(each) is ChannelClosed:
                    self._recorder.errors.on_channel(each.channel, each.error, awaited=False)
                self._recorder.changed()
            super().append(each)

    def _delivered(self, entry: Entry) -> None:
        consumer = entry.consumer
        assert consumer is not None
        channel = cast("FaultyChannel", consumer.channel)
        case = channel._about("delivery", entry)
        case.repeated = (entry.queue, original_of(entry)) in self.faults.copies
        if self.faults.hit(case).actions:
            if case.twice and not consumer.no_ack:
                channel.again.add(entry.tag)
            self._hit[entry] = case

    def popleft(self) -> Entry | Event:
        """The next delivery or event. Raises IndexError when there is none."""
        item = super().popleft()
        if self._hit and isinstance(item, Entry) and (case := self._hit.pop(item, None)):
            self._taken(case, item)
        return item

    def _taken(self, case: Case, entry: Entry) -> None:
        with self.faults.guard:
            if case.twice and entry.consumer is not None and entry.consumer.no_ack:
                again = cast("FaultyChannel", case.channel)._copy_of(original_of(entry))
                self.faults.copies.add((entry.queue, again))
                entry.queue.push(again)
            case.finish()
            if case.connection.closed and (socket := socket_of(case.connection)) is not None:
                socket.woken()  # its server was looking at it already
