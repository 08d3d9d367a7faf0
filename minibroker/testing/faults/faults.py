"""All faults of one broker: what is to happen when, and what has happened."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ...clock import Duration
from ...common.advice import line_of_caller
from ...model.connection import Connection
from ...model.guard import Guard
from ...model.message import Message
from ...model.naming import name_of_connection
from ...model.queues import BaseQueue
from ...model.users import Users
from ..matching import ANYTHING, matches
from ..texts import shown_time
from ..watching.messages import original_of
from .case import KINDS, Case, Kind
from .delays import Block, LateConfirms
from .fault import Fault, error_of
from .faulty_socket import ClientSockets, Split, cut
from .trigger import Filters, Trigger, UnusedFault, checked_kind, is_of, why_unused

if TYPE_CHECKING:
    from ..kit_broker import TestBroker

KEPT = 10_000
"""How much of what happened is remembered: a fault may happen at each publish, for days."""


@dataclass(slots=True)
class FaultRecord:
    """One thing that a fault did."""

    time: int
    """Milliseconds since the epoch, of the broker's clock."""
    what: str
    """The name of what was asked for, such as `close_connection`."""
    text: str
    """The same with its arguments, and what it was done at."""
    vhost: str | None = None
    """Where; None for what was done to the whole broker."""

    def __str__(self) -> str:
        return f"{shown_time(self.time)}  {self.text}"


@dataclass(slots=True, eq=False)
class Refusal:
    """Logins that are to be refused."""

    user: object
    """Whose."""
    left: int | None
    """How many; None: all."""
    line: tuple[str, int]
    """Where it was asked for."""

    def __str__(self) -> str:
        whose = "" if self.user is ANYTHING else f"user={self.user!r}"
        return f"faults.refuse_logins({whose})"


