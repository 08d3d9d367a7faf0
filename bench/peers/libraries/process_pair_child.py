"""The publisher or consumer process of a client benchmark.

Arguments: LIBRARY ROLE URL QUEUE. It prints "connected". For each input line "N SIZE", it prepares
N messages and prints "ready". After another input line, it publishes them, or consumes and acks
them, and prints "done". A SIZE of 0 selects the messages of `harness/messages.py`.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from functools import partial
from importlib import import_module
from itertools import islice, repeat
from typing import Any

from ...harness.messages import Message, as_bytes

type Side = Callable[[Any], None]
"""A function that publishes a list of messages, or consumes a number of messages."""
PREFETCH = 1000
PIPELINE = 100


def ours(role: str, url: str, queue: str, *, in_batch: bool = False, **options: Any) -> Side:
    """Set up `minibroker_client` through its Kombu-compatible API, with transport options."""
    import minibroker_client  # noqa: PLC0415 -- each child imports one library

    connection = minibroker_client.Connection(url, transport_options=options)
    declared = _declare(minibroker_client, connection, queue)
    if role == "consume":
        return _consumer(connection, declared)
    producer = connection.Producer(declared.channel)

    def send(messages: list[Message]) -> None:
        with producer.batch() if in_batch else nullcontext():
            _publish(producer, queue, messages)
        if "confirm_window" in options:
            connection.wait_for_confirms()
        declared.queue_declare(passive=True)  # a round trip, so all publishes have arrived

    return send


def kombu(role: str, url: str, queue: str) -> Side:
    """Set up Kombu, which does not use confirms by default."""
    import kombu as library  # noqa: PLC0415 -- as above

    connection = library.Connection(url)
    declared = _declare(library, connection, queue)
    if role == "consume":
        return _consumer(connection, declared)
    producer = connection.Producer(declared.channel)

    def send(messages: list[Message]) -> None:
        _publish(producer, queue, messages)
        declared.queue_declare(passive=True)

    return send


def _declare(library: Any, connection: Any, queue: str) -> Any:
    declared = library.Queue(queue, durable=False)(connection.channel())
    declared.declare()
    return declared


def _publish(producer: Any, queue: str, messages: list[Message]) -> None:
    publish = producer.publish
    for body, properties in messages:
        publish(body, routing_key=queue, delivery_mode=1, **properties)


def _consumer(connection: Any, declared: Any) -> Side:
    got = 0

    def take(_: Any, message: Any) -> None:
        nonlocal got
        message.ack()
        got += 1

    consumer = connection.Consumer(declared, channel=declared.channel, callbacks=[take])
    consumer.qos(prefetch_count=PREFETCH)
    consumer.consume()
    drain = connection.drain_events

    def receive(number: int) -> None:
        nonlocal got
        got = 0
        while got < number:
            drain(timeout=60)
        declared.queue_declare(passive=True)  # a round trip, so all acks have arrived

    return receive


def pika(role: str, url: str, queue: str, *, confirm: bool = False) -> Side:
    """Set up pika's `BlockingConnection`. With `confirm`, each publish waits for its confirm."""
    library: Any = import_module("pika")  # has no type hints

    connection = library.BlockingConnection(library.URLParameters(url))
    channel = connection.channel()
    channel.queue_declare(queue)
    if role == "publish":
        if confirm:
            channel.confirm_delivery()

        def send(messages: list[Message]) -> None:
            for body, properties in messages:
                channel.basic_publish("", queue, body, library.BasicProperties(**properties))
            channel.queue_declare(queue, passive=True)

        return send
    channel.basic_qos(prefetch_count=PREFETCH)
    got = 0

    def take(_: Any, method: Any, __: Any, ___: Any) -> None:
        nonlocal got
        channel.basic_ack(method.delivery_tag)
        got += 1

    channel.basic_consume(queue, take)

    def receive(number: int) -> None:
        nonlocal got
        got = 0
        while got < number:
            connection.process_data_events(time_limit=60)
        channel.queue_declare(queue, passive=True)

    return receive


def redis(role: str, url: str, queue: str) -> Side:
    """Set up redis-py on a stream with a consumer group, in pipelines of 100."""
    library: Any = import_module("redis")  # not installed for type checking

    client: Any = library.Redis.from_url(url)
    if role == "publish":

        def send(messages: list[Message]) -> None:
            for batch in _batches(messages):
                pipe = client.pipeline(transaction=False)
                for body, fields in batch:
                    pipe.xadd(queue, {"body": body, **fields})
                pipe.execute()

        return send
    client.delete(queue)
    client.xgroup_create(queue, "g", mkstream=True)

    def receive(number: int) -> None:
        got = 0
        while got < number:
            found = client.xreadgroup("g", "c", {queue: ">"}, count=PIPELINE, block=60_000)
            ids = [entry[0] for _, entries in found for entry in entries]
            pipe = client.pipeline(transaction=False)
            pipe.xack(queue, "g", *ids)
            pipe.xdel(queue, *ids)
            pipe.execute()
            got += len(ids)

    return receive


