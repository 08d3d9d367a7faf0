"""Each way to use the client, as a program that runs until it is stopped.

A program calls `run.begin_outage()` just before the part that it represents has to connect.
"""

import asyncio
import pickle
import select
from contextlib import suppress
from functools import partial

from minibroker_client import Connection, Queue, aio
from minibroker_client.bridge import Bridge, BridgeLink
from minibroker_client.mixins import ConsumerMixin

from ...support.waiting import async_wait_until, wait_until

POLL = 0.002
JOBS = Queue("jobs")


def blocking(program, copy=lambda connection: connection):
    def entry_point(run):
        with copy(Connection(run.url, transport_options=run.options)) as run.connection:
            program(run, run.connection)
            run.started.set()
            while not run.stopping.is_set():
                with suppress(TimeoutError):
                    run.connection.drain_events(timeout=POLL)

    return entry_point


def first_use(run, connection):
    run.begin_outage()
    assert connection.default_channel


def ensure_connection(run, connection):
    run.begin_outage()
    connection.ensure_connection()


def poll(run, connection):
    connection.connect()
    run.begin_outage()


def drain(run, connection):
    poll(run, connection)
    run.started.set()
    while not run.stopping.is_set():
        connection.drain_events()


def watch(run, connection):
    with connection.connect().watch() as watcher:
        run.begin_outage()
        run.started.set()
        while not run.stopping.is_set():
            if select.select([watcher], [], [], POLL)[0]:
                watcher.dispatch()


def producer_in_outage(run, connection):
    channel = connection.channel()
    channel.confirm_select()  # an unconfirmed publish may not notice the loss
    run.begin_outage()
    return connection.Producer(channel, "amq.direct")


def publish(run, connection):
    producer_in_outage(run, connection).publish("", retry=True)


def ensure(run, connection):
    producer = producer_in_outage(run, connection)
    connection.ensure(producer, producer.publish)("")


def mixin(run):
    class Consuming(ConsumerMixin):
        connection = Connection(run.url, transport_options=run.options)
        should_stop = property(lambda _: run.stopping.is_set())

        def get_consumers(self, consumer, _):
            return [consumer(JOBS, callbacks=[print])]

        def on_consume_ready(self, connection, *_):
            run.connection = connection
            run.started.set()

    consuming = Consuming()
    run.begin_outage()
    consuming.run(0, safety_interval=POLL)


def in_loop(program):
    async def main(run):
        task = asyncio.create_task(program(run))
        await async_wait_until(lambda: task.done() or run.stopping.is_set())
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task

    return lambda run: asyncio.run(main(run))


async def connect(run):
    async with aio.connect(run.url, transport_options=run.options) as connection:
        run.producer, run.loop = await connection.producer(), connection._loop
        run.begin_outage()
        run.started.set()
        await connection.wait_closed()
        await connection.channel()  # raises the reason


async def work(run):
    worker = aio.Worker(run.url, transport_options=run.options)
    worker.handler("jobs")(print)
    run.begin_outage()
    run.started.set()
    await worker.run()


async def call(run):
    async with aio.JobClient(run.url, transport_options=run.options) as rpc:
        run.begin_outage()
        run.started.set()
        await rpc.call("missing", "", timeout=None)


def bridge(side, run):
    settings = {"source": "memory://other", "target": "memory://other", **run.link_settings}
    settings |= {side: run.url, f"{side}_options": run.options}
    link = BridgeLink(queue="jobs", exchange="", declare=["from"], **settings)
    run.begin_outage()
    with Bridge(link) as running:
        run.started.set()
        wait_until(lambda: run.stopping.is_set() or running.join(0))


def unpickled(connection):
    # The tests' callbacks are local functions, which cannot be pickled.
    options = connection.transport_options
    functions = {name: options.pop(name) for name in list(options) if callable(options[name])}
    copy = pickle.loads(pickle.dumps(connection))
    copy.transport_options.update(functions)
    return copy


ENTRY_POINTS = {
    "first use": blocking(first_use),
    "clone": blocking(first_use, Connection.clone),
    "pool": blocking(first_use, lambda connection: connection.Pool(1).acquire()),
    "pickle": blocking(first_use, unpickled),
    "ensure_connection": blocking(ensure_connection),
    "drain_events": blocking(drain),
    "polling": blocking(poll),
    "watcher": blocking(watch),
    "publish": blocking(publish),
    "ensure": blocking(ensure),
    "mixin": mixin,
    "asyncio": in_loop(connect),
    "worker": in_loop(work),
    "rpc": in_loop(call),
    "bridge source": partial(bridge, "source"),
    "bridge target": partial(bridge, "target"),
}
BRIDGES = {"bridge source", "bridge target"}
ALWAYS_RELIABLE = {"worker", "rpc", *BRIDGES}
REQUIRE_RECOVER = {"drain_events", "polling", "watcher", "asyncio"}
UNLIMITED = {"ensure_connection", "ensure", "mixin", *BRIDGES}
"""The entry points that the limits in the options do not end."""
