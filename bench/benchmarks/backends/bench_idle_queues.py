"""Consumers of several queues, of which only one is busy.

Everything except the server runs in this process. Every message is acked individually.
"""

from __future__ import annotations

import asyncio
import secrets
import threading
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

import kombu
import pytest

import minibroker_client
from minibroker_client import Connection, Worker, aio

from ...harness.race import Contender, Race
from ...peers.libraries.backend_clients import PREFETCH, RECEIVE_TIMEOUT
from ...peers.servers.backends import Backend, start_server
from ...peers.servers.launchers import url_of

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from ...conftest import RunRace, Sized

REDIS = Backend("Redis", "redis", 500)
BACKENDS = [REDIS, Backend("NATS", "nats", 500), Backend("SQS by ministack", "ministack", 100)]
CONCURRENCY = 4
ROUNDS = 7
pytestmark = pytest.mark.filterwarnings("default")  # Kombu and the backend libraries emit warnings


class Workload:
    """New queues on a connection of our client or Kombu. Only the first queue gets messages."""

    def __init__(self, library: Any, connection: Any, queues: int, number: int) -> None:
        self.number = number
        self.names = [f"bench{secrets.token_hex(6)}" for _ in range(queues)]
        self._connection = connection
        exchange = library.Exchange(self.names[0], "direct")
        channel = connection.default_channel
        self._queues = [library.Queue(name, exchange, name)(channel) for name in self.names]
        for queue in self._queues:
            queue.declare()
        self._producer = library.Producer(channel, exchange, self.names[0])

    def publish(self) -> None:
        """Publish JSON messages that differ in their body, headers and correlation ID."""
        for each in range(self.number):
            body = {"order": each, "note": "x" * 75}
            self._producer.publish(body, headers={"order": each}, correlation_id=str(each))

    def purge(self) -> None:
        """Empty the busy queue."""
        self._queues[0].purge()

    def consume(self) -> None:
        """Consume from all queues with `drain_events` until every message has arrived."""
        missing = set(range(self.number))

        def handle(body: Any, message: Any) -> None:
            missing.remove(body["order"])
            message.ack()

        with self._connection.Consumer(
            self._queues, callbacks=[handle], prefetch_count=PREFETCH, auto_declare=False
        ):
            while missing:
                self._connection.drain_events(timeout=RECEIVE_TIMEOUT)


class Drain:
    """A Worker or asyncio consumer for one turn. It holds its first messages until `run`."""

    def __init__(self, kind: str, url: str, connection: Connection, queues: int, size: int) -> None:
        self._start = self._start_worker if kind == "Worker" else self._start_asyncio
        self._url = url
        self._new_workload = partial(Workload, minibroker_client, connection, queues, size)
        self._ready, self._go, self._done = threading.Event(), threading.Event(), threading.Event()
        self._missing: set[int] = set()
        self.running = ExitStack()

    def prepare(self) -> None:
        """Stop the previous consumer, fill a new queue, and start a consumer."""
        self.running.close()
        workload = self._new_workload()
        workload.publish()
        self._missing = set(range(workload.number))
        for event in (self._ready, self._go, self._done):
            event.clear()
        self._start(workload.names[::-1])
        assert self._ready.wait(RECEIVE_TIMEOUT)

    def run(self) -> None:
        """Release the consumer, and wait until it has handled all messages."""
        self._go.set()
        assert self._done.wait(RECEIVE_TIMEOUT)

    def _handle(self, body: Any) -> None:
        self._ready.set()
        self._go.wait(RECEIVE_TIMEOUT)
        self._missing.discard(body["order"])
        if not self._missing:
            self._done.set()

    def _start_worker(self, names: list[str]) -> None:
        worker = Worker(self._url, concurrency=CONCURRENCY)
        for name in names:
            worker.handler(name)(self._handle)
        self.running.enter_context(worker)

    def _start_asyncio(self, names: list[str]) -> None:
        stop = threading.Event()
        thread = threading.Thread(target=asyncio.run, args=[self._consume(names, stop)])
        thread.start()
        self.running.callback(thread.join)
        self.running.callback(stop.set)

    async def _consume(self, names: list[str], stop: threading.Event) -> None:
        async def handle(message: Any) -> None:
            self._handle(message.decode())
            message.ack()

        async with await aio.connect(self._url) as connection:
            channel = await connection.channel()
            await channel.qos(CONCURRENCY)
            for name in names:
                await (await channel.declare_queue(name, passive=True)).consume(handle)
            await asyncio.to_thread(stop.wait)


@pytest.fixture
def stack(directory: Path) -> Iterator[ExitStack]:  # noqa: ARG001 -- it must outlast the server
    with ExitStack() as stack:
        yield stack


@pytest.mark.parametrize("kind", ["Worker", "asyncio"])
@pytest.mark.parametrize("backend", BACKENDS, ids=lambda each: each.kind)
def bench_beside_an_idle_queue(
    backend: Backend, kind: str, directory: Path, stack: ExitStack, run_race: RunRace, sized: Sized
) -> None:
    url, number = url_of(start_server(backend, directory, stack)), sized(backend.number)
    connection = stack.enter_context(Connection(url))

    def contender(name: str, queues: int) -> Contender:
        drain = Drain(kind, url, connection, queues, number)
        stack.enter_context(drain.running)
        return Contender(name, drain.run, number, drain.prepare)

    alone = contender("the busy queue alone", 1)
    case = f"{backend.name}: {kind}, a busy and an idle queue"
    run_race(Race(case, contender(kind, 2), alone), ROUNDS)


@pytest.mark.parametrize("step", ["publish", "consume"])
def bench_one_of_three_queues(
    step: str, directory: Path, stack: ExitStack, run_race: RunRace, sized: Sized
) -> None:
    url, number = url_of(start_server(REDIS, directory, stack)), sized(REDIS.number)

    def contender(name: str, library: Any) -> Contender:
        workload = Workload(library, stack.enter_context(library.Connection(url)), 3, number)
        if step == "publish":
            return Contender(name, workload.publish, number, workload.purge)
        return Contender(name, workload.consume, number, workload.publish)

    peer = contender("Kombu", kombu)
    run_race(Race(f"Redis, three queues: {step}", contender("ours", minibroker_client), peer))