class Faults:
    """All faults of one broker: what is to happen when, and what has happened. Thread-safe.

    The broker's clock says when anything is.

    A trigger counts what happens from the moment on at which it was made, in the whole broker,
    and its filters say what of it counts; see `Filters`.
    """

    def __init__(self, broker: TestBroker) -> None:
        self.broker = broker
        self.guard = broker.model.guard
        self.at: dict[Kind, list[Fault]] = {kind: [] for kind in KINDS}
        """Those that may still happen."""
        self.clients = ClientSockets()
        self.late_confirms = LateConfirms(broker.model)
        self.copies: set[tuple[BaseQueue, Message]] = set()
        """Messages that are there because they were to be delivered twice."""
        self.caller: int | None = None
        """The thread in which a fault calls a function just now."""
        self._happened: deque[FaultRecord] = deque(maxlen=KEPT)
        self.count = 0
        """How many things faults did so far."""
        self.awaited: dict[Fault | Refusal, None] = {}
        """Those that were asked for, and have not happened."""
        self._refusals: list[Refusal] = []
        self._block = Block(broker.model)

    def _by_now(self) -> Guard:
        """The lock, once the broker has what the test has sent: a publish or ack has no answer."""
        self.broker.settler.take_in()
        return self.guard

    # -- when

    def after(  # noqa: PLR0913 -- one of each kind, and the filters
        self,
        *,
        publish: int | None = None,
        delivery: int | None = None,
        ack: int | None = None,
        get: int | None = None,
        declare: int | None = None,
        requeue: int | None = None,
        connect: int | None = None,
        exchange: object = ANYTHING,
        queue: object = ANYTHING,
        routing_key: object = ANYTHING,
        connection: object = ANYTHING,
        vhost: object = ANYTHING,
        every: bool = False,
    ) -> Fault:
        """A fault at the k-th of something from now on: `after(publish=3, queue="orders")`.

        Args:
            publish: of the messages that are routed. With a transaction they count at its commit.
            delivery: of what is handed to consumers.
            ack: of the acks of consumers, whether they are for one delivery or for many.
            get: of the `basic.get` that find something.
            declare: of the queues and exchanges that are declared, passively or not.
            requeue: of the times at which a channel gives messages back to a queue.
            connect: of the connections that are opened.
            exchange: which of them count, as for all of the filters.
            queue: the name of one of the queues that it is about.
            routing_key: that of the message.
            connection: a name, such as "connection 2" or the one that a client gave it, or a
                connection of `broker.connect()`.
            vhost: the name of its virtual host, such as that of a test on a shared broker.
            every: each k-th, not only the first one.

        Raises ValueError unless there is exactly one kind, with a number of at least 1; and for a
        filter by what such a thing does not have.
        """
        kind, number = _only_one(publish, delivery, ack, get, declare, requeue, connect)
        filters = Filters(exchange, queue, routing_key, connection, vhost)
        trigger = Trigger(kind, filters, number, number if every else 0, None if every else 1)
        return self._add(trigger, f"after({kind}={number}{filters}{', every=True' * every})")

    def on(
        self,
        kind: Kind,
        *,
        exchange: object = ANYTHING,
        queue: object = ANYTHING,
        routing_key: object = ANYTHING,
        connection: object = ANYTHING,
        vhost: object = ANYTHING,
    ) -> Fault:
        """A fault at each of something from now on: `on("publish", queue="orders")`.

        Raises as `after`.
        """
        filters = Filters(exchange, queue, routing_key, connection, vhost)
        return self._add(Trigger(checked_kind(kind), filters, every=1), f"on({kind!r}{filters})")

    def randomly(  # noqa: PLR0913 -- as `on`
        self,
        kind: Kind,
        *,
        chance: float,
        seed: int,
        exchange: object = ANYTHING,
        queue: object = ANYTHING,
        routing_key: object = ANYTHING,
        connection: object = ANYTHING,
        vhost: object = ANYTHING,
    ) -> Fault:
        """A fault at some of them: each is hit with this chance (0 to 1), in the same way for the
        same `seed` and the same order of things. Raises as `after`, and for another chance.
        """
        if not 0 <= chance <= 1:
            raise ValueError(f"chance={chance}: a chance is between 0 and 1")
        filters = Filters(exchange, queue, routing_key, connection, vhost)
        generator = random.Random(seed)
        trigger = Trigger(checked_kind(kind), filters, 1, 1, None, chance, generator)
        return self._add(trigger, f"randomly({kind!r}, chance={chance}{filters})")

    def _add(self, trigger: Trigger, text: str) -> Fault:
        trigger.filters.check(trigger.kind)
        trigger.text = text
        fault = Fault(trigger, self)
        with self._by_now():
            self.at[trigger.kind].append(fault)
            self.awaited[fault] = None
        return fault

    def now(self, connection: object = ANYTHING) -> ChosenConnections:
        """What can be done to connections at once: `now("worker").close_connection(320)`.

        Without a filter to all of them. Raises LookupError where there is none.
        """
        return ChosenConnections(self, connection)

    # -- without a trigger

    def block(self, duration: Duration | None = None) -> None:
        """Let publishers wait, as over a limit of memory: `connection.blocked` tells those who
        publish, and `connection.unblocked` when it is over.

        It is all connections of the broker, as with RabbitMQ, for so long by the broker's clock;
        None: until `release`. Raises ValueError for what is no duration.
        """
        with self._by_now():
            self._block.begin(duration)

    def release(self) -> None:
        """Tell all confirms that are late, and let blocked publishers go on."""
        with self._by_now():
            self.late_confirms.release()
            self._block.end()

    def refuse_logins(self, times: int | None = None, user: object = ANYTHING) -> None:
        """Refuse the next logins with 403 ACCESS_REFUSED, whatever the password; None: all.

        `user` is the name of those that count. A connection within this process is refused, too.
        Raises ValueError for less than 1.
        """
        if times is not None and times < 1:
            raise ValueError(f"refuse_logins(times={times}): at least one, or None for all")
        with self.guard:
            refusal = Refusal(user, times, line_of_caller())
            self._refusals.append(refusal)
            self.awaited[refusal] = None

    def split_writes(self, size: int | None = None, *, seed: int | None = None) -> None:
        """Cut everything that is written to sockets into pieces, each of which is sent by itself:
        of `size` bytes, or at random places that `seed` says. A client may read several at a time.

        Raises ValueError unless exactly one is given, and for a size below 1.
        """
        if (size is None) == (seed is None):
            raise ValueError("split_writes takes a size in bytes, or a seed: one of them")
        if size is not None and size < 1:
            raise ValueError(f"split_writes(size={size}): a piece has at least one byte")
        with self.guard:
            self.clients.split = Split(size, seed)

    def clear(self, vhost: str | None = None) -> None:
        """Take all faults back, and release what is held. What has happened stays in `happened`;
        what is half open stays so.

        With `vhost` the other virtual hosts keep their late confirms, and faults that name them.
        """
        with self._by_now():
            others = self._others(vhost)
            for faults in self.at.values():
                faults[:] = [each for each in faults if _vhost_of(each) in others]
            self._refusals.clear()
            self.copies = {each for each in self.copies if each[0].vhost.name in others}
            self.clients.split = None
            self.late_confirms.release(but=others)
            self._block.end()

    def _others(self, vhost: str | None) -> set[str]:
        return set() if vhost is None else self.broker.vhosts.keys() - {vhost}

    # -- what has happened

    @property
    def happened(self) -> list[FaultRecord]:
        """What faults did, oldest first: the last 10,000 things."""
        with self._by_now():
            return list(self._happened)

    @property
    def not_happened(self) -> list[str]:
        """Faults that were asked for and have not happened so far, each with what came nearest;
        also those that have been taken back since.
        """
        with self._by_now():
            return [text for each in self.awaited if (text := self._why(each))]

    def take_unused(self, vhost: str | None = None) -> list[UnusedFault]:
        """The same with where they were asked for; from now on they are not told of any more.

        With `vhost` without those that name another virtual host.
        """
        with self._by_now():
            others = self._others(vhost)
            taken = [each for each in self.awaited if _vhost_of(each) not in others]
            for each in taken:
                del self.awaited[each]
            return [UnusedFault(text, each.line) for each in taken if (text := self._why(each))]

    def _why(self, awaited: Fault | Refusal) -> str:
        if isinstance(awaited, Refusal):
            return f"{awaited} never happened: nobody logged in so"
        if awaited.raised:
            return f"{awaited} raised {awaited.raised}"
        if not awaited.actions:
            return f"{awaited} does nothing: say what is to happen, such as .abort()"
        trigger = awaited.trigger
        needs = [action.needs for action in awaited.actions if action.needs]
        if trigger.seen >= trigger.first and needs:
            return f"{awaited} changed nothing: it needs {needs[0]}"
        if trigger.chance < 1 and trigger.seen:
            return ""  # it had its chances
        return f"{awaited} never happened: {why_unused(trigger, self.broker.model.vhosts)}"

    def forget(self, vhost: str | None = None) -> None:
        """Empty `happened`; with `vhost` the other virtual hosts keep what happened in them."""
        with self.guard:
            others = self._others(vhost)
            self._happened = deque([each for each in self._happened if each.vhost in others], KEPT)
            self.count = len(self._happened)

    def note(self, what: str, text: str, vhost: str | None = None) -> None:
        """Add to `happened`. Called under the broker's lock."""
        self._happened.append(FaultRecord(self.broker.model.now(), what, text, vhost))
        self.count += 1

    def __str__(self) -> str:
        with self._by_now():
            happened, forgotten = list(map(str, self._happened)), self.count - len(self._happened)
        if forgotten:
            happened.insert(0, f"({forgotten} before that)")
        return "\n".join(happened) or "no fault has happened"

    # -- what channels, outboxes and actions ask

    def hit(self, case: Case) -> Case:
        """Something is about to happen: it gets the actions of all faults that hit it.

        While the broker is being killed none does any more. Called under the broker's lock.
        """
        if self.clients.down:
            return case
        faults = self.at[case.kind]
        for fault in [each for each in faults if each.actions and each.trigger.hits(case)]:
            actions = [action for action in fault.actions if action.applies(case)]
            case.actions += actions
            if actions and not fault.raised:
                self.awaited.pop(fault, None)
            if fault.trigger.left == 0:
                faults.remove(fault)
        for action in case.actions:
            self.note(action.what, f"{action.text} at {case}", case.connection.vhost.name)
        if case.actions and case.message is not None:
            done = ", ".join(action.text for action in case.actions)
            text = f"a fault of the test at its {case.kind}: {done}"
            message = case.message if case.entry is None else original_of(case.entry)
            self.broker.recorder.note(message, case.connection.vhost.name, "fault", text)
        return case.prepare()

    def died(self, keep: bool) -> None:
        """The broker was killed: nobody is told anything any more. Under the broker's lock."""
        self.copies.clear()
        self.release()
        data = "with" if keep else "without"
        self.note("kill", f"killed the broker, {data} its data kept")

    def opened(self, connection: Connection) -> None:
        """A connection is about to be there. Called under the broker's lock.

        Raises what a fault answers it with.
        """
        self.hit(Case("connect", connection)).finish()

    def refuses(self, user: str) -> bool:
        """Whether a login is to be refused; it counts. Called under the broker's lock."""
        for refusal in self._refusals:
            if matches(refusal.user, user):
                if refusal.left is not None:
                    refusal.left -= 1
                if refusal.left == 0:
                    self._refusals.remove(refusal)
                self.awaited.pop(refusal, None)
                self.note("refuse_logins", f"refused a login of user {user!r}")
                return True
        return False