def nats(role: str, url: str, queue: str) -> Side:
    """Set up nats-py on JetStream, publishing and pulling in batches of 100."""
    library: Any = import_module("nats")  # not installed for type checking

    loop = asyncio.new_event_loop()

    async def start() -> Any:
        client = await library.connect(url)
        stream = client.jetstream()
        await stream.add_stream(name=queue, subjects=[queue], storage="memory")
        if role == "publish":
            return stream
        return await stream.pull_subscribe(queue, durable="d")

    side: Any = loop.run_until_complete(start())

    async def send(messages: list[Message]) -> None:
        for batch in _batches(messages):
            await asyncio.gather(
                *(side.publish(queue, body, headers=fields) for body, fields in batch)
            )

    async def receive(number: int) -> None:
        got = 0
        while got < number:
            messages = await side.fetch(min(PIPELINE, number - got), timeout=60)
            for message in messages:
                await message.ack()
            got += len(messages)

    if role == "publish":
        return lambda messages: loop.run_until_complete(send(messages))
    return lambda number: loop.run_until_complete(receive(number))


def aio(role: str, url: str, queue: str) -> Side:
    """Set up `minibroker_client.aio`."""
    from minibroker_client import aio as library  # noqa: PLC0415 -- as above

    loop = asyncio.new_event_loop()

    async def start() -> Any:
        connection = await library.connect(url)
        channel = await connection.channel()
        await channel.qos(PREFETCH)
        return channel, await channel.declare_queue(queue)

    channel, declared = loop.run_until_complete(start())

    async def send(messages: list[Message]) -> None:
        for batch in _batches(messages):
            await asyncio.gather(*(channel.publish("", queue, *message) for message in batch))

    if role == "publish":
        return lambda messages: loop.run_until_complete(send(messages))
    messages = declared.iterator()
    loop.run_until_complete(messages.__aenter__())

    async def receive(number: int) -> None:
        for _ in range(number):
            (await anext(messages)).ack()

    return lambda number: loop.run_until_complete(receive(number))


def aio_pika(role: str, url: str, queue: str) -> Side:
    """Set up aio-pika, which enables confirms by default."""
    import aio_pika as library  # noqa: PLC0415 -- as above

    loop = asyncio.new_event_loop()

    async def start() -> Any:
        connection = await library.connect(url)
        channel = await connection.channel()
        await channel.set_qos(PREFETCH)
        return channel, await channel.declare_queue(queue)

    channel, declared = loop.run_until_complete(start())
    publish = channel.default_exchange.publish

    async def send(messages: list[Message]) -> None:
        for batch in _batches(messages):
            await asyncio.gather(
                *(publish(library.Message(body, **properties), queue) for body, properties in batch)
            )

    if role == "publish":
        return lambda messages: loop.run_until_complete(send(messages))

    async def consume() -> Any:
        iterator = declared.iterator()
        await iterator.consume()
        return iterator

    messages = loop.run_until_complete(consume())

    async def receive(number: int) -> None:
        for _ in range(number):
            await (await anext(messages)).ack()

    return lambda number: loop.run_until_complete(receive(number))


def _batches(messages: list[Message]) -> Iterator[list[Message]]:
    return (messages[first : first + PIPELINE] for first in range(0, len(messages), PIPELINE))


def _with_flat_properties() -> Iterator[Message]:
    """Yield messages whose IDs and headers are one dict of strings, for Redis and NATS."""
    for body, properties in as_bytes():
        fields = properties.pop("headers") | properties
        yield body, {name: str(value) for name, value in fields.items()}


LIBRARIES = {
    "loop": ours,
    "batch": partial(ours, in_batch=True),
    "window": partial(ours, confirm_window=1000),
    "forget": partial(ours, confirm_publish=False),
    "aio": aio,
    "aio-pika": aio_pika,
    "kombu": kombu,
    "nats": nats,
    "pika": pika,
    "pika-confirms": partial(pika, confirm=True),
    "redis": redis,
}


def main() -> None:
    """Run the commands from standard input; see the module docstring."""
    library, role, url, queue = sys.argv[1:]
    side = LIBRARIES[library](role, url, queue)
    differing = _with_flat_properties() if library in {"redis", "nats"} else as_bytes()
    print("connected", flush=True)
    for line in sys.stdin:
        number, size = map(int, line.split())
        source: Iterator[Message] = repeat((b"x" * size, {})) if size else differing
        argument = list(islice(source, number)) if role == "publish" else number
        print("ready", flush=True)
        input()
        side(argument)
        print("done", flush=True)


if __name__ == "__main__":
    main()
