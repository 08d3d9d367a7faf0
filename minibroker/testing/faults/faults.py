"""The faults of one broker: pending faults, and a history of those that fired."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from weakref import WeakKeyDictionary

from ...clock import Duration
from ...common.advice import caller_location
from ...errors import ConnectionForced
from ...history.trail import format_time
from ...model.connection import Connection
from ...model.locks import BrokerLock
from ...model.message import Message
from ...model.naming import describe_connection
from ...model.queues import BaseQueue, Consumer
from ...model.users import Users
from ...model.vhost import VHost
from ..matching import ANYTHING, matches
from ..patches.client_sockets import ClientSocket
from ..patches.origins import ConsumerCrashed
from ..waiting.activity import Activity, Busy
from ..watching.messages import original_of
from .after_handler import AfterHandlerFaults
from .case import CRASHED, KINDS, Case, Kind
from .delays import DelayedConfirms, Downtime, PublisherBlock
from .fault import (
    LOSE_PUBLISH,
    BrokerCalls,
    Fault,
    FaultTools,
    LoginRefusal,
    StandingFault,
    error_for_code,
)
from .faulty_socket import ClientSockets, Split, abort_connection, socket_of
from .reconnects import Reconnects
from .trigger import Filters, Trigger, UnusedFault, checked_kind, connection_matches, explain_unused
from .when_idle import WhenIdleFaults

MAX_RECORDS = 10_000
"""Maximum length of the history. A fault may fire on every publish for days."""


@dataclass(slots=True)
class FaultRecord:
    """A record of one action that a fault performed."""

    time: int
    """Milliseconds since the epoch, on the broker's clock."""
    what: str
    """The name of the action, such as `close_connection`."""
    text: str
    """The action with its arguments, and the event that triggered it."""
    vhost: str | None = None
    """The affected virtual host, or `None` for an action on the whole broker."""

    def __str__(self) -> str:
        return f"{format_time(self.time)}  {self.text}"


