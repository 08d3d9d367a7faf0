"""Programs with default settings, which call `strike` as soon as their guarantee has begun.

To kill one there, run `python -m tests.guarantees.programs PROGRAM URL OTHER_URL [BROKER_PID]`.
"""

import asyncio
import os
import signal
import sys
import threading
from contextlib import contextmanager

from minibroker_client import Connection, JobClient, Queue, Worker, aio
from minibroker_client.bridge import Bridge, BridgeLink

from ..support.waiting import TIMEOUT, wait_until

KILL = getattr(signal, "SIGKILL", signal.SIGTERM)  # on Windows, any signal terminates at once
BODIES = frozenset({0, 1, 2})
HOLDS_ONE = Queue("small", max_length=1, queue_arguments={"x-overflow": "reject-publish"})


@contextmanager
def filled_queue(connection):
    with connection.SimpleQueue("q") as queue:
        for body in sorted(BODIES):
            queue.put(body)
        yield queue


def fill(url):
    with Connection(url) as connection, filled_queue(connection):
        connection.wait_for_confirms()


@contextmanager
def stalled_bridge(url, other):
    """Run a bridge until its target has accepted one message and has rejected another."""
    fill(url)
    with Connection(other) as connection:
        HOLDS_ONE(connection).declare()
    link = BridgeLink(source=url, queue="q", target=other, exchange="", routing_key="small")
    with Bridge(link) as bridge:
        wait_until(lambda: (health := bridge.health()[link.name]).forwarded and health.errors)
        yield


def publish(url, other, strike):
    with Connection(url) as connection, filled_queue(connection):
        strike()


def publish_and_wait(url, other, strike):
    with Connection(url) as connection, filled_queue(connection):
        connection.wait_for_confirms()
        strike()


def publish_with_asyncio(url, other, strike):
    async def main():
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q", durable=True)
            for body in sorted(BODIES):
                await channel.default_exchange.publish(body, "q")
            strike()

    asyncio.run(main())


def ack_the_first(url, other, strike):
    fill(url)
    with Connection(url) as connection, connection.SimpleQueue("q") as queue:
        messages = [queue.get(timeout=TIMEOUT) for _ in BODIES]
        min(messages, key=lambda message: message.payload).ack()
        strike()


def send_while_a_job_runs(url, other, strike):
    started, may_finish = threading.Event(), threading.Event()
    worker = Worker(url)

    @worker.handler("q")
    def run(body):
        started.set()
        may_finish.wait(TIMEOUT)

    with worker, JobClient(url) as client:
        client.send("q", 0)
        assert started.wait(TIMEOUT)
        client.send("q", 1)
        client.send("q", 2)
        strike()
        may_finish.set()


def bridge_from(url, other, strike):
    with stalled_bridge(url, other):
        strike()


def bridge_into(url, other, strike):
    fill(other)
    with Connection(url) as connection:
        connection.SimpleQueue("q")
        link = BridgeLink(source=other, queue="q", target=url, exchange="", routing_key="q")
        with Bridge(link) as bridge:
            wait_until(lambda: bridge.health()[link.name].forwarded == len(BODIES))
            strike()


def run_until_killed(program, url, other, *broker_pids):
    def kill():
        os.write(1, b"killed")
        for pid in (*broker_pids, os.getpid()):
            os.kill(int(pid), KILL)

    with Connection(url) as connection:
        if url.startswith("memory:"):
            connection.connect()  # or the broker would close whenever it is empty
        globals()[program](url, other, kill)


if __name__ == "__main__":
    run_until_killed(*sys.argv[1:])
