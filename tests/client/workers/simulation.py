"""Runs real workers and a real broker through a seeded history, on injected time."""

import asyncio
import random
import selectors
from collections import Counter
from dataclasses import dataclass, field
from itertools import count
from math import ceil, inf

from minibroker_client import Queue, aio

TICK, TTL = 0.5, 12
QUEUES = {
    queue.name: queue
    for queue in (
        Queue("plain"),
        Queue("ranked", max_priority=3),
        Queue("expiring", message_ttl=TTL),
        Queue("quorum", queue_arguments={"x-queue-type": "quorum"}),
    )
}
SLOTS = 1, 2, 3
"""The concurrency of each worker."""


class SimulatedLoop(asyncio.SelectorEventLoop):
    """An event loop that advances a manual clock instead of waiting."""

    def __init__(self, clock):
        self.milliseconds = 0

        class Selector(selectors.SelectSelector):
            def select(_, timeout=None):  # noqa: N805 -- `self` is the loop
                self.milliseconds += 1e-6  # a timer can fire just before its time
                if step := ceil(timeout * 1000):
                    self.milliseconds += step
                    clock.advance(step / 1000)
                return []

        super().__init__(Selector())

    def time(self):
        return self.milliseconds / 1000


def disconnect(worker):
    """Close the broker's end of an in-process worker's connection."""
    worker._run._sessions._current.connection._shell._inner.inner.close()


@dataclass(eq=False)
class Job:
    id: str
    queue: str
    priority: int
    seconds: float
    sent: float
    is_poison: bool = False
    is_cancelled: bool = False
    is_done: bool = False
    runs: int = 0
    idle_wait: float = 0
    """The seconds for which it has been waiting beside a free slot."""

    @property
    def expires(self):
        return self.sent + TTL if self.queue == "expiring" else inf


@dataclass(eq=False)
class Host:
    """A worker, as its operator sees it."""

    slots: int
    worker: aio.Worker | None = None
    is_up: bool = False
    running: list = field(default_factory=list)
    passed_over: Counter = field(default_factory=Counter)
    """For each queue with a backlog, the jobs that have started since its latest turn."""


