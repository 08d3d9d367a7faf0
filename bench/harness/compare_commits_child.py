"""Runs workloads on one version of MiniBroker in a separate process; see `compare_commits`.

    python compare_commits_child.py

For each input line "CASE N", it runs that case with N messages and prints "done". PYTHONPATH
selects the version, so this script must use only APIs that every release has.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import tempfile
from contextlib import ExitStack, nullcontext
from functools import partial
from itertools import count, islice
from math import ceil
from typing import TYPE_CHECKING, Any

from minibroker_client import Connection, Queue, aio

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    type Work = Callable[[int], object]

BODY = b"x" * 100
TASK = {"id": 12345, "task": "orders.send", "args": [1, 2, 3], "to": "a" * 9}
REQUEST: dict[str, Any] = {
    "headers": {"id": "0b4c", "task": "orders.send", "retries": 0},
    "correlation_id": "0b4c",
    "reply_to": "answers",
}
PREFETCH = 1000
_numbers = count(1)


def new_queue(durable: bool = False) -> Queue:
    """Return a queue with a unique name."""
    return Queue(f"bench-{next(_numbers)}", durable=durable)


def one_by_one(connection: Any, body: Any, durable: bool = False, **publish_options: Any) -> Work:
    """Return a workload that publishes one message at a time and acks it in a callback."""
    queue = new_queue(durable)
    publish, drain = connection.Producer(routing_key=queue.name).publish, connection.drain_events
    consumer = connection.Consumer(queue, callbacks=[lambda _, message: message.ack()])
    consumer.consume()

    def work(number: int) -> None:
        for _ in range(number):
            publish(body, **publish_options)
            drain(timeout=10)

    return work


def getting(connection: Any) -> Work:
    """Return a workload that publishes a message, gets it from its queue and acks it."""
    queue = new_queue()(connection.channel())
    queue.declare()
    publish = connection.Producer(routing_key=queue.name).publish

    def work(number: int) -> None:
        for _ in range(number):
            publish(BODY)
            message = queue.get()
            assert message is not None
            message.ack()

    return work


def publishing(connection: Any, *, in_batch: bool = False) -> Work:
    """Return a workload that publishes messages and waits until the broker has them all."""
    queue = new_queue()(connection.channel())
    queue.declare()
    producer = connection.Producer(routing_key=queue.name)
    publish = producer.publish

    def work(number: int) -> None:
        with producer.batch() if in_batch else nullcontext():
            for _ in range(number):
                publish(BODY, delivery_mode=1)
        connection.wait_for_confirms()
        queue.queue_declare(passive=True)
        queue.purge()

    return work


def consuming(connection: Any, body: bytes = BODY) -> Work:
    """Return a workload that fills a queue with windowed confirms, then consumes and acks it."""
    queue = new_queue()(connection.channel())
    queue.declare()
    got = 0

    def take(_: Any, message: Any) -> None:
        nonlocal got
        message.ack()
        got += 1

    fill = connection.clone(transport_options={"confirm_publish": True, "confirm_window": 1000})
    publish = fill.Producer(routing_key=queue.name).publish
    consumer = connection.Consumer(queue, callbacks=[take])
    consumer.qos(prefetch_count=PREFETCH)
    consumer.consume()

    def work(number: int) -> None:
        nonlocal got
        got = 0
        for _ in range(number):
            publish(body, delivery_mode=1)
        fill.wait_for_confirms()
        while got < number:
            connection.drain_events(timeout=10)

    return work


def large_bodies(connection: Any) -> Work:
    """Return the `consuming` workload with 1 MiB bodies, each of which counts as 50 messages."""
    work = consuming(connection, bytes(range(256)) * 4096)
    return lambda number: work(ceil(number / 50))


def simple(connection: Any, durable: bool = False) -> Work:
    """Return a workload that calls `SimpleQueue.put`, `get` and `ack`."""
    queue = connection.SimpleQueue(new_queue(durable))

    def work(number: int) -> None:
        for _ in range(number):
            queue.put(TASK)
            queue.get(timeout=10).ack()

    return work


def outbox(stack: ExitStack, url: str, directory: str | None, tasks: int) -> Work:
    """Return a workload in which asyncio tasks publish persistent messages through a buffer."""
    runner, queue = stack.enter_context(asyncio.Runner()), new_queue().name
    options = {"buffer": {"directory": directory}}

    async def connect() -> tuple[Any, Any]:
        connection = await aio.connect(url, transport_options=options)
        channel = await connection.channel()
        await channel.declare_queue(queue)
        return connection, channel

    connection, channel = runner.run(connect())
    stack.callback(lambda: runner.run(connection.close()))

    async def publish(numbers: Iterator[int]) -> None:
        for number in numbers:
            body = b"order %d, " % number * (5 + number % 20)
            headers = {"order": number, "customer": f"c{number * 7919 % 10_007}"}
            await channel.publish("", queue, body, {"delivery_mode": 2, "headers": headers})

    async def work(number: int) -> None:
        numbers = islice(_numbers, number)
        await asyncio.gather(*(publish(numbers) for _ in range(tasks)))
        await connection.wait_for_confirms()
        assert await channel.purge_queue(queue) == number

    return lambda number: runner.run(work(number))


def backlog(stack: ExitStack, url: str, way: str, queue_type: str | None) -> Work:
    """Return a workload in which a new consumer without a prefetch limit acks a backlog."""
    arguments = {"x-queue-type": queue_type} if queue_type else {}
    queue = Queue(new_queue().name, queue_arguments=arguments)
    connection, runner = stack.enter_context(Connection(url)), stack.enter_context(asyncio.Runner())
    producer, got = connection.Producer(routing_key=queue.name), []

    def take(message: Any) -> None:
        got.append(message.ack())

    async def consume(number: int) -> None:
        done = asyncio.Event()

        async def process(message: Any) -> None:
            async with message.process():
                got.append(None)
            if len(got) == number:
                done.set()

        async with aio.connect(url) as other:
            channel = await other.channel()
            declared = await channel.declare_queue(queue.name, durable=True, arguments=arguments)
            await declared.consume(process)
            await done.wait()

    def work(number: int) -> None:
        got.clear()
        with producer.batch():
            for _ in range(number):
                producer.publish(BODY, declare=[queue])
        if way == "asyncio":
            runner.run(consume(number))
            return
        with connection.Consumer(queue, on_message=take):
            while len(got) < number:
                connection.drain_events(timeout=10)

    return work


batching = partial(publishing, in_batch=True)
SHARED = "file://?shared=true"
CONFIRMS = {"confirm_publish": True}
WINDOW = {**CONFIRMS, "confirm_window": 100}
CASES: dict[str, tuple[str, dict[str, Any], Callable[[Any], Work]]] = {
    "memory, bytes": ("memory://", {}, lambda c: one_by_one(c, BODY)),
    "memory, text": (
        "memory://",
        {},
        lambda c: one_by_one(c, BODY, content_type="text/plain", content_encoding="utf-8"),
    ),
    "memory, headers": ("memory://", {}, lambda c: one_by_one(c, BODY, **REQUEST)),
    "memory, get": ("memory://", {}, getting),
    "memory, json": ("memory://", {}, lambda c: one_by_one(c, TASK)),
    "memory, SimpleQueue": ("memory://", {}, simple),
    "memory, publish in a loop": ("memory://", {}, publishing),
    "memory, publish in a batch": ("memory://", {}, batching),
    "memory, publish with confirm_window": ("memory://", WINDOW, publishing),
    "file, durable, fsync off": (
        "file://",
        {"fsync": "never"},
        lambda c: one_by_one(c, BODY, True),
    ),
    "file, SimpleQueue": ("file://", {}, lambda c: simple(c, True)),
    "file, each confirmed": ("file://", CONFIRMS, lambda c: simple(c, True)),
    "shared, SimpleQueue": (SHARED, {}, lambda c: simple(c, True)),
    "shared, each confirmed": (SHARED, CONFIRMS, lambda c: simple(c, True)),
    "minibroker, publish in a loop": ("minibroker://", {}, publishing),
    "minibroker, publish in a batch": ("minibroker://", {}, batching),
    "minibroker, publish with confirm_window": ("minibroker://", WINDOW, publishing),
    "minibroker, publish, consume, ack": ("minibroker://", {}, consuming),
    "minibroker, 1 MiB bodies": ("minibroker://", {}, large_bodies),
    "minibroker, SimpleQueue": ("minibroker://", {}, simple),
    "amqp, publish in a loop": ("amqp://", {}, publishing),
    "amqp, publish in a batch": ("amqp://", {}, batching),
    "amqp, publish with confirm_window": ("amqp://", WINDOW, publishing),
    "amqp, each confirmed": ("amqp://", CONFIRMS, publishing),
    "amqp, publish, consume, ack": ("amqp://", {}, consuming),
    "amqp, 1 MiB bodies": ("amqp://", {}, large_bodies),
    "amqp, SimpleQueue": ("amqp://", {}, simple),
}
"""The cases by name: URL scheme, transport options and workload factory."""
OUTBOX_CASES = {
    f"asyncio outbox, {store}, {name}": (store == "directory", tasks)
    for store in ("in memory", "directory")
    for name, tasks in (("1 task", 1), ("50 tasks", 50))
}
"""The cases of the asyncio outbox by name: whether it has a directory, and the number of tasks."""
BACKLOG_CASES = {
    f"backlog, {scheme}, {way} callback, {kind or 'default'} queue": (scheme, way, kind)
    for scheme in ("memory", "amqp")
    for way in ("blocking", "asyncio")
    for kind in (None, "quorum")
}
"""The cases of `backlog` by name: the URL scheme, the client and the queue type."""


def main() -> None:
    """Run the commands from standard input; see the module docstring."""
    with ExitStack() as stack:
        served = subprocess.Popen(
            [sys.executable, "-m", "minibroker", "serve", "--port", "0"],
            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True,
        )  # fmt: skip
        stack.callback(served.wait)
        stack.callback(served.terminate)
        assert served.stdout is not None
        where = served.stdout.readline().split("://", 1)[1].split()[0]
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        ready: dict[str, Work] = {}
        for line in sys.stdin:
            name, number = line.rsplit(" ", 1)
            data = f"{directory}/{len(ready)}"
            if name in OUTBOX_CASES and name not in ready:
                is_durable, tasks = OUTBOX_CASES[name]
                ready[name] = outbox(stack, f"amqp://{where}", data if is_durable else None, tasks)
            elif name in BACKLOG_CASES and name not in ready:
                scheme, way, kind = BACKLOG_CASES[name]
                url = f"amqp://{where}" if scheme == "amqp" else "memory://backlog"
                ready[name] = backlog(stack, url, way, kind)
            elif name not in ready:
                url, options, make = CASES[name]
                place = {"file://": data, SHARED: data, "memory://": "bench"}.get(url, where)
                url = url.replace("://", f"://{place}")
                connection = stack.enter_context(Connection(url, transport_options=options))
                ready[name] = make(connection)
            ready[name](int(number))
            print("done", flush=True)


if __name__ == "__main__":
    main()
