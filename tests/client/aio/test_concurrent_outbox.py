"""Many tasks publish through one buffer, over TCP, while something fails."""

from __future__ import annotations

import asyncio
import os
import threading
from contextlib import ExitStack, closing
from tempfile import TemporaryDirectory

import pytest

from minibroker import Broker
from minibroker.model.flow_control import MEMORY
from minibroker_client import Connection, aio
from minibroker_client.exceptions import (
    BufferFull,
    ConnectionLost,
    MessageNacked,
    MessageReturned,
    NotFound,
    PublisherBlocked,
)
from minibroker_client.local.model_channel import PersistentChannel
from minibroker_client.outbox.spool import Spool
from minibroker_client.outbox.store import MessageStore

from ...support.proxy import Proxy

TASKS, MESSAGES, TIMEOUT = 10, 60, 20
BEGIN, END = 15, 45
"""The numbers of the messages before which a failure begins and ends."""
BAD = {BEGIN, BEGIN + 1, 33}
"""The messages that cannot be delivered, in the failures that affect single messages."""


class Run:
    """A program whose tasks publish numbered messages. A subclass adds a failure."""

    errors = frozenset()
    may_repeat = False
    limits, options, timeout, mode = {}, {}, None, None

    def __init__(self, stack, directory, monkeypatch):
        self.stack = stack
        self.broker = stack.enter_context(self.new_broker())
        self.proxy = stack.enter_context(Proxy(stack.enter_context(self.broker.listen()).port))
        self.observer = stack.enter_context(Connection(self.broker)).default_channel
        self.observer.declare_queue("q", durable=True)
        self.directory, self.monkeypatch = directory, monkeypatch
        self.raised = {}

    def new_broker(self):
        return Broker()

    async def connect(self, fsync="never"):
        buffer = {"directory": self.directory, "fsync": fsync, **self.limits}
        options = {"buffer": buffer, "interval_max": 0.001, **self.options}
        self.connection = await aio.connect(self.proxy.url(), transport_options=options)
        self.channel = await self.connection.channel()

    async def run(self):
        await self.connect()
        async with asyncio.timeout(TIMEOUT), self.connection:
            numbers = iter(range(MESSAGES))
            self.tasks = [asyncio.create_task(self.publish_all(numbers)) for _ in range(TASKS)]
            self.tasks.append(asyncio.current_task())
            await asyncio.gather(*self.tasks[:-1])
            await self.finish()

    async def publish_all(self, numbers):
        for number in numbers:
            {BEGIN: self.begin, END: self.end}.get(number, lambda: None)()
            try:
                await self.publish(number)
            except tuple(self.errors) as error:
                self.raised[number] = type(error)

    async def publish(self, number, exchange="", key="q"):
        properties = self.mode and {"delivery_mode": self.mode}
        await self.channel.publish(exchange, key, b"%d" % number, properties, True, self.timeout)

    def begin(self):
        pass

    def end(self):
        pass

    async def finish(self):
        await self.connection.wait_for_confirms()
        assert len(self.connection.buffer) == 0

    def arrivals(self):
        """Return each delivery's message ID and number."""
        messages = iter(lambda: self.observer.get("q", no_ack=True), None)
        return [(each.properties["message_id"], int(each.body)) for each in messages]


class Outage(Run):
    may_repeat = True

    def begin(self):
        self.proxy.refusing = True
        self.proxy.cut()

    def end(self):
        self.proxy.refusing = False


class LostConfirms(Run):
    may_repeat = True

    def begin(self):
        self.proxy.cut_after_broker_bytes = 1


class SilentBroker(Run):
    may_repeat, timeout = True, 0.02

    def begin(self):
        self.proxy.discarding = True

    def end(self):
        self.proxy.cut_and_resume()


class BlockingBroker(Run):
    timeout = 0.02

    def begin(self):
        with self.broker._lock:
            self.broker._model.flow_control.block(MEMORY, lambda: "for the test")

    def end(self):
        with self.broker._lock:
            self.broker._model.flow_control.unblock(MEMORY)


class SmallLimits(Run):
    limits, options = {"max_messages": 4}, {"confirm_window": 3}


class FullBuffer(Outage):
    errors, limits = frozenset({BufferFull}), {"max_messages": TASKS}


class MissingExchange(Run):
    errors, destination = frozenset({NotFound}), ("gone", "q")

    async def publish(self, number):
        await super().publish(number, *(self.destination if number in BAD else ()))

    async def finish(self):
        assert self.raised.keys() == BAD
        await super().finish()


class MissingExchangeBeforeConfirms(MissingExchange):
    """Earlier messages still wait for the broker's disk when the bad one is published."""

    mode = 2

    def new_broker(self):
        return Broker(data=self.stack.enter_context(TemporaryDirectory()), fsync="never")