class ChosenConnections:
    """Some connections of a broker, or all of them. Thread-safe.

    Each method raises LookupError, with the names of those that there are, if there is none of
    that name.
    """

    def __init__(self, faults: Faults, connection: object) -> None:
        self._faults = faults
        self._wanted = connection

    def close_connection(self, code: int = 320, text: str = "") -> None:
        """Close them with a reply code. Raises ValueError for a code that closes no connection."""
        error = error_of("connection", code, text)
        with self._faults._by_now():
            chosen = self._connections(f"close_connection({code})")
            self._faults.broker.model.close_connections(chosen, error)

    def abort(self) -> None:
        """Cut their sockets without a goodbye."""
        with self._faults._by_now():
            for each in self._faults.broker.model.stop_deliveries(self._connections("abort()")):
                cut(each)

    def half_open(self) -> None:
        """Let nothing through their sockets any more, which stay open.

        Raises ValueError for a connection within this process.
        """
        with self._faults._by_now():
            for each in self._connections("half_open()"):
                self._faults.clients.freeze(each)

    def _connections(self, text: str) -> list[Connection]:
        there = list(self._faults.broker.model.connections())
        found = [each for each in there if is_of(self._wanted, each)]
        if not found:
            names = ", ".join(sorted(map(name_of_connection, there))) or "none"
            raise LookupError(f"no connection {self._wanted!r}; those that are open: {names}")
        what = text.partition("(")[0]
        for each in found:
            self._faults.note(what, f"{text} of {name_of_connection(each)}", each.vhost.name)
        return found


class RefusingUsers(Users):
    """Users whose logins on a socket fail, whatever the password, where `refuses` says so."""

    def __init__(self, refuses: Callable[[str], bool]) -> None:
        super().__init__()
        self._refuses = refuses

    def verify(self, name: str, password: bytes) -> bool:
        """Whether somebody may log in with this name and password."""
        return not self._refuses(name) and super().verify(name, password)


def _vhost_of(asked: Fault | Refusal) -> str | None:
    """The virtual host that it names, if it names one."""
    wanted = asked.trigger.filters.vhost if isinstance(asked, Fault) else None
    return wanted if isinstance(wanted, str) else None


def _only_one(*numbers: int | None) -> tuple[Kind, int]:
    """The one kind that has a number, and that; they are in the order of `KINDS`."""
    asked: dict[Kind, int] = {
        kind: each for kind, each in zip(KINDS, numbers, strict=True) if each is not None
    }
    if len(asked) != 1:
        named = " and ".join(asked) or "nothing"
        raise ValueError(f"after({named}): name one of {', '.join(KINDS)}, with a number")
    ((kind, number),) = asked.items()
    if number < 1:
        raise ValueError(f"after({kind}={number}): the first one is number 1")
    return kind, number
