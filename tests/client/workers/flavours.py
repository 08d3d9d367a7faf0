"""The blocking and the asyncio classes behind one blocking interface."""

import inspect
import threading
from contextlib import ExitStack, closing

import minibroker_client
from minibroker.common.loop_thread import LoopThread
from minibroker_client import Connection, aio

from ...support.waiting import TIMEOUT, wait_until


class InLoop:
    """A proxy that runs an object's coroutine methods in a background event loop."""

    def __init__(self, target, loop):
        self.target, self._loop = target, loop

    def __getattr__(self, name):
        member = getattr(self.target, name)
        if not inspect.iscoroutinefunction(member):
            return member
        return lambda *args, **options: self._loop.call(member(*args, **options))


class Flavour(ExitStack):
    """Creates workers and job clients, and stops them on exit."""

    def __init__(self, name):
        super().__init__()
        self.is_async = name == "asyncio"
        self._loop = self.enter_context(closing(LoopThread("test-loop")))

    def _create(self, name, url, options):
        if self.is_async:
            return InLoop(getattr(aio, name)(url, **options), self._loop)
        return getattr(minibroker_client, name)(url, **options)

    def worker(self, url, **options):
        worker = self._create("Worker", url, options)
        self.callback(worker.stop, 0)
        return worker

    def rpc(self, url, **options):
        return self.enter_context(closing(self._create("JobClient", url, options)))


class Gate:
    """A handler that records its argument, and returns it once the gate is open."""

    def __init__(self):
        self.received = []
        self._opened = threading.Event()
        self.open = self._opened.set

    def __call__(self, body):
        self.received.append(body)
        assert self._opened.wait(TIMEOUT)
        return body

    def wait_for(self, count):
        wait_until(lambda: len(self.received) >= count)


def publish(url, *bodies, routing_key="jobs", **options):
    with Connection(url, transport_options={"confirm_publish": True}) as connection:
        for body in bodies:
            connection.Producer().publish(body, routing_key=routing_key, **options)


def redeliver(broker, channel, *bodies, arguments=None):
    channel.declare_queue("jobs", durable=True, arguments=arguments)
    publish(broker, *bodies)
    for message in [channel.get("jobs") for _ in bodies]:
        message.requeue()


def take_all(url, queue):
    with Connection(url) as connection:
        return list(iter(lambda: connection.default_channel.get(queue, no_ack=True), None))


def fail(body):
    raise ValueError(f"cannot process {body}")


def state_of(client, queue, message_id):
    job = client.job(queue, message_id)
    return job and job.state


def listed(broker, queue="jobs", state=None):
    """Return a queue's jobs, also in a test whose own client is for asyncio."""
    with minibroker_client.JobClient(broker) as client:
        return list(client.jobs(queue, state))
