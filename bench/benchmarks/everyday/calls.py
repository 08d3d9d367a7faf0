"""The everyday calls, and how one turn of each is run and timed.

A scenario is written once, as a coroutine. With a blocking library it never suspends, and runs
without an event loop.
"""

from __future__ import annotations

import asyncio
import resource
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import dataclass
from types import CoroutineType
from typing import Any

from ...peers.everyday.library import BATCH, PAGE, TIMEOUT, Library
from ...peers.servers.amqp_brokers import cpu_clock


async def result_of(value: Any) -> Any:
    """Return the result of a blocking or an asyncio library's method."""
    return await value if type(value) is CoroutineType else value


class Turn:
    """One library's bodies for one round, and the CPU and wall-clock seconds per body."""

    def __init__(self, library: Library, bodies: list[Any]) -> None:
        self.library, self.bodies = library, bodies
        self.cpu = self.wall = 0.0
        self._clocks = [time.CLOCK_PROCESS_CPUTIME_ID, *map(cpu_clock, library.helpers)]

    def _read_clocks(self) -> tuple[float, float]:
        children = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        return children + sum(map(time.clock_gettime, self._clocks)), time.perf_counter()

    def start(self, *_: object) -> None:
        self._started = self._read_clocks()

    def stop(self, *_: object) -> None:
        readings = zip(self._read_clocks(), self._started, strict=True)
        self.cpu, self.wall = ((end - start) / len(self.bodies) for end, start in readings)

    __enter__, __exit__ = start, stop

    async def fill(self, number: int | None = None) -> Any:
        """Add the bodies, or this many jobs, to the queue, and return the library's IDs."""
        bodies = self.bodies if number is None else (self.bodies * number)[:number]
        return await result_of(self.library.fill(bodies))


class Handler:
    """A job handler that times a turn."""

    def __init__(self, turn: Turn, *, skip: int = 0) -> None:
        """Expect the turn's jobs, and stop its clock. Start it after `skip` additional jobs."""
        self._turn, self._handled = turn, -skip
        self._done: Any = asyncio.Event() if turn.library.is_async else threading.Event()

    def __call__(self, _body: Any) -> dict[str, int]:
        self._handled += 1
        if self._handled == 0:
            self._turn.start()
        elif self._handled == len(self._turn.bodies):
            self._turn.stop()
            self._done.set()
        elif self._handled > len(self._turn.bodies):
            time.sleep(0.001)  # leaves a deep backlog in place until the worker has stopped
        return {"words": self._handled}

    async def wait(self) -> None:
        if self._turn.library.is_async:
            await asyncio.wait_for(self._done.wait(), TIMEOUT)
        else:
            assert self._done.wait(TIMEOUT)


@asynccontextmanager
async def running(turn: Turn, method: Any, handler: Callable[[Any], Any]) -> AsyncIterator[None]:
    worker = method(lambda body: handler(body))  # noqa: PLW0108 -- libraries expect a function
    if turn.library.is_async:
        async with worker:
            yield
    else:
        with worker:
            yield


async def each_body(turn: Turn, method: Any) -> None:
    with turn:
        for body in turn.bodies:
            await result_of(method(body))


async def all_bodies(turn: Turn, method: Any) -> None:
    with turn:
        await result_of(method(turn.bodies))


async def take_each(turn: Turn, method: Any) -> None:
    await turn.fill()
    await each_body(turn, lambda _: method())


async def take_all(turn: Turn, method: Any) -> None:
    await turn.fill()
    await all_bodies(turn, lambda bodies: method(len(bodies)))


async def inspect(turn: Turn, method: Any) -> None:
    await turn.fill(PAGE)
    await each_body(turn, lambda _: method())


async def each_job(turn: Turn, method: Any) -> None:
    turn.bodies = await turn.fill()
    await each_body(turn, method)


async def each_failed_job(turn: Turn, method: Any) -> None:
    turn.bodies = await turn.fill()
    await result_of(turn.library.fail(turn.bodies))
    await each_body(turn, method)