class Simulation:
    """Sends jobs, injects faults, and collects the promises that the workers break."""

    def __init__(self, broker, seed, faults, holds_jobs):
        self.broker, self.random, self.faults = broker, random.Random(seed), faults
        self.holds_jobs = holds_jobs
        self.jobs, self.broken = {}, {}
        self.hosts = [Host(slots) for slots in SLOTS]
        self.crashes = 0
        self.tasks = asyncio.TaskGroup()

    def require(self, condition, promise, subject):
        if not condition:
            self.broken.setdefault(promise, f"at {self.now()} s: {subject}")

    async def run(self, ticks):
        self.now = asyncio.get_running_loop().time
        async with aio.JobClient(self.broker) as self.client, self.tasks:
            for host in self.hosts:
                await self.start(host)
            for tick in count():
                if tick < ticks:
                    await self.act(tick)
                elif self.is_drained() or tick > 20 * ticks:
                    break
                await asyncio.sleep(TICK)
                self.check_waits()
        for host in self.hosts:
            await host.worker.stop(0)
        self.check_outcomes()

    # -- The application and its operator

    async def act(self, tick):
        chance, host = self.random.random(), self.random.choice(self.hosts)
        if tick % 120 == 0:  # a backlog that must not starve the other queues
            for _ in range(24):
                await self.send("plain")
        elif tick == 90 and "crash" in self.faults:
            await self.send("plain", is_poison=True)
        elif chance < 0.3:
            await self.send(self.random.choice(list(QUEUES)))
        elif chance < 0.34 and (waiting := self.waiting()):
            self.cancel(self.random.choice(waiting))
        elif chance > 0.9 and self.faults and host.is_up:
            fault = self.random.choice(self.faults)
            # A job that runs alone during three crashes cannot be told from their cause.
            if fault != "crash" or self.crashes < 2:
                getattr(self, fault)(host)

    async def send(self, queue, is_poison=False):
        seconds = self.random.choice([0.1, 1, 1, 2, 4, 20]) * self.random.uniform(0.8, 1.2)
        priority = self.random.randrange(4) if queue == "ranked" else 0
        job = Job(str(len(self.jobs)), queue, priority, seconds, self.now(), is_poison)
        self.jobs[job.id] = job
        await self.client.send(QUEUES[queue], job.id, priority=priority, message_id=job.id)

    def cancel(self, job):
        job.is_cancelled = self.broker.contents.cancel_job(job.queue, job.id)
        self.require(job.is_cancelled or self.may_hold(), "a waiting job can be cancelled", job)

    async def start(self, host):
        host.passed_over.clear()
        host.worker = aio.Worker(self.broker, concurrency=host.slots)

        async def handle(message):
            job = self.jobs[message.payload]
            self.check_start(job, message)
            self.check_turns(job, host)
            job.runs += 1
            host.running.append(job)
            try:
                if job.is_poison:
                    self.crash(host)
                await asyncio.sleep(job.seconds)
                job.is_done = True
            finally:
                host.running.remove(job)

        for queue in QUEUES.values():
            host.worker.handler(queue, pass_message=True)(handle)
        await host.worker.start()
        host.is_up = True

    def stop(self, host, seconds=3):
        async def restart():
            await host.worker.stop(seconds)
            await asyncio.sleep(2)
            await self.start(host)

        host.is_up = False
        self.tasks.create_task(restart())

    def reset(self, host):
        host.passed_over.clear()
        disconnect(host.worker)

    def crash(self, host):
        """Disconnect first, so that the broker receives no part of the stop."""
        self.crashes += 1
        self.reset(host)
        self.stop(host, 0)

    # -- The promises

    @property
    def vhost(self):
        return self.broker._model.vhosts["/"]

    def size(self, name):
        queue = self.vhost.queues.get(name)
        return queue.message_count + queue.unacked if queue else 0

    def is_drained(self):
        return not any(map(self.size, QUEUES))

    def waiting(self):
        return [
            job
            for job in self.jobs.values()
            if not (job.runs or job.is_cancelled) and job.expires > self.now()
        ]

    def may_isolate(self):
        """Return whether a worker may be keeping its slots empty for the suspect of a crash."""
        queues = filter(None, (self.vhost.queues.get(f"{name}.crashes") for name in QUEUES))
        return self.crashes and any(each.unacked for each in queues)

    def may_hold(self):
        return self.holds_jobs or self.may_isolate()

    def check_start(self, job, message):
        self.require(not job.is_cancelled, "a cancelled job does not start", job)
        self.require(self.faults or not job.runs, "without a fault, a job runs once", job)
        if job.runs:
            return
        # RabbitMQ does not reveal how long a job has been in its queue.
        margin = TTL / 10 * bool(self.may_hold()) + 0.01
        self.require(self.now() < job.expires + margin, "an expired job does not start", job)
        waiting = self.waiting()
        if not self.may_hold():
            highest = max((each.priority for each in waiting if each.queue == job.queue), default=0)
            self.require(job.priority >= highest, "the highest priority starts first", job)
        # A crash also interrupts the jobs that were about to start.
        may_return = self.holds_jobs or self.crashes
        self.require(may_return or not message.redelivered, "a first run is no redelivery", job)

    def check_turns(self, job, host):
        others = {name for name in QUEUES if self.vhost.queues[name].message_count} - {job.queue}
        host.passed_over = Counter({name: host.passed_over[name] + 1 for name in others})
        longest = max(host.passed_over.values(), default=0)
        rounds = 2 if self.holds_jobs else 1  # a hand-back costs a turn
        is_fair = longest < rounds * len(QUEUES) + host.slots or self.may_isolate()
        self.require(is_fair, "no queue starves", host.passed_over)

    def check_waits(self):
        has_slot = any(host.is_up and len(host.running) < host.slots for host in self.hosts)
        # After a reset, a worker waits briefly for proof that there was no crash.
        limit = (10 if self.holds_jobs else TICK) + 2 * ("reset" in self.faults)
        for job in self.waiting():
            job.idle_wait = job.idle_wait + TICK if has_slot and not self.may_isolate() else 0
            self.require(job.idle_wait <= limit, "no job waits beside a free slot", job)

    def check_outcomes(self):
        dead = {
            entry.message.body.decode()
            for name in QUEUES
            for entry in self.vhost.queues[f"{name}.dead"].ready
        }
        self.require(self.is_drained(), "the queues drain", self.waiting())
        for job in self.jobs.values():
            self.require((job.id in dead) <= job.is_poison, "no healthy job is dead-lettered", job)
            has_ended = job.is_done or job.is_cancelled or job.id in dead
            self.require(has_ended or job.expires <= self.now(), "no job is lost", job)
