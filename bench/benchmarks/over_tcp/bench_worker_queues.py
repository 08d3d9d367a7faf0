"""Compares a worker that has three backlogged and 20 empty queues with one that has a single queue.

Both have a concurrency of 8, and jobs that take 100 ms. A proxy adds 20 ms to each round trip. The
time runs from the publishing of the backlog to the end of its last job.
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
from minibroker_client import Connection, Worker
from minibroker_client.support.loop_thread import LoopThread

from ...harness.messages import as_dicts
from ...harness.race import Contender, Race

if TYPE_CHECKING:
    from ...conftest import RunRace, Sized

JOBS, JOB_SECONDS, LATENCY = 120, 0.1, 0.02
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


def bench_several_queues(run_race: RunRace, sized: Sized) -> None:
    number = sized(JOBS)
    with ExitStack() as stack:
        broker = stack.enter_context(Broker())
        port = stack.enter_context(broker.listen(port=0)).port
        loop = stack.enter_context(closing(LoopThread("proxy")))
        proxy = loop.call(asyncio.start_server(partial(relay, port), "127.0.0.1"))
        stack.callback(lambda: loop.call(shut_down(proxy)))
        producer = stack.enter_context(Connection(broker)).Producer()

        def contender(name: str, busy: int, empty: int) -> Contender:
            queues = [f"{name} {index}" for index in range(busy + empty)]
            worker = Worker(f"amqp://127.0.0.1:{proxy.sockets[0].getsockname()[1]}", concurrency=8)
            finished = threading.Semaphore(0)

            def handle(_body: object) -> None:
                time.sleep(JOB_SECONDS)
                finished.release()

            def drain() -> None:
                for queue, (body, properties) in zip(
                    cycle(queues[:busy]), islice(as_dicts(), number)
                ):
                    producer.publish(body, routing_key=queue, **properties)
                for _ in range(number):
                    finished.acquire()

            for queue in queues:
                worker.handler(queue)(handle)
            stack.enter_context(worker)
            return Contender(name, drain, number)

        empty = 20 if number == JOBS else 1
        ours, peer = contender("23 queues", 3, empty), contender("one queue", 1, 0)
        run_race(Race("worker with 3 backlogged and 20 empty queues", ours, peer), ROUNDS)
