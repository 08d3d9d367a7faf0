"""Publishers and consumers that record the IDs of their messages, each on its own thread."""

import asyncio
import threading
from collections import Counter
from concurrent.futures import Future
from contextlib import suppress
from itertools import count
from random import Random

from minibroker_client import Connection, Exchange, Queue, aio
from minibroker_client.exceptions import LeaseLost, MessageNacked, RecoverableConnectionError

from ...support.waiting import TIMEOUT, wait_until

EXCHANGE = Exchange("orders", "fanout")
RECOVERY = {"recover": True, "interval_start": 0.1, "interval_step": 0.1, "interval_max": 0.5}
MAX_PAUSE = 0.04
"""Seconds between two publishes. The pauses limit the test's processor time."""
FULL_RATE_MESSAGES = 60
POLL = 0.2
PREFETCH = 20


class Load:
    """Clients of a fanout exchange. Each consumer has a queue, and must receive every message.

    A publisher opens a new channel after a nack. If a channel's first publish to a quorum queue
    comes before a dead leader is replaced, RabbitMQ 3.10 nacks all its later publishes too.
    """

    def __init__(self, cluster, queues, seed):
        self.confirmed = {}
        """The confirmed IDs of each publisher."""
        self.received = {}
        """The number of deliveries of each ID, for each queue that has a consumer."""
        self._queues = {
            name: Queue(name, EXCHANGE, queue_arguments=dict(cluster.queue_arguments))
            for name in queues
        }
        self._options = {**RECOVERY, **cluster.options}
        self._url = cluster.url(cluster.nodes)
        self._seed = seed
        self._step_start = {}
        self._stop_publishing, self._stop_consuming = threading.Event(), threading.Event()
        self._publishers, self._consumers = [], []

    def __enter__(self):
        with self._connect(self._url) as connection:
            for queue in self._queues.values():
                bound = queue(connection.default_channel)
                connection.ensure(bound, bound.declare, max_retries=10)()
        return self

    def __exit__(self, *_):
        self._stop_publishing.set()
        self._stop_consuming.set()
        for client in self._publishers + self._consumers:
            client.result(TIMEOUT)

    def start_publisher(self, kind, url):
        self.confirmed[kind] = []
        publish = {"blocking": self._publish, "asyncio": self._publish_async}[kind]
        self._publishers.append(_run_in_thread(publish, url, kind))

    def start_consumer(self, kind, url, queue):
        self.received[queue] = Counter()
        consume = {"blocking": self._consume, "asyncio": self._consume_async}[kind]
        self._consumers.append(_run_in_thread(consume, url, queue))

    def advance(self, messages):
        """Wait until each publisher has this many new confirms, and for their delivery."""
        self._start_step()
        goals = [(ids, len(ids) + messages) for ids in self.confirmed.values()]
        self._wait(lambda: all(len(ids) >= goal for ids, goal in goals), "new confirms")
        self.wait_for_delivery({ids[-1] for ids, _ in goals})
        self._start_step()

    def stop_publishers(self):
        """Stop the publishers, and return all confirmed IDs."""
        self._stop_publishing.set()
        self._wait(lambda: all(each.done() for each in self._publishers), "the last confirms")
        return set().union(*self.confirmed.values())

    def wait_for_delivery(self, ids):
        """Wait until every consumer has received these IDs."""

        def missing():
            return {queue: sorted(ids.difference(seen)) for queue, seen in self.received.items()}

        self._wait(lambda: not any(missing().values()), lambda: f"the messages {missing()}")

    def _start_step(self):
        self._step_start = {name: len(ids) for name, ids in self.confirmed.items()}

    def _wait(self, condition, description):
        def check():
            for client in filter(Future.done, self._publishers + self._consumers):
                client.result()  # raises the client's error
            return condition()

        wait_until(check, description)

    def _connect(self, url):
        options = {**self._options, "confirm_publish": True}
        return Connection(url, transport_options=options).ensure_connection(timeout=TIMEOUT)

    async def _connect_async(self, url):
        options = {**self._options, "connect_retries_timeout": TIMEOUT}
        return await aio.connect(url, transport_options=options)

    def _schedule(self, publisher):
        """Yield the ID of each message to publish, and the pause that follows it."""
        random, numbers = Random(f"{self._seed} {publisher}"), count()
        while not self._stop_publishing.is_set():
            # A step that takes long on a busy machine must not build up a large backlog.
            in_step = len(self.confirmed[publisher]) - self._step_start.get(publisher, 0)
            slowdown = 10 if in_step > FULL_RATE_MESSAGES else 1
            yield f"{publisher}-{next(numbers)}", random.uniform(0, MAX_PAUSE) * slowdown

    def _publish(self, url, name):
        def raise_nack(error, _delay):  # a retry would use the same channel
            if isinstance(error, MessageNacked):
                raise error

        retry = {"retry": True, "retry_policy": {"errback": raise_nack}}
        with self._connect(url) as connection:
            producer = connection.Producer(exchange=EXCHANGE, auto_declare=False)
            for message_id, pause in self._schedule(name):
                try:
                    producer.publish("order", message_id=message_id, **retry)
                    self.confirmed[name].append(message_id)
                except MessageNacked:
                    with suppress(RecoverableConnectionError):
                        producer.revive(connection.channel())
                self._stop_publishing.wait(pause)

    async def _publish_async(self, url, name):
        async with await self._connect_async(url) as connection:
            producer = aio.Producer(await connection.channel(), EXCHANGE.name)
            for message_id, pause in self._schedule(name):
                with suppress(RecoverableConnectionError):
                    try:
                        await producer.publish("order", message_id=message_id)
                        self.confirmed[name].append(message_id)
                    except MessageNacked:
                        producer = aio.Producer(await connection.channel(), EXCHANGE.name)
                await asyncio.sleep(pause)

    def _consume(self, url, queue):
        def receive(message):
            self.received[queue][message.properties["message_id"]] += 1
            with suppress(LeaseLost):
                message.ack()

        with self._connect(url) as connection:
            queues = [self._queues[queue]]
            connection.Consumer(queues, on_message=receive, prefetch_count=PREFETCH).consume()
            while not self._stop_consuming.is_set():
                with suppress(TimeoutError):
                    connection.drain_events(timeout=POLL)

    async def _consume_async(self, url, queue):
        async def receive(message):
            self.received[queue][message.properties["message_id"]] += 1
            with suppress(LeaseLost):
                await message.ack()

        async with await self._connect_async(url) as connection:
            channel = await connection.channel()
            await channel.qos(prefetch_count=PREFETCH)
            await channel.consume(queue, receive)
            await asyncio.to_thread(self._stop_consuming.wait)


def _run_in_thread(function, *arguments):
    future = Future()

    def run():
        try:
            result = function(*arguments)
            future.set_result(asyncio.run(result) if asyncio.iscoroutine(result) else result)
        except BaseException as error:  # noqa: BLE001 -- raised by `result`
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()  # a stuck client must not block the exit
    return future