class Faults:
    """Fault injection for one test broker, available as `broker.faults`. Thread-safe.

    A trigger counts events across the whole broker, starting when it is created. Filters restrict
    the events that count. A filter can be a value, an object that compares equal, or a predicate.
    All times and durations use the broker's clock.

    Args:
        activity: The activity of the broker's clients.
        calls: The operations of the broker that faults invoke.
    """

    def __init__(self, activity: Activity, calls: BrokerCalls) -> None:
        self._activity, self._model = activity, activity.model
        self.lock = self._model.lock
        self.at: dict[Kind, list[Fault]] = {kind: [] for kind in KINDS}
        """The faults that can still fire, by kind of event."""
        self._downtime = Downtime()
        self.clients = ClientSockets(self._downtime.refuses)
        self.delayed_confirms = DelayedConfirms(self._model)
        self.after_handler = AfterHandlerFaults(activity)
        self._when_idle = WhenIdleFaults(activity, self.clients)
        self.reconnects = Reconnects()
        self._client_sockets: WeakKeyDictionary[Connection, ClientSocket] = WeakKeyDictionary()
        self._watchers: list[Callable[[Case], None]] = []
        """Functions that receive every event before the triggers do."""
        self._before_emptying: Callable[[], None] = lambda: None
        """Called before `empty` or `reset` removes the messages."""
        self._on_worker: Callable[[Consumer], None] = lambda _: None
        """Called when a `Worker` subscribes to a queue."""
        self.copies: set[tuple[BaseQueue, Message]] = set()
        """The duplicates that `deliver_twice()` created, with their queues."""
        self._happened: deque[FaultRecord] = deque(maxlen=MAX_RECORDS)
        self.count = 0
        """The number of actions recorded so far, including any no longer in `happened`."""
        self.awaited: dict[Fault | StandingFault, None] = {}
        """The faults that are expected to fire and have not fired yet."""
        self._refusals: list[LoginRefusal] = []
        self._block = PublisherBlock(self._model)
        self._model.flow_control.on_wait = self._on_blocked_publisher
        self._tools = FaultTools(
            self._model, calls, self.clients, self.reconnects, self._when_idle, self._block.begin,
            self.awaited,
        )  # fmt: skip
        activity.fault_reasons = self._reasons

    @property
    def caller(self) -> int | None:
        """The ID of the thread that is running a `Fault.call` callback, if any."""
        return self._tools.caller

    def _synced_lock(self) -> BrokerLock:
        """Read pending client data, then return the broker's lock.

        A publish or ack has no reply, so it may still be in a socket after the client's call has
        returned.
        """
        self._activity.read_pending()
        return self.lock

    # -- triggers

    def after(  # noqa: PLR0913 -- one parameter per kind of event and per filter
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
        """Create a fault that fires at the nth matching event from now.

        Give exactly one kind of event, and optionally filters: `after(publish=3, queue="orders")`.

        Args:
            publish: Fire at the nth routed message. In a transaction, messages count at commit.
            delivery: Fire at the nth delivery to a consumer.
            ack: Fire at the nth ack. An ack with `multiple` counts once.
            get: Fire at the nth `basic.get` that returns a message.
            declare: Fire at the nth queue or exchange declaration, including passive ones.
            requeue: Fire the nth time that a channel requeues messages to a queue.
            connect: Fire at the nth new connection.
            exchange: Count only events for this exchange.
            queue: Count only events that involve this queue.
            routing_key: Count only messages with this routing key.
            connection: Count only events on this connection: a name such as `"connection 2"`, the
                client-provided name, or a connection from `broker.connect()`.
            vhost: Count only events in this virtual host, which is useful on a shared broker.
            every: Fire at every nth event instead of only once.

        Returns:
            The new fault. Call its methods to add actions.

        Raises:
            ValueError: Not exactly one kind of event was given, its number is less than 1, or a
                filter does not apply to that kind.
        """
        kind, number = _single_kind(publish, delivery, ack, get, declare, requeue, connect)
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
        """Create a fault that fires at every matching event: `on("publish", queue="orders")`.

        Args:
            kind: `"publish"`, `"delivery"`, `"ack"`, `"get"`, `"declare"`, `"requeue"` or
                `"connect"`.
            exchange: Match only events for this exchange.
            queue: Match only events that involve this queue.
            routing_key: Match only messages with this routing key.
            connection: Match only events on this connection, given by name or as an object.
            vhost: Match only events in this virtual host.

        Returns:
            The new fault. Call its methods to add actions.

        Raises:
            ValueError: `kind` is unknown, or a filter does not apply to it.
        """
        filters = Filters(exchange, queue, routing_key, connection, vhost)
        return self._add(Trigger(checked_kind(kind), filters, every=1), f"on({kind!r}{filters})")

    def randomly(  # noqa: PLR0913 -- one parameter per filter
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
        """Create a fault that fires at each matching event with a given probability.

        Args:
            kind: The kind of event, as for `on`.
            chance: The probability, from 0 to 1.
            seed: The random seed. The same seed and the same sequence of events give the same
                result.
            exchange: Match only events for this exchange.
            queue: Match only events that involve this queue.
            routing_key: Match only messages with this routing key.
            connection: Match only events on this connection, given by name or as an object.
            vhost: Match only events in this virtual host.

        Returns:
            The new fault. Call its methods to add actions.

        Raises:
            ValueError: `kind` is unknown, a filter does not apply to it, or `chance` is out of
                range.
        """
        if not 0 <= chance <= 1:
            raise ValueError(f"chance={chance}: the probability must be between 0 and 1")
        filters = Filters(exchange, queue, routing_key, connection, vhost)
        generator = random.Random(seed)
        trigger = Trigger(checked_kind(kind), filters, 1, 1, None, chance, generator)
        return self._add(trigger, f"randomly({kind!r}, chance={chance}{filters})")

    def _add(self, trigger: Trigger, text: str) -> Fault:
        trigger.filters.check(trigger.kind)
        trigger.text = text
        fault = Fault(trigger, self._tools)
        with self._synced_lock():
            self.at[trigger.kind].append(fault)
            self.awaited[fault] = None
        return fault

    def now(self, connection: object = ANYTHING) -> ChosenConnections:
        """Select connections for an immediate fault: `now("worker").close_connection(320)`.

        Args:
            connection: A connection or its name. The default selects all connections.

        Returns:
            An object with the methods `close_connection`, `abort` and `half_open`. They raise
            `LookupError` if no open connection matches.
        """
        return ChosenConnections(self, connection)

    # -- faults without a trigger

    def block(self, duration: Duration | None = None) -> StandingFault:
        """Block all publishers, as a memory alarm does.

        As in RabbitMQ, this affects the whole broker. Connections that publish receive
        `connection.blocked`, and `connection.unblocked` when the block ends.

        Args:
            duration: How long to block on the broker's clock, such as `"5s"`. `None` blocks until
                `release` is called.

        Returns:
            The fault. Unless it is `optional()`, it must block a publisher.

        Raises:
            ValueError: `duration` is invalid.
        """
        text = "faults.block() never fired: no client published while it lasted"
        with self._synced_lock():
            self._block.begin(duration)
            fault = StandingFault(text, self._tools, caller_location())
            self.awaited[fault] = None
        return fault

    def _on_blocked_publisher(self) -> None:
        for each in list(self.awaited) if self._block.active else ():
            if type(each) is StandingFault:
                del self.awaited[each]

    def release(self) -> None:
        """Send all delayed confirms and unblock publishers."""
        with self._synced_lock():
            self.delayed_confirms.release()
            self._block.end()

    def refuse_logins(self, times: int | None = None, user: object = ANYTHING) -> StandingFault:
        """Reject the next logins with 403 ACCESS_REFUSED, regardless of the password.

        This also applies to in-process connections.

        Args:
            times: The number of logins to reject. `None` rejects all of them.
            user: Reject only logins of this user.

        Returns:
            The fault. Unless it is `optional()`, it must reject a login.

        Raises:
            ValueError: `times` is less than 1.
        """
        if times is not None and times < 1:
            raise ValueError(
                f"refuse_logins(times={times}): times must be at least 1, or None for all logins"
            )
        whose = "" if user is ANYTHING else f"user={user!r}"
        text = f"faults.refuse_logins({whose}) never fired: there was no matching login"
        with self.lock:
            refusal = LoginRefusal(text, self._tools, caller_location(), user, times)
            self._refusals.append(refusal)
            self.awaited[refusal] = None
        return refusal

    def split_writes(self, size: int | None = None, *, seed: int | None = None) -> None:
        """Split all socket writes into small pieces that are sent separately.

        A client may still read several pieces at once.

        Args:
            size: The size of each piece, in bytes.
            seed: A seed for splitting at random positions instead.

        Raises:
            ValueError: Both or neither of the arguments were given, or `size` is less than 1.
        """
        if (size is None) == (seed is None):
            raise ValueError("split_writes() requires exactly one of size (in bytes) and seed")
        if size is not None and size < 1:
            raise ValueError(f"split_writes(size={size}): the size must be at least 1 byte")
        with self.lock:
            self.clients.split = Split(size, seed)

    def clear(self, vhost: str | None = None) -> None:
        """Remove all faults, send delayed confirms and unblock publishers.

        `happened` is not cleared, and half-open sockets stay half-open. During fault exploration,
        the explored fault is kept.

        Args:
            vhost: If given, other virtual hosts keep their delayed confirms and the faults whose
                `vhost` filter names them.
        """
        self._activity.read_pending()
        self._when_idle.wait()
        with self.lock:
            others = self._other_vhosts(vhost)
            self.after_handler.finish_all(except_vhosts=others)
            for faults in self.at.values():
                faults[:] = [
                    it for it in faults if it.trigger.is_explored or _vhost_of(it) in others
                ]
            self._refusals.clear()
            self.copies = {each for each in self.copies if each[0].vhost.name in others}
            self.clients.split = None
            self.delayed_confirms.release(except_vhosts=others)
            self._block.end()

    def _other_vhosts(self, vhost: str | None) -> set[str]:
        return set() if vhost is None else self._model.vhosts.keys() - {vhost}

    # -- history

    @property
    def happened(self) -> list[FaultRecord]:
        """The last 10,000 actions that faults performed, oldest first."""
        with self._synced_lock():
            return list(self._happened)

    @property
    def not_happened(self) -> list[str]:
        """A description of each fault that has not fired yet, with the closest matching event.
        Includes faults that `clear` has removed.
        """
        with self._synced_lock():
            return [text for each in self.awaited if (text := self._unused_reason(each))]

    def _take_unused(self, vhost: str | None = None) -> list[UnusedFault]:
        """Return the faults that never fired, and stop tracking them.

        If `vhost` is given, faults whose filter names another virtual host are left alone.
        """
        with self._synced_lock():
            others = self._other_vhosts(vhost)
            taken = [each for each in self.awaited if _vhost_of(each) not in others]
            for each in taken:
                del self.awaited[each]
            return [
                UnusedFault(text, each.line)
                for each in taken
                if (text := self._unused_reason(each))
            ]

    def _unused_reason(self, awaited: Fault | StandingFault) -> str:
        if isinstance(awaited, StandingFault):
            return awaited._unused_text
        if awaited.raised:
            return f"{awaited} raised {awaited.raised}"
        if not awaited.actions:
            return f"{awaited} has no action: add one, such as .abort()"
        trigger = awaited.trigger
        needs = [action.precondition for action in awaited.actions if action.precondition]
        if trigger.seen >= trigger.first and needs:
            return f"{awaited} had no effect: it requires {needs[0]}"
        if trigger.chance < 1 and trigger.seen:
            return ""  # a random fault is allowed to miss every time
        return f"{awaited} never fired: {explain_unused(trigger, self._model.vhosts)}"

    def _forget(self, vhost: str | None = None) -> None:
        """Clear `happened`. If `vhost` is given, keep the records of other virtual hosts."""
        with self.lock:
            others = self._other_vhosts(vhost)
            self._happened = deque(
                [each for each in self._happened if each.vhost in others], MAX_RECORDS
            )
            self.count = len(self._happened)

    def _record(self, name: str, text: str, vhost: str | None = None) -> None:
        """Append a record to `happened`. Call with the broker's lock held."""
        self._happened.append(FaultRecord(self._model.now(), name, text, vhost))
        self.count += 1

    def __str__(self) -> str:
        with self._synced_lock():
            happened, forgotten = list(map(str, self._happened)), self.count - len(self._happened)
        if forgotten:
            happened.insert(0, f"({forgotten} earlier records omitted)")
        return "\n".join(happened) or "no fault has fired"

    # -- hooks for channels, delivery queues and actions

    def _reasons(self, kinds: Busy, vhosts: list[VHost]) -> list[str]:
        """Describe the faults that keep clients busy. Call with the broker's lock held."""
        found: list[str] = []
        if Busy.UNFINISHED in kinds:
            found += self.delayed_confirms.reasons(vhosts) + self.after_handler.reasons(vhosts)
        if Busy.FAULTS in kinds:
            found += self._when_idle.reasons(vhosts) + self._downtime.reasons()
        if Busy.RECONNECTS in kinds and not self.clients.down:
            found += self.reconnects.missing(vhosts).values()
        return found

    def _is_armed(self, kind: Kind) -> bool:
        """Return whether events of this kind must be passed to `_hit`."""
        return bool(self.at[kind] or self._watchers or self._when_idle.pending)

    def _has_action(self, kind: Kind, name: str) -> bool:
        """Return whether a fault that can still fire has the action with this name."""
        with self.lock:  # so that a fault which is firing has finished
            return any(action.name == name for each in self.at[kind] for action in each.actions)

    def _crashes_after_next_ack(self) -> bool:
        """Return whether the next ack may take effect and then crash its consumer."""
        with self.lock:
            actions = (
                {it.name for it in each.actions} for each in self.at["ack"] if each.trigger.is_due
            )
            return any("crash_consumer" in each and "lose_ack" not in each for each in actions)

    def _hit(self, case: Case) -> Case:
        """Apply the actions of all triggered faults to an event that is about to happen.

        No fault fires while the broker is killed. Call with the broker's lock held.
        """
        if self.clients.down:
            return case
        for watch in self._watchers:
            watch(case)
        if case.kind == "publish" and self._when_idle.is_dropping("publish", case.connection):
            case.actions.append(LOSE_PUBLISH)
        faults = self.at[case.kind]
        for fault in [each for each in faults if each.actions and each.trigger.hits(case)]:
            actions = [action for action in fault.actions if action.applies(case)]
            case.actions += actions
            if actions and not fault.raised:
                self.awaited.pop(fault, None)
            if fault.trigger.remaining == 0:
                faults.remove(fault)
        for action in case.actions:
            self._record(action.name, f"{action.text} at {case}", case.connection.vhost.name)
        if case.actions and case.message is not None:
            done = ", ".join(action.text for action in case.actions)
            text = f"fault injected at {case.kind}: {done}"
            message = case.message if case.entry is None else original_of(case.entry)
            self._activity.recorder.note(message, case.connection.vhost.name, "fault", text)
        if any(action.later for action in case.prepare().actions):
            self._when_idle.add(case)
        return case

    def _on_kill(self, keep: bool) -> None:
        """Discard duplicates and delays after a kill, and record it. Call with the lock held."""
        self.copies.clear()
        self.after_handler.discard_all()
        self.release()
        data = "keeping" if keep else "discarding"
        self._record("kill", f"killed the broker, {data} its data")

    def _on_connect(self, connection: Connection) -> None:
        """Apply faults to a new connection, and raise the error that they produce, if any.

        Call with the broker's lock held.
        """
        origin = self.clients.origins[connection] = self.clients.origin_of(connection)
        if (socket := socket_of(connection)) is not None and (client := socket.client):
            self._client_sockets[connection] = client
        if origin.must_exit and connection._is_local:
            raise ConsumerCrashed
        if origin.is_crashed:
            raise ConnectionForced(CRASHED)
        if connection._is_local and self._downtime.refuses(origin):
            raise ConnectionForced("the broker is restarting")
        if origin.owner is not None and self._has_action("ack", "crash_consumer"):
            self._tools.calls.patch_acks()  # the client may be imported later than the fault
        self._hit(Case("connect", connection)).finish()

    def _refuses_login(self, user: str) -> bool:
        """Return whether a fault rejects this login, and count it. Call with the lock held."""
        for refusal in self._refusals:
            if matches(refusal.user, user):
                if refusal.remaining is not None:
                    refusal.remaining -= 1
                if refusal.remaining == 0:
                    self._refusals.remove(refusal)
                self.awaited.pop(refusal, None)
                self._record("refuse_logins", f"refused a login of user {user!r}")
                return True
        return False


class ChosenConnections:
    """The connections that `Faults.now` selected. Thread-safe.

    Every method raises `LookupError`, listing the open connections, if no connection matches.
    """

    def __init__(self, faults: Faults, connection: object) -> None:
        self._faults = faults
        self._filter = connection

    def close_connection(self, code: int = 320, text: str = "") -> None:
        """Close the connections with a reply code, which must be that of a connection error."""
        error = error_for_code("connection", code, text)
        with self._faults._synced_lock():
            chosen = self._select(f"close_connection({code})")
            self._faults._model.close_connections(chosen, error)

    def abort(self) -> None:
        """Drop the connections' sockets without a close handshake."""
        with self._faults._synced_lock():
            for each in self._faults._model.stop_deliveries(self._select("abort()")):
                abort_connection(each)

    def half_open(self) -> None:
        """Stop all traffic on the connections' sockets, but leave them open.

        Raises:
            ValueError: A connection is in-process and has no socket.
        """
        with self._faults._synced_lock():
            for each in self._select("half_open()"):
                self._faults.clients.freeze(each)

    def _select(self, text: str) -> list[Connection]:
        all_connections = list(self._faults._model.connections())
        found = [each for each in all_connections if connection_matches(self._filter, each)]
        if not found:
            names = ", ".join(sorted(map(describe_connection, all_connections))) or "none"
            raise LookupError(
                f"no open connection matches {self._filter!r}; open connections: {names}"
            )
        action = text.partition("(")[0]
        for each in found:
            self._faults.reconnects.add(each.channels)
            self._faults._record(action, f"{text} of {describe_connection(each)}", each.vhost.name)
        return found


class RefusingUsers(Users):
    """A user database that fails network logins for which `refuses` returns true."""

    def __init__(self, refuses: Callable[[str], bool]) -> None:
        super().__init__()
        self._refuses = refuses

    def refuses(self, name: str) -> bool:
        """Return whether a fault rejects the login."""
        return self._refuses(name)


def _vhost_of(fault: Fault | StandingFault) -> str | None:
    """Return the virtual host that a fault's filter names, or `None`."""
    vhost = fault.trigger.filters.vhost if isinstance(fault, Fault) else None
    return vhost if isinstance(vhost, str) else None


def _single_kind(*numbers: int | None) -> tuple[Kind, int]:
    """Return the only kind of event that has a number, and that number.

    `numbers` are in the order of `KINDS`.
    """
    given: dict[Kind, int] = {
        kind: each for kind, each in zip(KINDS, numbers, strict=True) if each is not None
    }
    if len(given) != 1:
        named = " and ".join(given)
        raise ValueError(
            f"after({named}): specify exactly one of {', '.join(KINDS)}, with a number"
        )
    ((kind, number),) = given.items()
    if number < 1:
        raise ValueError(f"after({kind}={number}): events are numbered from 1")
    return kind, number
