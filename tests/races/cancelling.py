"""A consumer is cancelled while messages arrive; its unacked messages reach the next consumer."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from minibroker_client import Queue, aio

from ..support.waiting import wait_until
from .targets import TIMEOUT, open_target

QUEUES = [Queue("a"), Queue("b")]


def drain_a_little(connection, random):
    with suppress(TimeoutError):
        for _ in range(random.randrange(6)):
            connection.drain_events(timeout=random.choice([0, 0.002, 0.02]))


def cancels(connection, ack, random):
    with connection.Consumer(QUEUES, on_message=ack, prefetch_count=random.choice([0, 1, 5])):
        drain_a_little(connection, random)


def closes_its_channel(connection, ack, random):
    with connection.channel() as channel:
        channel.Consumer(QUEUES, on_message=lambda it: random.random() < 0.7 and ack(it)).consume()
        drain_a_little(connection, random)


def closes_its_connection(connection, ack, random):
    connection.Consumer(QUEUES, on_message=lambda it: random.random() < 0.7 and ack(it)).consume()
    drain_a_little(connection, random)
    connection.close()


def is_closed_by_another_thread(connection, ack, random):
    connection.Consumer(QUEUES, on_message=lambda _: None).consume()
    link = connection._engine.transport_connection
    closing = threading.Timer(random.random() * 0.02, connection.close)
    closing.start()
    with suppress(*connection.recoverable_connection_errors):
        while True:
            link.drain(TIMEOUT)
    closing.join()


def is_a_task_that_is_cancelled(target, _, ack, random):
    async def consume():
        async with aio.connect(
            target.url_or_broker, transport_options=target.options
        ) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("a", passive=True)
            with suppress(TimeoutError):
                async with asyncio.timeout(random.random() * 0.02):
                    async for message in queue:
                        ack(message)

    asyncio.run(consume())


def run(kind, random):
    sent, acked = [], []

    def ack(message):
        message.ack()
        acked.append(message.body)

    def publish(channel, gaps):
        for number, gap in enumerate(gaps):
            time.sleep(gap)
            channel.publish("", "ab"[number % 2], b"%d" % number)
            sent.append(b"%d" % number)

    def ack_remaining(channel):
        for queue in "ab":
            while (message := channel.get(queue)) is not None:
                ack(message)
        return len(acked) >= len(sent)

    with (
        open_target(kind, lease=10 * TIMEOUT) as target,
        target.connect() as leaving,
        target.connect(confirm_publish=True) as other,
    ):
        scenarios = [
            cancels,
            closes_its_channel,
            closes_its_connection,
            is_closed_by_another_thread,
        ]
        scenario = random.choice([*scenarios, partial(is_a_task_that_is_cancelled, target)])
        with ThreadPoolExecutor() as pool:
            gaps = [random.random() * 0.004 for _ in range(20)]
            publishing = pool.submit(publish, other.default_channel, gaps)
            scenario(leaving, ack, random)
            publishing.result()
        wait_until(
            partial(ack_remaining, other.default_channel),
            f"the messages left by {scenario}",
            timeout=TIMEOUT,
        )
        assert sorted(acked) == sorted(sent), scenario
