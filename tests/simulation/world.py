"""One simulation run: a broker that starts, crashes and restarts on one disk, from one seed."""

from __future__ import annotations

import errno
import sys
from collections import deque
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from minibroker import Broker
from minibroker.clock import SystemClock
from minibroker.errors import LogError
from minibroker.model.profile import PROFILES
from minibroker.model.timers import Timers
from minibroker.storage.inspection import check

from ..broker.durable_state import assert_usage_counts
from ..storage.segments.faulty import MODIFYING, FaultyFiles
from ..support.invariants import check_invariants
from .clients import Client, declare
from .model import Model
from .queue_contents import ContentsReader
from .scheduler import Abandoned, Scheduler
from .topology import ALL, DEAD, LATER, QUEUES, RULES

if TYPE_CHECKING:
    from collections.abc import Callable

    from .scheduler import Thread

__all__ = ["World"]

run_next = Timers.run_next
NEVER = float("inf")
STOP_MODES = ("kill", "kill", "power", "power", "close")
PUNCTUAL = {"plain", "quorum", "short", "timed", "ruled", LATER}
"""Queues whose head is never overdue. A classic priority queue does not check every level."""
YEAR = 365 * 86400
EPOCH = 1_780_000_000.0
"""The wall clock time at second 0 of the run."""
KINDS = (
    MODIFYING,
    {"write"},
    {"sync"},
    {"resize", "sync"},
    {"create", "open"},
    {"read"},
    {"rename"},
)
"""The operations that fail together."""


class OrderedSet(dict[Any, None]):
    """A set with a deterministic iteration order."""

    def add(self, each: object) -> None:
        self[each] = None

    def discard(self, each: object) -> None:
        self.pop(each, None)