async def reopen(turn: Turn, method: Any) -> None:
    """Time opening, one call and closing."""
    await result_of(turn.library.close())
    with turn:
        for body in turn.bodies:
            await result_of(turn.library.open())
            await result_of(method(body))
            await result_of(turn.library.close())
    await result_of(turn.library.open())


async def drain(turn: Turn, method: Any) -> None:
    """Time a worker that has started, on jobs that are waiting."""
    await turn.fill(len(turn.bodies) + BATCH)
    handler = Handler(turn, skip=BATCH)
    async with running(turn, method, handler):
        await handler.wait()


async def start_and_stop(turn: Turn, method: Any) -> None:
    """Time starting a worker, its waiting jobs and stopping it."""
    await turn.fill()
    handler = Handler(turn)
    with turn:
        async with running(turn, method, handler):
            await handler.wait()


async def send_to_worker(turn: Turn, method: Any) -> None:
    """Time sending jobs one at a time, until a worker in the same process has run them."""
    handler = Handler(turn, skip=BATCH)
    async with running(turn, method, handler):
        for body in turn.bodies[:1] * BATCH + turn.bodies:
            await result_of(turn.library.send(body))
        await handler.wait()


async def request(turn: Turn, method: Any) -> None:
    async with running(turn, turn.library.replying_worker, len):
        await result_of(method(turn.bodies[0]))
        await each_body(turn, method)


async def two_hops(turn: Turn, method: Any) -> None:
    """Time the least that a request and its reply need: two publishes and gets, in one thread."""
    with turn:
        for body in turn.bodies:
            for message in (body, {"words": 1}):
                await result_of(turn.library.publish(message))
                await result_of(method())


@dataclass(frozen=True, slots=True)
class Call:
    """A row of the table."""

    name: str
    method: str
    """The method of a `Library` that the scenario receives."""
    scenario: Callable[[Turn, Any], Coroutine[Any, Any, None]]
    units: int
    """Calls per turn."""
    variants: str = "small large deep"
    nearest: tuple[str, ...] = ()
    """The calls that a peer without the method runs instead, in order of preference."""


_CALLS = [
    Call("publish", "publish", each_body, 50),
    Call("publish_unconfirmed", "publish_unconfirmed", all_bodies, 200),
    Call("get", "get", take_each, 50, nearest=("worker",)),
    Call("consume", "consume", take_all, 100, nearest=("get", "worker")),
    Call("iterate", "iterate", take_all, 50, nearest=("get", "worker")),
    Call("open_publish_close", "publish", reopen, 3, "small deep"),
    Call("send", "send", each_body, 50, nearest=("publish",)),
    Call("send_many", "send_many", all_bodies, 200, nearest=("send", "publish")),
    Call("send_delayed", "send_delayed", each_body, 50, nearest=("publish",)),
    Call("send_unique", "send_unique", each_body, 50, "small deep", ("send",)),
    Call("open_send_close", "send", reopen, 3, "small deep", ("open_publish_close",)),
    Call("call", "call", request, 20, "small large", ("two_hops",)),
    Call("two_hops", "get", two_hops, 20, ""),
    Call("worker", "worker", drain, 100, nearest=("get",)),
    Call("worker_and_send", "worker", send_to_worker, 100, "small"),
    Call("worker_keep", "kept_worker", drain, 100),
    Call("worker_progress", "progress_worker", drain, 100, "small"),
    Call("worker_batch", "batch_worker", drain, 100, "small large", ("worker", "consume")),
    Call("worker_start_stop", "worker", start_and_stop, 1, "small deep", ("open_publish_close",)),
    Call("worker_schedule", "scheduled_worker", start_and_stop, 1, "small", ("worker_start_stop",)),
    Call("queues", "queues", inspect, 10, "small deep"),
    Call("job_counts", "job_counts", inspect, 20, "small deep"),
    Call("jobs", "jobs", inspect, 5),
    Call("job", "job", each_job, 20),
    Call("cancel", "cancel", each_job, 20, "small deep"),
    Call("retry", "retry", each_failed_job, 20, "small"),
]
CALLS = {call.name: call for call in _CALLS}