class Returns(MissingExchange):
    errors, destination = frozenset({MessageReturned}), ("", "nowhere")


class Nacks(Returns):
    errors, destination = frozenset({MessageNacked}), ("", "full")

    def begin(self):
        arguments = {"x-max-length": 0, "x-overflow": "reject-publish"}
        self.observer.declare_queue("full", durable=True, arguments=arguments)


class FullDisk(Returns):
    """The disk has no room for some messages in the middle of a batch."""

    errors, destination = frozenset({BufferFull}), ()

    def begin(self):
        def publish(channel, exchange, queue, body, *rest):
            if int(body) in BAD:
                raise PublisherBlocked("low on disk")
            return original(channel, exchange, queue, body, *rest)

        original = PersistentChannel.publish
        self.monkeypatch.setattr(PersistentChannel, "publish", publish)


class Cancellation(Run):
    """The program cancels some publishes, and every task that it did not start."""

    async def publish(self, number):
        publishing = asyncio.create_task(super().publish(number))
        self.tasks.append(publishing)
        await asyncio.sleep(0)
        if number % 3 == 0:
            publishing.cancel()
            for each in asyncio.all_tasks().difference(self.tasks):
                each.cancel()
        await asyncio.wait([publishing])


class Closing(Run):
    errors = frozenset({ConnectionLost})

    def begin(self):
        self.closing = asyncio.create_task(self.connection.close())

    async def finish(self):
        await self.closing


FAILURES = [
    Outage, LostConfirms, SilentBroker, BlockingBroker, SmallLimits, FullBuffer, MissingExchange,
    MissingExchangeBeforeConfirms, Returns, Nacks, Cancellation, Closing,
]  # fmt: skip


@pytest.mark.integration
@pytest.mark.parametrize(
    ("failure", "store"),
    [*((each, store) for each in FAILURES for store in ("memory", "disk")), (FullDisk, "disk")],
)
def test_a_message_arrives_in_order_unless_its_publish_raises(
    failure, store, tmp_path, monkeypatch
):
    with ExitStack() as stack:
        run = failure(stack, tmp_path if store == "disk" else None, monkeypatch)
        asyncio.run(run.run())
        arrivals = run.arrivals()
    by_id = dict(arrivals)
    assert list(by_id.values()) == [each for each in range(MESSAGES) if each not in run.raised]
    assert run.may_repeat or len(arrivals) == len(by_id)
    assert set(run.raised.values()) == run.errors
    with closing(MessageStore(run.directory, "never")) as left:
        assert len(left) == 0


@pytest.fixture
def run(tmp_path, monkeypatch):
    with ExitStack() as stack:
        yield Run(stack, tmp_path, monkeypatch)


@pytest.mark.integration
def test_concurrent_publishes_share_a_sync_that_precedes_their_return(run, monkeypatch):
    async def publish(number):
        await run.publish(number)
        return len(syncs)

    async def main():
        await run.connect(fsync="always")
        async with run.connection:
            await run.publish(0)
            monkeypatch.setattr(os, name, lambda descriptor: syncs.append(sync(descriptor)))
            return await asyncio.gather(*map(publish, range(50)))

    name = "fdatasync" if hasattr(os, "fdatasync") else "fsync"
    syncs, sync = [], getattr(os, name)
    counts = asyncio.run(main())
    assert 1 <= min(counts) <= max(counts) <= 10


@pytest.mark.integration
def test_cancelled_publishes_are_stored_if_the_loop_ends_during_a_write(run, monkeypatch):
    async def main():
        await run.connect()
        for number in range(3):
            run.tasks.append(asyncio.create_task(run.publish(number)))
            for _ in range(2):  # the publish, and the start of the first write
                await asyncio.sleep(0)

    run.tasks, run.proxy.refusing = [], True
    resumed, add, before = threading.Event(), Spool.add, set(threading.enumerate())
    monkeypatch.setattr(Spool, "add", lambda *each: resumed.wait(TIMEOUT) and add(*each))
    monkeypatch.setattr("minibroker_client.aio.buffering.writer.LOOP_CHECK_INTERVAL", 0.001)
    asyncio.run(main())
    [thread] = (each for each in set(threading.enumerate()) - before if "outbox" in each.name)
    resumed.set()
    thread.join(TIMEOUT)
    with closing(MessageStore(run.directory, "never")) as left:
        assert [each.body for _, each in left.pending()] == [b"0", b"1", b"2"]


@pytest.mark.integration
def test_a_publish_returns_after_its_confirmed_message_is_deleted(run, monkeypatch):
    def delete(spool, keys):
        original(spool, keys)
        deleted.extend(keys)

    async def main():
        await run.connect()
        async with run.connection:
            await run.publish(0)
            assert len(deleted) == 1

    deleted, original = [], Spool.delete
    monkeypatch.setattr(Spool, "delete", delete)
    asyncio.run(main())
