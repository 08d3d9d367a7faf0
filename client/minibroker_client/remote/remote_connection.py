"""One connection to a system: what is declared there, what goes out, what comes in under leases.

What was published and what was settled is collected and sent at once by `flush`, puts first: a
message that is dead-lettered is in its new place before it leaves the old one.

`wait` leases what the consumers have credit for, and waits in the system where that can wake it
up. A thread of its own (`renewer`) renews the leases meanwhile.
"""

from __future__ import annotations

import logging
import secrets
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple, TypeVar

from minibroker.errors import AMQPError, ConnectionForced, PreconditionFailed
from minibroker.events import Confirmed
from minibroker.model.broker_model import BrokerModel
from minibroker.model.channel import Channel
from minibroker.model.connection import Connection
from minibroker.model.guard import Guard, ParentsGuard
from minibroker.model.message import Message
from minibroker.model.queues import Entry

from .batched_gets import BatchedGets
from .driver import (
    Abandoning,
    AckWriter,
    Counted,
    Driver,
    DriverError,
    Interruptible,
    Leased,
    Outgoing,
    Placing,
    Put,
    Refused,
)
from .expiry import sweep
from .levels import lease_by_levels
from .remote_queue import RemoteEntry, RemoteQueue
from .remote_vhost import PROFILE, RemoteVHost
from .renewer import MOMENT, LeaseRenewer
from .shared import grouped, wall_clock

T = TypeVar("T")
logger = logging.getLogger(__name__)
READ_AGAIN = 1.0
"""Seconds after which a consumer reads what others declared, unless `Features.refresh` says."""
RETURN_WAIT = 1.0
"""Seconds that messages which a consumer gives back wait for the rest of them, at most."""
PATIENCE = 2.0
"""Seconds that closing waits for threads that wait for messages."""
CANCEL_WAIT = 10.0
"""Seconds that cancelling a consumer waits for what another thread is fetching for it."""
POLL_FIRST, POLL_MOST = 0.005, 0.25
"""Seconds between two looks for messages in a system that wakes nobody up: they get longer."""
_inherited: list[Driver] = []
"""The drivers of the parent process: a library may close the connection of one that is freed."""


class Phase(Enum):
    """How near its end a connection is; `closed` says whether its channels are."""

    OPEN = auto()
    CLOSE_WANTED = auto()
    """A signal handler wants to close it, when the step that it has interrupted is over."""
    CLOSING = auto()
    """No lease begins any more."""
    ENDED = auto()
    """The driver is closed."""


class AwaitedPublish(NamedTuple):
    """A publish that is not sent yet: it became the outgoing messages `first` up to `end`."""

    channel: Channel
    number: int
    """Of its confirm; 0: it gets none."""
    first: int
    end: int


