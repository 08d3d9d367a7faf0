"""A producer or consumer that runs until it is killed, and reports each completed call.

Usage: load.py URL REPORT_FILE ROLE NAME. Each event is one line in the report file.
"""

import asyncio
import os
import sys
from contextlib import suppress
from itertools import count

from minibroker_client import Connection, aio
from minibroker_client.exceptions import LeaseLost

URL, REPORT, ROLE, NAME = sys.argv[1:]
OPTIONS = {"connect_timeout": 60}
descriptor = os.open(REPORT, os.O_WRONLY | os.O_CREAT | os.O_APPEND)


def report(event, name):
    os.write(descriptor, f"{event} {name}\n".encode())


def producer(confirm=False):
    connection = Connection(URL, transport_options={"confirm_publish": confirm}, **OPTIONS)
    queue = connection.SimpleQueue("jobs")
    for number in count():
        queue.put(f"{NAME}-{number}")
        report("put", f"{NAME}-{number}")


def confirming_producer():
    producer(confirm=True)


def process(message):
    report("got", message.payload)
    message.ack()
    report("acked", message.payload)


def getter():
    queue = Connection(URL, **OPTIONS).SimpleQueue("jobs")
    while True:
        with suppress(LeaseLost):
            process(queue.get())


def consumer():
    connection = Connection(URL, **OPTIONS)
    queue = connection.SimpleQueue("jobs").queue
    with connection.Consumer(queue, on_message=process, prefetch_count=10):
        while True:
            connection.drain_events()


async def async_consumer():
    async with aio.connect(URL, **OPTIONS) as connection:
        channel = await connection.channel()
        await channel.qos(10)
        async for message in await channel.declare_queue("jobs", durable=True):
            report("got", message.payload)
            with suppress(LeaseLost):
                await message.ack()
                report("acked", message.payload)


if ROLE == "async_consumer":
    asyncio.run(async_consumer())
else:
    globals()[ROLE]()