class World:
    """The broker, disk, scheduler, clients and model of one run."""

    def __init__(self, seed: int) -> None:
        self.random = random = Random(seed)
        self.scheduler = Scheduler(random)
        self.model = Model()
        self.files = FaultyFiles()
        self.trace: deque[str] = deque(maxlen=60)
        """The last steps."""
        self.steps = 0
        """The number of client steps left before the next restart."""
        self.skew = 0.0
        """Seconds that the wall clock is ahead."""
        self.syncs_always = random.random() < 0.6
        self.options = {
            "profile": random.choice(sorted(PROFILES)),
            "compress": random.choice((None, "lz4")),
            "segment_size": random.choice((4096, 20_000, 1 << 20)),
            "fsync": "always" if self.syncs_always else random.choice(("interval:50ms", "never")),
        }
        self._number = 0
        self._values: dict[tuple[str, int], tuple[Any, ...]] = {}
        self._observed_at = self._opened = self.scheduler.time
        self._faulty_until = 0.0
        self.appending: list[Thread] = []
        self.syncing: list[Thread] = []
        self.written_out = 0
        """The newest batch that `write_out` has passed to the operating system."""
        self.how = ""
        """How the broker last stopped: one of `STOP_MODES`."""
        self.broker: Broker | None = None
        self.reader: ContentsReader

    # -- the interface for clients

    def record(self, step: str) -> None:
        self.trace.append(f"{self.scheduler.time:9.3f} {step}")

    def next_number(self) -> int:
        self._number += 1
        return self._number

    def take_step(self) -> bool:
        """Use one step of the budget, and return whether one was left."""
        self.steps -= 1
        return self.steps >= 0

    def is_disk_faulty(self) -> bool:
        """Return whether the disk is failing or has failed recently."""
        return self.scheduler.time < self._faulty_until

    def observe(self) -> None:
        """Compare the broker with the model."""
        self.keep_time()
        self.scheduler.suspended = True  # no thread may run between a step and its check
        try:
            with self.broker._lock:
                self.model.observe(self.reader.contents())
        finally:
            self.scheduler.suspended = False

    def set_wall_clock(self) -> None:
        """Change the wall clock at random, as an operator or a clock reset would."""
        skew = self.random.choice((0, 0, self.skew, 2, -2, 3600, -3600, -40 * YEAR))
        self.model.time += max(skew - self.skew, 0) * 1000  # a backward jump adds no time
        if skew != self.skew:
            self.record(f"CLOCK: {skew:+} s")
        self.skew = skew

    def keep_time(self) -> None:
        """Advance the model's upper bound on the time that has passed for the broker."""
        passed, self._observed_at = self.scheduler.time - self._observed_at, self.scheduler.time
        self.model.time += passed * 1000

    def confirmed(self, batch: int) -> None:
        """Record that a client received a confirm for a batch."""
        if self.syncs_always:
            self.model.confirmed(batch)

    # -- the disk

    def inject_faults(self) -> None:
        """Inject and clear disk faults, and change the wall clock, while clients run."""
        random = self.random
        while self.alive:
            self.scheduler.sleep(random.choice((0.01, 0.3, 3)))
            if random.random() < 0.1:
                self.set_wall_clock()
            if random.random() < 0.5 or not self.alive:
                continue
            kinds, code = (
                random.choice(KINDS),
                random.choice((errno.ENOSPC, errno.EIO, errno.EMFILE)),
            )
            times = random.choice((1, 1, 2, 5, None))
            self.files.fail(
                random.choice((0, 0, 3, 10)),
                kinds,
                times,
                code,
                part=random.choice((0, 0, 7, 100)),
                drops=random.random() < 0.7,
                done=random.random() < 0.3,
            )
            often = "always" if times is None else f"{times} times"
            self.record(f"DISK: {sorted(kinds)} fail {often}: {errno.errorcode[code]}")
            self._faulty_until = float("inf")
            self.scheduler.sleep(random.choice((0.001, 0.1, 2)))
            self.heal()

    def heal(self) -> None:
        self.files.heal()
        self._faulty_until = self.scheduler.time + 2
        self.record("DISK: healthy")

    # -- start and stop cycles

    def run(self, cycles: int = 4, steps: int = 50) -> None:
        """Start and stop the broker several times, propagating assertion and broker errors."""

        def run_and_observe(timers: Timers, now: int) -> bool:
            try:
                return run_next(timers, now)
            finally:
                killed = isinstance(sys.exception(), Abandoned)  # in the middle of a step
                if not killed and self.broker is not None and timers is self.broker.timers:
                    self.observe_in_thread()

        with self.scheduler.installed(), patch.object(Timers, "run_next", run_and_observe):
            try:
                for _ in range(cycles):
                    self.steps = self.random.choice((0, 2, steps // 2, steps, 2 * steps))
                    self.run_cycle()
            finally:
                self.scheduler.end_all()
                if self.broker is not None:
                    self.broker._durability.forked()  # prevents a close at interpreter exit

    def run_cycle(self) -> None:
        """Open the broker, run the clients, and then close or crash the broker."""
        self.files.before = self.scheduler.maybe_switch
        self.open()
        self.clients = clients = [
            Client(self, f"client {n}") for n in range(self.random.choice((1, 2, 3)))
        ]
        self.alive = len(clients)
        injector = self.start("faults", self.inject_faults)
        for each in clients:
            self.start(each.name, partial(self.client, each))
        self.scheduler.wait(lambda: not self.alive or self.scheduler.errors)
        self.raise_errors()
        # Data that a kill left in the page cache must reach the disk in the next cycle.
        ends = ("power", "power", "power", "close") if self.how == "kill" else STOP_MODES
        self.how = how = self.random.choice(ends)
        self.record(f"END: {how}")
        if how == "close":
            self.close(injector)
        else:
            self.crash(how)

    def client(self, client: Client) -> None:
        try:
            client.run()
        finally:
            self.alive -= 1

    def start(self, name: str, target: Callable[[], None]) -> Thread:
        thread = self.scheduler.Thread(target=target, name=name, daemon=True)
        thread.start()
        return thread

    def raise_errors(self) -> None:
        """Raise the first exception that terminated a thread."""
        if self.scheduler.errors:
            raise self.scheduler.errors[0]

    def open(self) -> None:
        """Open the broker and check the recovered state against the model."""
        self.set_wall_clock()
        self._opened = self.scheduler.time
        clock = SystemClock(
            lambda: int((EPOCH + self.scheduler.time + self.skew) * 1e9), self.scheduler.nanoseconds
        )
        while True:
            try:
                self.broker = Broker(data=self.files, clock=clock, **self.options)
                break
            except OSError as error:
                assert self.is_disk_faulty(), "the broker failed to open without a disk fault"
                assert not self.files.opened, "files are left open"
                self.record(f"OPEN: {error!r}")
                if self.random.random() < 0.3:
                    self.heal()
        # An unpersisted dead letter may be dead-lettered again, for a different reason.
        for each in [each for each in self._values if each[0] == DEAD]:
            if not self.model.is_durable(*each):
                del self._values[each]
        self.broker.vhosts["/"].connections = OrderedSet()
        with self.broker._lock:
            self.reader = ContentsReader(self.broker, self.files, self._values)
            self.keep_time()
            self.model.restart(self.reader.contents())
            self.watch(self.broker)
        self.record(f"OPEN at {self.skew:+} s: {self.options}")
        self.heal()
        self.prepare()

    def watch(self, broker: Broker) -> None:
        """Patch the broker to check the model at each batch, and to detect concurrent writes."""
        journal = broker._durability.committer.journal
        self.appending, self.syncing, self.written_out = [], [], 0

        def batching(take: Callable[[], object]) -> object:
            self.observe_in_thread()
            self.model.batch()
            return take()

        for name in ("take_batch", "write_pending"):
            setattr(journal, name, partial(batching, getattr(journal, name)))
        log = journal.log
        for part, name in ((journal, "encode"), (journal, "write_pending"), (log, "append")):
            setattr(part, name, self.exclusive(getattr(part, name), self.appending))
        for name in ("sync", "roll"):
            setattr(log, name, self.exclusive(getattr(log, name), self.syncing))

    def exclusive(self, work: Callable[..., Any], busy: list[Thread]) -> Callable[..., Any]:
        """Wrap `work` so that the run fails if two threads are in `busy` at once."""

        def working(*args: Any) -> Any:
            me = self.scheduler.current
            if any(each is not me for each in busy):
                self.scheduler.errors.append(AssertionError("two threads write the log at once"))
            busy.append(me)
            try:
                return work(*args)
            finally:
                busy.pop()

        return working

    def observe_in_thread(self) -> None:
        """Call `observe` from a broker thread, so that a failure ends the run, not the thread."""
        try:
            self.observe()
        except AssertionError as error:
            self.scheduler.errors.append(error)

    def prepare(self) -> None:
        """Declare missing queues and exchanges. Recovered ones must still have their bindings."""
        vhost = self.broker.vhosts["/"]
        with self.broker._lock:
            channel = self.broker.connect().channel()
            if LATER not in vhost.exchanges:
                delayed = {"x-delayed-type": "direct"}
                channel.declare_exchange(ALL, "fanout", durable=True)
                channel.declare_exchange(
                    LATER, "x-delayed-message", durable=True, arguments=delayed
                )
            for name in [name for name in QUEUES if name not in vhost.queues]:
                declare(channel, name)
            channel.connection.close()
        self.observe()

    def assert_recovered(self) -> None:
        """Assert that publishing and expiry work again after all faults are cleared."""
        client = Client(self, "last client")
        client.reconnect("confirm")
        client.publish_to("plain")
        self.scheduler.sleep(1)
        client.drain_events()
        assert not client.refused, "publishes are still nacked"
        for each in (client, *self.clients):
            each.drain_events()
            assert not each.waiting, f"{each.name} received no confirm for {each.waiting}"
        with self.broker._lock:
            self.broker.sync()
            while self.broker._durability.committer.log.unsynced:  # spilled after that commit
                self.broker.sync()
            assert_usage_counts(self.broker)
            self.files.quiet = True
            check_invariants(self.broker)
            self.files.quiet = False
        for name, contents in self.model.observed.items():
            assert contents.limit == contents.policy_limit, f"{name}: stale limit {contents.limit}"
        for name in PUNCTUAL & self.model.observed.keys():
            contents = self.model.observed[name]
            for number in contents.ready[:1] + contents.held * (name == LATER):
                sent = self.model.sent[number]
                ttl = min(RULES[name].ttl or NEVER, sent.ttl or NEVER) / 1000
                overdue = self.scheduler.time - max(sent.second, self._opened) - ttl
                assert overdue < 0, f"{name}: {number} is overdue for {overdue} s"

    def crash(self, how: str) -> None:
        """Simulate a process kill or a power cut."""
        power = how == "power"
        if not power and not self.broker._durability.committer.log.broken:
            self.model.confirmed(self.written_out)
        left = (
            self.files.after_power_cut(self.random.getrandbits(32))
            if power
            else self.files.after_kill()
        )
        self.files.cut()
        self.scheduler.end_all()
        self.broker._durability.forked()
        self.files = left

    def close(self, injector: Thread) -> None:
        """Close the broker cleanly, and assert that the log is intact."""
        self.scheduler.wait(lambda: not injector.is_alive())
        self.heal()
        self.scheduler.sleep(3)
        self.observe()
        self.assert_recovered()
        try:
            self.broker.close()
        except LogError as error:
            self.record(repr(error))
            raise
        self.scheduler.end_all()
        self.raise_errors()
        self.model.confirmed(self.model.next_batch)
        self.files.before = None
        assert not self.files.opened, "files are left open"
        report = check(self.files)
        assert not report.problems, report.problems