class RemoteConnection(Connection):
    """A connection of the broker's model whose queues lie in a system. Thread-safe.

    One thread at a time drains it.
    """

    vhost: RemoteVHost

    def __init__(self, driver: Driver, vhost: str) -> None:
        self.driver = driver
        lock = threading.RLock()
        self.lock: Guard = lock
        # Not the broker's `SystemClock`, which skips a suspension: other clients read these times.
        model = BrokerModel(wall_clock, partial(secrets.token_urlsafe, 16), lock, PROFILE)
        super().__init__(RemoteVHost(vhost, model, self))
        self.vhost.connections.add(self)
        self.renewer = LeaseRenewer(self)
        self.held: dict[int, RemoteEntry] = {}
        """What is leased and not settled, by identity of the lease."""
        self.going: list[Outgoing] = []
        """What goes out with the next `flush`."""
        self.settled: list[Leased] = []
        """What is acked with the next `flush`."""
        self.returned: list[Leased] = []
        """What is given back with the next `flush`."""
        self.abandoned: list[Leased] = []
        """What was leased when the system was lost."""
        self.version: object = None
        """The version of the facts that were read."""
        self._read_at = 0.0
        self._in_step: list[int] = []
        """The threads that wait for an answer of the system, or drain, at this moment."""
        self._write_ack = driver.write_ack if isinstance(driver, AckWriter) else driver.ack
        self._place_of = driver.place_of if isinstance(driver, Placing) else str
        self.awaited: list[AwaitedPublish] = []
        self.more_follows: bool | None = None
        """Whether another publish or ack follows at once, to be sent with this; None: unknown."""
        self._put_at = float("-inf")
        self._more_returns_by = float("-inf")
        self.losses = 0
        """How many leases were settled, and turned out to be lost."""
        self._changed = threading.Condition(lock)
        self._poll = POLL_FIRST
        self._leasing: list[int] = []
        """The threads that ask the system for messages at this moment."""
        self._fetching: dict[object, int] = {}
        """The thread of each `fetch` whose messages are not dealt yet."""
        self.getting: BatchedGets | None = None
        """The `get`s that are asked for at once, if there are several."""
        self.fetched_apart = False
        """Whether a thread of its own fetches, and another one deals with what came."""
        self._broken_off = False
        """Whether an exception has ended a `lease`: the system may have answered to nobody."""
        self._phase = Phase.OPEN

    # -- asking the system, and what others declared there

    def ask(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call the driver; when it has lost the system the connection ends with that."""
        thread = threading.get_ident()
        self._in_step.append(thread)
        try:
            return function(*arguments)
        except DriverError as error:
            raise self.lost(error) from error
        except Exception as error:
            if not self.closed:
                raise
            # Another thread closed it meanwhile, and libraries raise all kinds of errors then.
            raise self.ended_by() from error
        finally:
            self._end_step(thread)

    def ended_by(self) -> AMQPError:
        """Why nothing more can be asked."""
        return self.error or ConnectionForced("the connection is closed")

    def _end_step(self, thread: int) -> None:
        """A thread has its answer, or has drained: close, if its signal handler wanted that."""
        self._in_step.remove(thread)
        if self._phase is Phase.CLOSE_WANTED and thread not in self._in_step:
            self.close()

    def lost(self, error: Exception) -> AMQPError:
        """The system is gone: nothing more is asked of it. The error to raise."""
        failure = ConnectionForced(str(error))
        with self.lock:
            self.vhost.reading = True  # what ends with the connection ends here only
            if not self.closed:
                self.abandoned = [entry.lease for entry in self.held.values() if not entry.lost]
            self.going, self.settled, self.returned = [], [], []
            self.close(failure)
        return self.error or failure

    def refresh(self, at_once: bool = False) -> None:
        """Read what others have declared, if that was long ago; with `at_once` in any case."""
        age = time.monotonic() - self._read_at
        if not at_once and age < (self.driver.features.refresh or READ_AGAIN):
            return
        with self.lock:
            version = self.ask(self.driver.facts.version)
            if self.going and version != self.version:
                self.flush()  # it was routed by what is known so far, which `_put` makes up for
            if version is None or version != self.version:
                self.read(version)
            self._read_at = time.monotonic()

    def read(self, version: object) -> None:
        """Read what is declared; `version` was asked for before."""
        self.vhost.read(self.ask(self.driver.facts.load))
        self.version = version

    def count_change(self) -> None:
        """Note a change of the facts by this connection, which it need not read."""
        facts = self.driver.facts
        if self.version is not None and isinstance(facts, Counted):
            self.version = facts.next_version(self.version)

    def routes(self, message: Message) -> tuple[Any, ...]:
        """The queues that a message goes to, as far as is known here; nothing happens by asking.

        An exchange that delays it counts as one.
        """
        exchange = self.vhost.exchanges.get(message.exchange)
        if exchange is None:
            return ()
        route = self.vhost.router.plan(exchange, message)
        return route.queues or route.holders

    # -- what the queues report

    def return_later(self, entries: Iterable[Entry]) -> None:
        """Give entries back with the next `flush`."""
        for entry in entries:
            assert isinstance(entry, RemoteEntry)
            if self.held.pop(id(entry.lease), None) is not None and not entry.lost:
                self.returned.append(entry.lease)

    def entered(self, entry: Entry) -> None:
        """Nothing to do: what enters lies elsewhere."""

    def handed(self, entry: Entry) -> None:
        """Nothing to do: it is held since it was leased."""

    def left(self, entry: Entry) -> None:
        """Ack an entry with the next `flush`."""
        assert isinstance(entry, RemoteEntry)
        if self.held.pop(id(entry.lease), None) is not None and not entry.lost:
            self.settled.append(entry.lease)

    def return_together(self, more: bool) -> None:
        """Say whether more is given back soon: all goes back at once then, to keep its order."""
        self._more_returns_by = time.monotonic() + RETURN_WAIT if more else float("-inf")

    # -- sending it

    @property
    def waits(self) -> bool:
        """Whether anything lies here that is to be sent."""
        return bool(self.going or self.settled or self.returned)

    @property
    def is_busy(self) -> bool:
        """Whether something was put a moment ago.

        After a pause nobody knows whether the system is there: what is published then finds out.
        """
        return time.monotonic() - self._put_at < MOMENT

    def has_work(self) -> bool:
        """Whether the renewer has anything to keep or to send."""
        return bool(self.held) or self.waits

    def keep_up(self) -> None:
        """One round of the renewer: send what waits, and renew the leases that need it."""
        if self.waits:
            self.flush_or_log()
        self.renew()

    def flush_or_log(self) -> None:
        """`flush` outside any call of the program: unconfirmed messages in doubt are logged."""
        unconfirmed = sum(each.number > 0 for each in self.awaited)
        try:
            self.flush()
        except AMQPError:
            if unconfirmed:
                text = "%d messages that were published and not confirmed may be lost"
                logger.exception(text, unconfirmed)
            raise

    def flush(self) -> None:
        """Send what was published and settled. `AMQPError` when the system is lost.

        What the system does not take is refused to its publisher: by a negative confirm, or
        without confirms as `PreconditionFailed`. A dead letter has none, and is logged.
        """
        with self.lock:
            if self.closed:
                return
            refused = self._put() if self.going else []
            if self.settled:
                settled, self.settled = self.settled, []
                # With nothing else held there may be no later call to tell of a lost lease.
                ack = self._write_ack if self.held else self.driver.ack
                self.mark_lost(self.ask(ack, settled))
            if self.returned and time.monotonic() > self._more_returns_by:
                self._return()
            if refused:
                raise PreconditionFailed(refused[0].reason)

    def _return(self) -> None:
        returned, self.returned = self.returned, []
        try:
            self.ask(self.driver.nack, returned)
        except AMQPError:
            raise
        except BaseException:  # an interruption: the next call does it
            self.returned[:0] = returned
            raise

    def _put(self) -> list[Refused]:
        """Put what goes out; what was refused of publishes that get no confirm."""
        going, self.going = self.going, []
        awaited, self.awaited = self.awaited, []
        try:
            answer = self.ask(self.driver.put, going)
        except AMQPError:
            raise
        except BaseException:  # an interruption: nobody knows what of it is there
            if any(each.number for each in awaited):
                self._put_again(going, awaited)
            raise
        self._put_at = time.monotonic()
        self._put_into_new_queues(going, answer)
        left = {each.place: each for each in answer.refused}
        refused: list[Refused] = []
        for each in awaited:
            mine = [left.pop(place) for place in range(each.first, each.end) if place in left]
            if each.number:
                self.send(Confirmed(each.channel, each.number, False, not mine))
            else:
                refused += mine
        for place, lost in left.items():
            if lost.full:
                raise self.lost(DriverError(lost.reason))
            logger.warning(
                "queue %r did not take a dead letter: %s", going[place].queue, lost.reason
            )
        return refused

    def _put_again(self, going: list[Outgoing], awaited: list[AwaitedPublish]) -> None:
        """Let the next `flush` put these again, before what was published since."""
        count = len(going)
        since = [
            AwaitedPublish(*each[:2], each.first + count, each.end + count) for each in self.awaited
        ]
        self.awaited = [*awaited, *since]
        self.going[:0] = going

    def _put_into_new_queues(self, going: list[Outgoing], answer: Put) -> None:
        """Put the messages also into queues that other clients have bound, and were unknown here.

        What those queues refuse is added to `answer`.
        """
        refused = answer.refused
        places = {id(each.message): place for place, each in enumerate(going)}
        missing = going
        there: set[tuple[int, str]] = set()
        while answer.version is not None and answer.version != self.version:
            # Before reading: a queue may have been made anew, in another place or with levels.
            there |= {(id(each.message), self._place_of(each.queue)) for each in missing}
            self.read(answer.version)
            missing = [
                queue.outgoing(each.message, each.delay)
                for each in map(going.__getitem__, places.values())
                for queue in self.routes(each.message)
                if isinstance(queue, RemoteQueue)
                and there.isdisjoint((id(each.message), self._place_of(at)) for at in queue.levels)
            ]
            if not missing:
                return
            answer = self.ask(self.driver.put, missing)
            refused += [
                each._replace(place=places[id(missing[each.place].message)])
                for each in answer.refused
            ]

    # -- what was lost

    def mark_lost(self, lost: list[Leased]) -> None:
        """Leases were lost: settling them here has no effect any more."""
        for each in lost:
            if (entry := self.held.get(id(each))) is not None:
                entry.lost = True
            else:  # it was settled already
                self.losses += 1

    def take_losses(self) -> int:
        """How many settled deliveries turned out to be lost since the last time."""
        with self.lock:
            count, self.losses = self.losses, 0
            return count

    def take_over(self, lost: RemoteConnection) -> None:
        """Give back at once what a lost connection had leased."""
        self.refresh(True)
        with self.lock:
            left, lost.abandoned = lost.abandoned, []
            self.returned += left
        self.flush()

    # -- what the queues ask for

    def take(self, queue: RemoteQueue, most: int) -> list[RemoteEntry]:
        """Lease up to so many messages that are there."""
        self.flush()
        leased = self.lease({queue: most}, 0.0)
        # A driver that another thread made lease at the same time may hand out more.
        self.return_later(leased[most:])
        return leased[:most]

    # -- what the program waits for

    def wait(self, timeout: float | None = None) -> None:
        """Wait until something is in the outbox, up to `timeout` seconds (None: for ever).

        Raises TimeoutError when nothing came, ConnectionForced when the connection is closed.
        """
        thread = threading.get_ident()
        self._in_step.append(thread)
        try:
            self._fetch_until_something_came(timeout)
        finally:
            self._end_step(thread)

    def wait_until(self, condition: Callable[[], bool], seconds: float) -> None:
        """Wait a moment for a condition about confirms: they are there when all is sent."""
        self.flush()
        if not condition():  # another thread is dealing with them
            if self.closed:
                raise self.ended_by()
            time.sleep(min(seconds, POLL_FIRST))

    def _fetch_until_something_came(self, timeout: float | None) -> None:
        end = None if timeout is None else time.monotonic() + timeout
        longest = self.driver.features.longest_wait
        is_over = False
        while True:
            self.flush()
            if self._phase is Phase.CLOSE_WANTED:
                raise self.ended_by()
            if self.outbox:
                return
            if self.closed:
                raise self.ended_by()
            if is_over:
                raise TimeoutError(f"nothing arrived within {timeout} seconds")
            left = longest if end is None else min(end - time.monotonic(), longest)
            found = self.fetch(max(left, 0.0))
            # What came may have been too old for anybody: what is behind it counts, too.
            is_over = not found and end is not None and time.monotonic() >= end

    def fetch(self, wait: float) -> bool:
        """Lease what consumers have credit for, waiting up to so many seconds for the first.

        Whether there was anything.
        """
        if self.consumes:  # a publisher reads when it publishes
            self.refresh()
            wait = min(wait, sweep(self.vhost.expiring))
        with self.lock:
            if self._phase is Phase.CLOSING:  # by another thread, which tells when it has done so
                self._changed.wait_for(lambda: self.closed, PATIENCE)
                return False
            wanted = self._wanted()
            if not wanted:
                self._wait_for_credit(wait)
                return False
            this = object()
            self._fetching[this] = threading.get_ident()
        wakes = self.driver.features.wake_up
        try:
            entries = self.lease(wanted, wait if wakes and self._phase is Phase.OPEN else 0.0)
            self._deal(entries)
        finally:
            with self.lock:
                del self._fetching[this]
                self._changed.notify_all()
        if entries:
            self._poll = POLL_FIRST
        elif wait and not wakes:
            time.sleep(min(self._poll, wait))
            self._poll = min(self._poll * 2, POLL_MOST)
        return bool(entries)

    def _deal(self, entries: list[RemoteEntry]) -> None:
        """Hand what was leased to consumers; what none of them wants any more goes back."""
        with self.lock:
            for mine in grouped(entries, attrgetter("queue")).values():
                mine[0].queue.arrived(mine)
        if self.settled or self.returned:  # consumers without acks get only what is deleted
            self.flush()

    def wait_for_fetches(self) -> None:
        """A consumer has left: wait until what other threads fetch for it is back."""
        thread = threading.get_ident()
        with self.lock:
            # Not those that begin after this: they know that it has left.
            others = {each for each, by in self._fetching.items() if by != thread}
            self._changed.wait_for(
                lambda: self.closed or others.isdisjoint(self._fetching), CANCEL_WAIT
            )

    @property
    def consumes(self) -> bool:
        """Whether there is any consumer."""
        return any(channel.consumers for channel in self.channels)

    def _wait_for_credit(self, wait: float) -> None:
        """No consumer can take a message: wait until another thread changes that."""
        if wait and (self.fetched_apart or not self.outbox) and not self.closed:
            self.wakes = True
            self._changed.wait(wait)
            self.wakes = False

    def _wake_owner(self) -> None:
        self._changed.notify_all()

    def has_settled(self) -> None:
        """Consumers may take more: a thread that waits for that goes on."""
        if self.wakes:
            with self.lock:
                self._changed.notify_all()

    def _wanted(self) -> dict[RemoteQueue, int]:
        """How many messages of which queues consumers here would take."""
        queues = {
            consumer.queue: None
            for channel in self.channels
            for consumer in channel.consumers.values()
        }
        wanted = {queue: queue.demand for queue in queues if isinstance(queue, RemoteQueue)}
        return {queue: most for queue, most in wanted.items() if most > 0}

    # -- leases

    def lease(self, wanted: dict[RemoteQueue, int], wait: float) -> list[RemoteEntry]:
        """Lease messages as `Driver.lease`: the entries, which are held from then on."""
        begun = time.monotonic()
        thread = threading.get_ident()
        self._leasing.append(thread)
        try:
            leased = self.ask(lease_by_levels, self.driver, wanted, wait)
            deadline = (time.monotonic() if wait else begun) + self.driver.lease_seconds
            return self._hold(leased, wanted, deadline) if leased else []
        except BaseException:
            self._broken_off = True
            raise
        finally:
            self._leasing.remove(thread)
            if self.closed:  # meanwhile
                self._end()
            elif self._phase is Phase.CLOSING:
                with self.lock:
                    self._changed.notify_all()

    def _hold(
        self, leased: list[Leased], wanted: Iterable[RemoteQueue], deadline: float
    ) -> list[RemoteEntry]:
        """The entries of what was leased. What is not due, or is for nobody, goes back."""
        entries: list[RemoteEntry] = []
        queues = {level: queue for queue in wanted for level in queue.levels}
        with self.lock:
            if self.closed:
                with suppress(DriverError):
                    self.driver.nack(leased)
                return []
            now = self.vhost.now()
            for each in leased:
                queue = queues.get(each.queue)
                if each.due is not None and each.due > now:
                    self.ask(self.driver.nack, [each], each.due - now)
                elif queue is not None and not queue.deleted and not self.closed:
                    entry = RemoteEntry(queue, each, deadline)
                    self.held[id(each)] = entry
                    entries.append(entry)
                else:
                    self.returned.append(each)
        self.renewer.hold()
        return entries

    def renew(self) -> None:
        """Renew the leases that have used up a third of their time."""
        third = self.driver.lease_seconds / 3
        begun = time.monotonic()
        with self.lock:
            due = [entry for entry in self.held.values() if entry.deadline - begun < 2 * third]
        if not due:
            return
        lost = self.ask(self.driver.renew, [entry.lease for entry in due])
        with self.lock:
            # The others were settled meanwhile.
            self.mark_lost([each for each in lost if id(each) in self.held])
            for entry in due:
                if not entry.lost:
                    entry.deadline = begun + self.driver.lease_seconds

    # -- the end

    def close(self, error: AMQPError | None = None) -> None:
        """Close all channels; what is unacked goes back at once, and exclusive queues go.

        It raises nothing: if the system is lost, messages come back when their leases end. Called
        by a signal handler that interrupts `wait` or `ask`, it closes when that returns.
        """
        if self.vhost.broker.elsewhere:
            return
        if error is None and threading.get_ident() in self._in_step:
            if self._phase is Phase.OPEN:
                self._phase = Phase.CLOSE_WANTED
            if threading.get_ident() in self._leasing:
                self.interrupt()
            self.has_settled()
            return
        if error is None:
            self._stop_leasing()
        try:
            with self.lock:
                if not self.closed:
                    self._close(error)
        finally:
            self._end()

    def _close(self, error: AMQPError | None) -> None:
        try:
            if error is None:
                self.flush_or_log()
            super().close(error)
            if error is None:  # closing the channels has settled and returned more
                self.return_later(list(self.held.values()))  # leased, and not dealt yet
                settled, self.settled = self.settled, []
                returned, self.returned = self.returned, []
                if settled:
                    self.driver.ack(settled)
                if returned:
                    self.driver.nack(returned)
                if self._broken_off and isinstance(self.driver, Abandoning):
                    self.driver.abandon()
        except (ConnectionForced, DriverError):
            pass  # it is lost: what is held comes back when its lease ends
        finally:
            self.closed = True
            self.held.clear()
            self._changed.notify_all()

    def forked(self, parent: int) -> None:
        """In a forked child the connection is the parent's, with all that it holds.

        Every call says so, and nothing is said to the system; a new connection can be made.
        """
        text = (
            f"the connection is that of the parent process {parent}: a forked child makes its own"
        )
        guard = ParentsGuard(text)
        self.lock = guard
        self.vhost.broker.vhosts[self.vhost.name] = self.vhost
        self.vhost.broker.leave_to_parent(guard)
        self.error = ConnectionForced(text)
        self.closed = True
        for channel in self.channels:
            channel.closed = True
        _inherited.append(self.driver)

    def interrupt(self) -> None:
        """End the waits in the system, so that they do not take what is given back next."""
        if isinstance(self.driver, Interruptible) and not self.closed:
            with suppress(DriverError):  # it is lost, as the next call finds out
                late = self.driver.interrupt()
                if late:
                    with self.lock:
                        self.returned += late

    def _stop_leasing(self) -> None:
        """End all waits for messages, also abandoned ones, before anything is given back."""
        this = {threading.get_ident()}  # it leases itself, where a signal handler closes
        with self.lock:
            if self.closed:
                return
            self._phase = Phase.CLOSING
            self.interrupt()
            self._changed.wait_for(lambda: this.issuperset(self._leasing), PATIENCE)

    def _end(self) -> None:
        self.renewer.stop()
        if self._phase is not Phase.ENDED and not self._leasing:  # else the last who leases does it
            self._phase = Phase.ENDED
            self.driver.close()
