"""Measures the effect of several queues and of `prefetch` on a worker whose server is distant.

Each worker has a concurrency of 8. A proxy adds 20 ms to each round trip. The time runs from the
publishing of the backlog to the end of its last job.
"""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import cycle, islice
from typing import TYPE_CHECKING

from minibroker import Broker
from minibroker.common.loop_thread import LoopThread
from minibroker_client import Connection, Worker

from ...harness.messages import as_dicts
from ...harness.race import Contender, Race

if TYPE_CHECKING:
    from ...conftest import RunRace, Sized

JOBS, LATENCY = 120, 0.02
ROUNDS = 5


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        while data := await reader.read(1 << 16):
            loop.call_later(delay, writer.write, data)
    await asyncio.sleep(delay)
    writer.close()


async def relay(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer), closing(far_writer), suppress(asyncio.CancelledError):
        await asyncio.gather(forward(reader, far_writer, 0), forward(far_reader, writer, LATENCY))


async def shut_down(proxy: asyncio.Server) -> None:
    proxy.close()
    await asyncio.sleep(3 * LATENCY)  # until the relays have forwarded the disconnects


class DistantWorkers:
    """A broker behind a slow proxy, and workers whose jobs sleep."""

    def __init__(self, stack: ExitStack, scheme: str, jobs: int, job_seconds: float) -> None:
        broker = stack.enter_context(Broker())
        port = stack.enter_context(broker.listen(port=0)).port
        loop = stack.enter_context(closing(LoopThread("proxy")))
        proxy = loop.call(asyncio.start_server(partial(relay, port), "127.0.0.1"))
        stack.callback(lambda: loop.call(shut_down(proxy)))
        self._producer = stack.enter_context(Connection(broker)).Producer()
        self._url = f"{scheme}://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        self._stack, self._jobs, self._job_seconds = stack, jobs, job_seconds

    def contender(self, name: str, busy: int, empty: int = 0, prefetch: int = 0) -> Contender:
        queues = [f"{name} {index}" for index in range(busy + empty)]
        worker = Worker(self._url, concurrency=8, prefetch=prefetch)
        finished = threading.Semaphore(0)

        def handle(_body: object) -> None:
            time.sleep(self._job_seconds)
            finished.release()

        def drain() -> None:
            messages = islice(as_dicts(), self._jobs)
            for queue, (body, properties) in zip(cycle(queues[:busy]), messages):
                self._producer.publish(body, routing_key=queue, **properties)
            for _ in range(self._jobs):
                finished.acquire()

        for queue in queues:
            worker.handler(queue)(handle)
        self._stack.enter_context(worker)
        return Contender(name, drain, self._jobs)


def bench_several_queues(run_race: RunRace, sized: Sized) -> None:
    with ExitStack() as stack:
        workers = DistantWorkers(stack, "amqp", sized(JOBS), 0.1)
        empty = 20 if sized(JOBS) == JOBS else 1
        ours, peer = workers.contender("23 queues", 3, empty), workers.contender("one queue", 1)
        run_race(Race("worker with 3 backlogged and 20 empty queues", ours, peer), ROUNDS)


def bench_fetching_ahead(run_race: RunRace, sized: Sized) -> None:
    with ExitStack() as stack:
        workers = DistantWorkers(stack, "minibroker", sized(4 * JOBS), 0.01)
        ours, peer = workers.contender("prefetch", 3, prefetch=16), workers.contender("default", 3)
        run_race(Race("worker with 3 backlogged queues and prefetch=16", ours, peer), ROUNDS)
