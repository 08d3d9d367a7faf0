"""The clock waits for consumers that are working, and for nothing else."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from queue import SimpleQueue
from typing import Any

import aio_pika
import pika
import pytest

from minibroker import ManualClock
from minibroker.testing import TestBroker
from minibroker.testing.settling import clock_waits
from minibroker.testing.settling.settler import NotSettled
from minibroker.testing.waiting import deadline
from minibroker.testing.waiting.threads import wait_until_idle
from minibroker_client import Connection, JobClient, Queue, Worker
from minibroker_client.workers.worker.runner import JobRunner

from ...support.counting import calls
from ...support.platforms import requires
from ...support.waiting import TIMEOUT, async_wait_until, wait_until


def dead_letters_to(queue: str) -> dict[str, str]:
    """Return the queue arguments that dead-letter messages to `queue`."""
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def declare_retries(broker: TestBroker) -> None:
    """Declare queues that redeliver a message one minute after it is rejected from `jobs`."""
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("jobs", arguments=dead_letters_to("wait"))
        channel.declare_queue(
            "wait", arguments={"x-message-ttl": 60_000, **dead_letters_to("jobs")}
        )


def publish(broker: TestBroker, queue: str, body: bytes = b"7") -> None:
    """Publish on a temporary in-process connection."""
    with broker.connect() as connection:
        connection.channel().publish("", queue, body)


@contextmanager
def blocking_worker(
    url: str, queue: str, handle: Callable[[Any, Any, bytes], object], **consume: bool
) -> Iterator[None]:
    """Run a `BlockingConnection` consumer in a thread."""
    connection = pika.BlockingConnection(pika.URLParameters(url))
    channel = connection.channel()
    channel.basic_consume(
        queue, lambda channel, method, _, body: handle(channel, method, body), **consume
    )
    thread = threading.Thread(target=channel.start_consuming)
    thread.start()
    try:
        yield
    finally:
        connection.add_callback_threadsafe(channel.stop_consuming)
        thread.join(30)
        connection.close()


@pytest.fixture
def broker() -> Iterator[TestBroker]:
    """Yield a broker with retry queues."""
    with TestBroker() as broker:
        declare_retries(broker)
        yield broker


def test_each_retry_happens_on_time(broker: TestBroker) -> None:
    start, tries = broker.clock.now(), []

    def fail(channel: Any, method: Any, _: bytes) -> None:
        tries.append((broker.clock.now() - start) // 60_000)
        channel.basic_reject(method.delivery_tag, False)

    with blocking_worker(broker.url, "jobs", fail):
        publish(broker, "jobs")
        broker.clock.advance("10m")
    assert tries == list(range(11))


def test_consumer_that_finishes_between_two_checks_is_waited_for(broker, monkeypatch):
    tries, may_finish = [], threading.Semaphore(0)

    def fail(channel, method, body):
        may_finish.acquire(timeout=100)
        tries.append(body)
        channel.basic_reject(method.delivery_tag, False)

    def busy_positions():
        """Let the consumer finish after it was found asleep, before its stack is inspected."""
        may_finish.release()
        return set()

    monkeypatch.setattr("minibroker.testing.waiting.activity.busy_positions", busy_positions)
    with blocking_worker(broker.url, "jobs", fail):
        publish(broker, "jobs")
        broker.clock.advance("5m")
        attempts = len(tries)
        may_finish.release(10)
    assert attempts == 6


@pytest.mark.parametrize("first_queue", ["jobs", "wait"])
def test_consumer_that_only_seems_idle_is_waited_for(broker, monkeypatch, first_queue):
    """Outside Linux, a thread that waits for a CPU cannot be told from one that is asleep."""
    tries, cpu = [], threading.Event()
    start = broker.clock.now()

    def fail(channel, method, body):
        cpu.wait(100)
        tries.append((broker.clock.now() - start) // 60_000)
        channel.basic_reject(method.delivery_tag, False)

    monkeypatch.setattr(clock_waits, "IDLE_IS_EXACT", False)
    monkeypatch.setattr(clock_waits, "SCHEDULING_TIMEOUT", 100)
    monkeypatch.setattr(broker.settler, "wait_for_change", cpu.set)
    with blocking_worker(broker.url, "jobs", fail):
        publish(broker, first_queue)
        broker.clock.advance("3m")
        cpu.set()
    assert tries == ([0, 1, 2, 3] if first_queue == "jobs" else [1, 2, 3])


def test_consumer_that_holds_its_deliveries_delays_the_clock_only_once(broker, monkeypatch):
    monkeypatch.setattr(clock_waits, "IDLE_IS_EXACT", False)
    monkeypatch.setattr(clock_waits, "SCHEDULING_TIMEOUT", 0)
    with blocking_worker(broker.url, "jobs", lambda *_: None):
        publish(broker, "wait")
        broker.clock.advance("1m")
        monkeypatch.delattr(clock_waits, "SCHEDULING_TIMEOUT")  # a second wait would fail
        publish(broker, "wait")
        broker.clock.advance("1m")
        broker.assert_queue("jobs", unacked=2)


def test_consumer_is_waited_for_again_after_it_has_settled_a_held_delivery(broker, monkeypatch):
    tries, cpu = [], threading.Semaphore(0)

    def fail(channel, method, body):
        cpu.acquire(timeout=100)
        tries.append(body)
        channel.basic_reject(method.delivery_tag, False)

    monkeypatch.setattr(clock_waits, "IDLE_IS_EXACT", False)
    monkeypatch.setattr(clock_waits, "SCHEDULING_TIMEOUT", 0)
    with blocking_worker(broker.url, "jobs", fail):
        publish(broker, "jobs")
        broker.clock.advance("1s")
        cpu.release()
        broker.settle(60)
        monkeypatch.setattr(clock_waits, "SCHEDULING_TIMEOUT", 100)
        monkeypatch.setattr(broker.settler, "wait_for_change", cpu.release)
        broker.clock.advance("2m")
        attempts = len(tries)
        cpu.release(10)
    assert attempts == 3


def test_worker_that_only_seems_idle_is_waited_for_beyond_the_short_wait(broker, monkeypatch):
    worker, runs, cpu, admit = Worker(broker.url), [], threading.Semaphore(0), JobRunner.admit
    worker.handler("cleanup", schedule=300)(runs.append)

    def admit_late(runner, job):
        cpu.acquire(timeout=100)
        admit(runner, job)

    monkeypatch.setattr(JobRunner, "admit", admit_late)
    monkeypatch.setattr(clock_waits, "IDLE_IS_EXACT", False)
    monkeypatch.setattr(clock_waits, "SCHEDULING_TIMEOUT", 0)
    monkeypatch.setattr(deadline, "_default_timeout", [100])
    monkeypatch.setattr(broker.settler, "wait_for_change", cpu.release)
    with worker:
        broker.clock.advance("15m")
        count = len(runs)
        cpu.release(10)
    assert count == 3


@pytest.mark.parametrize("is_async", [False, True])
def test_worker_whose_handler_blocks_on_purpose_is_not_waited_for(broker, monkeypatch, is_async):
    worker, gate, releases, finished = Worker(broker.url), threading.Event(), SimpleQueue(), []

    def block(_):
        releases.put(gate.set)
        finished.append(gate.wait(100))

    async def block_async(_):
        loop, event = asyncio.get_running_loop(), asyncio.Event()
        releases.put(lambda: loop.call_soon_threadsafe(event.set))
        finished.append(await asyncio.wait_for(event.wait(), 100))

    worker.handler("mail")(block_async if is_async else block)
    monkeypatch.setattr(clock_waits, "IDLE_IS_EXACT", False)
    monkeypatch.setattr(clock_waits, "SCHEDULING_TIMEOUT", 0)
    monkeypatch.setattr(deadline, "_default_timeout", [200])
    with worker, JobClient(broker.url) as client:
        client.send("mail", 1)
        release = releases.get(timeout=TIMEOUT)
        broker.clock.advance("1m")
        release()
    assert finished == [True]


def auto_ack_with_pika(url, handle):
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.basic_consume("jobs", handle, auto_ack=True)
        channel.start_consuming()


def auto_ack_with_our_client(url, handle):
    with Connection(url) as connection:
        connection.Consumer(
            [Queue("jobs", no_declare=True)], callbacks=[handle], no_ack=True
        ).consume()
        while True:
            connection.drain_events()


async def auto_ack_with_aio_pika(url, handle):
    async def on_message(_):
        await asyncio.to_thread(handle)

    async with await aio_pika.connect(url) as connection:
        queue = await (await connection.channel()).get_queue("jobs")
        await queue.consume(on_message, no_ack=True)
        await asyncio.Future()


@pytest.mark.parametrize(
    "consume", [auto_ack_with_pika, auto_ack_with_our_client, auto_ack_with_aio_pika]
)
def test_blocked_auto_ack_callback_is_waited_for_or_named(broker, monkeypatch, consume):
    started, service, ends = threading.Semaphore(0), SimpleQueue(), []
    start = broker.clock.now()

    def handle(*_):
        started.release()
        service.get(timeout=100)  # blocks in this frame, like a call to an external service
        ends.append(broker.clock.now() - start)

    def respond():
        if not ends:
            service.put(None)
            wait_until(lambda: ends)

    with broker.consumers() as run:
        run(consume, broker.url, handle)
        with monkeypatch.context() as patch, ExitStack() as cleanup:
            cleanup.callback(service.put, None)
            patch.setattr(broker.settler, "wait_for_change", respond)
            publish(broker, "jobs")
            assert started.acquire(timeout=100)
            broker.clock.advance("1m")
            assert ends == [0]

            publish(broker, "jobs")
            assert started.acquire(timeout=100)
            assert wait_until_idle(100)
            patch.setattr(deadline, "_default_timeout", [0.05])
            with pytest.raises(NotSettled, match=r"callback .*(handle|on_message) is running"):
                broker.clock.advance("1m")
            patch.setattr(broker.settler, "wait_for_change", pytest.fail)
            broker.ignore_unacked("jobs")
            broker.clock.advance("1m")


@pytest.mark.parametrize(
    "consume", [auto_ack_with_pika, auto_ack_with_our_client, auto_ack_with_aio_pika]
)
def test_settle_waits_for_an_auto_ack_callback_or_names_it(broker, monkeypatch, consume):
    started, service, ends = threading.Semaphore(0), SimpleQueue(), []

    def handle(*_):
        started.release()
        ends.append(service.get(timeout=100))

    with broker.consumers() as run, ExitStack() as cleanup:
        run(consume, broker.url, handle)
        publish(broker, "jobs")
        broker.settle(60, drive=lambda: started.acquire(blocking=False) and service.put("done"))
        assert ends == ["done"]

        cleanup.callback(service.put, None)
        publish(broker, "jobs")
        assert started.acquire(timeout=100)
        assert wait_until_idle(100)  # the server may not have returned from its write yet
        with pytest.raises(NotSettled, match=r"(?s)(handle|on_message) is run.*ignore_unacked"):
            broker.settle(0.01)
        broker.ignore_unacked("jobs")
        broker.settle(60)


def test_settle_async_waits_for_an_auto_ack_callback_in_its_own_loop(broker):
    done = []

    async def handle(message):
        await asyncio.sleep(0.01)
        done.append(message.body)

    async def main():
        async with await aio_pika.connect(broker.url) as connection:
            queue = await (await connection.channel()).get_queue("jobs")
            await queue.consume(handle, no_ack=True)
            publish(broker, "jobs")
            await broker.settle_async(60)
            assert done == [b"7"]

    asyncio.run(main())


def test_auto_ack_consumer_is_waited_for(broker: TestBroker) -> None:
    tries = []

    def fail(channel: Any, _: Any, body: bytes) -> None:
        tries.append(body)
        channel.basic_publish("", "wait", body)

    with blocking_worker(broker.url, "jobs", fail, auto_ack=True):
        publish(broker, "jobs")
        broker.clock.advance("10m")
    assert len(tries) == 11


@pytest.mark.integration
def test_consumer_that_sleeps_while_working_is_waited_for(broker: TestBroker) -> None:
    tries = []

    def fail(channel: Any, method: Any, body: bytes) -> None:
        time.sleep(0.02)  # simulates a call to an external service
        tries.append(body)
        channel.basic_reject(method.delivery_tag, False)

    with blocking_worker(broker.url, "jobs", fail):
        publish(broker, "jobs")
        broker.clock.advance("5m")
    assert len(tries) == 6


@pytest.mark.integration
def test_awaiting_coroutine_in_another_thread_is_waited_for(broker: TestBroker) -> None:
    tries: list[bytes] = []
    ready, done = threading.Event(), threading.Event()

    async def work() -> None:
        async with await aio_pika.connect(broker.url) as connection:
            queue = await (await connection.channel()).get_queue("jobs")

            async def fail(message: aio_pika.abc.AbstractIncomingMessage) -> None:
                await asyncio.sleep(0.02)
                tries.append(message.body)
                await message.reject()

            await queue.consume(fail)
            ready.set()
            await async_wait_until(done.is_set)

    thread = threading.Thread(target=asyncio.run, args=[work()])
    thread.start()
    try:
        assert ready.wait(30)
        publish(broker, "jobs")
        broker.clock.advance("5m")
    finally:
        done.set()
        thread.join(30)
    assert len(tries) == 6


def test_consumer_in_the_test_thread_is_driven(broker: TestBroker) -> None:
    tries = []

    def fail(channel: Any, method: Any, _: Any, body: bytes) -> None:
        tries.append(body)
        channel.basic_reject(method.delivery_tag, False)

    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        connection.channel().basic_consume("jobs", fail)
        publish(broker, "jobs")
        broker.clock.advance("5m", drive=lambda: connection.process_data_events(0))
    assert len(tries) == 6


def test_due_messages_are_in_the_consumer_socket_after_advance(broker: TestBroker) -> None:
    received: list[bytes] = []
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        connection.channel().basic_consume("jobs", lambda *given: received.append(given[3]), True)
        for number in range(1, 11):
            publish(broker, "wait")
            broker.clock.advance("1m")
            connection.process_data_events(0)
            assert len(received) == number


@pytest.mark.integration
def test_advance_async_lets_consumers_in_the_same_loop_work(broker: TestBroker) -> None:
    tries = []

    async def run() -> None:
        async with await aio_pika.connect(broker.url) as connection:
            queue = await (await connection.channel()).get_queue("jobs")

            async def fail(message: aio_pika.abc.AbstractIncomingMessage) -> None:
                await asyncio.sleep(0.01)
                tries.append(message.body)
                await message.reject()

            await queue.consume(fail)
            publish(broker, "jobs")
            await broker.clock.advance_async("5m")

    asyncio.run(run())
    assert len(tries) == 6


@pytest.mark.parametrize(
    ("seconds", "named"), [(60, False), (61, True)], ids=["at the last moment", "on the way"]
)
@requires("list of the sockets of a process")
def test_error_names_a_consumer_whose_event_loop_is_blocked(
    broker: TestBroker, seconds: int, named: bool
) -> None:
    async def handle(message: aio_pika.abc.AbstractIncomingMessage) -> None:
        await message.ack()

    async def run() -> None:
        async with await aio_pika.connect(broker.url) as connection:
            queue = await (await connection.channel()).get_queue("jobs")
            await queue.consume(handle, consumer_tag="biller")
            publish(broker, "wait")
            raises = pytest.raises(NotSettled, match=r"(?s)'biller'.*advance_async\(\)")
            with raises if named else nullcontext():
                broker.clock.advance(seconds)
            await broker.settle_async()

    asyncio.run(run())


@requires("list of the sockets of a process")
def test_error_names_a_consumer_whose_handler_has_not_started(
    broker: TestBroker,
) -> None:
    async def handle(message: aio_pika.abc.AbstractIncomingMessage) -> None:
        await message.ack()

    async def run() -> None:
        async with await aio_pika.connect(broker.url) as connection:
            channel = await connection.channel()
            await (await channel.get_queue("jobs")).consume(handle)
            earlier = asyncio.all_tasks()
            publish(broker, "jobs")
            async with asyncio.timeout(TIMEOUT):
                # This task runs first in each iteration, so the new one has not started yet.
                while asyncio.all_tasks() <= earlier:
                    await asyncio.sleep(0)
            with pytest.raises(NotSettled, match="advance_async"):
                broker.clock.advance("1m")
            await broker.settle_async()

    asyncio.run(run())


def test_coroutine_that_holds_a_delivery_can_advance_the_clock(broker: TestBroker) -> None:
    async def run() -> None:
        async with await aio_pika.connect(broker.url) as connection:
            queue = await (await connection.channel()).get_queue("jobs")
            publish(broker, "jobs")
            async with queue.iterator() as messages:
                message = await anext(messages)
                broker.clock.advance("1m")
                await message.ack()

    asyncio.run(run())


WORKER_PROGRAM = """
import sys, time, pika
channel = pika.BlockingConnection(pika.URLParameters(sys.argv[1])).channel()
channel.queue_declare("tries")

def fail(channel, method, properties, body):
    channel.basic_publish("", "tries", body)
    time.sleep(0.3 if body == b"slow" else 0)
    if body != b"hold":
        channel.basic_reject(method.delivery_tag, False)

channel.basic_consume("jobs", fail)
channel.start_consuming()
"""


@pytest.mark.integration
def test_clock_waits_for_a_consumer_in_another_process_or_raises(
    broker: TestBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker = subprocess.Popen([sys.executable, "-W", "ignore", "-c", WORKER_PROGRAM, broker.url])
    try:
        broker.settle(60, consumed=["jobs"])
        monkeypatch.setattr(deadline, "_default_timeout", [60.0])
        publish(broker, "jobs", b"slow")
        broker.clock.advance("3m")
        broker.assert_queue("tries", ready=4)
        broker.vhosts["/"].queues["wait"].purge()
        monkeypatch.setattr(deadline, "_default_timeout", [0.05])
        publish(broker, "jobs", b"hold")
        with pytest.raises(NotSettled, match=r"(?s)after 0.05 .* b'hold'"):
            broker.clock.advance("1s")
        broker.ignore_unacked("jobs")
        broker.settler.wait_for_change = pytest.fail  # type: ignore[method-assign]  # must not wait again
        broker.clock.advance("1s")
    finally:
        worker.kill()
        worker.wait()


def test_consumers_of_brokers_that_share_a_clock_work_in_time_order() -> None:
    clock = ManualClock()
    with TestBroker(clock=clock) as one, TestBroker(clock=clock) as other:
        declare_retries(one)
        declare_retries(other)
        seen: list[tuple[str, int]] = []
        start = clock.now()

        def passing_on(name: str, to: TestBroker) -> Callable[[Any, Any, bytes], None]:
            def handle(channel: Any, method: Any, body: bytes) -> None:
                seen.append((name, (clock.now() - start) // 60_000))
                publish(to, "wait", body)
                channel.basic_ack(method.delivery_tag)

            return handle

        with (
            blocking_worker(one.url, "jobs", passing_on("one", other)),
            blocking_worker(other.url, "jobs", passing_on("other", one)),
        ):
            publish(one, "jobs")
            clock.advance("4m")
    assert seen == [("one", 0), ("other", 1), ("one", 2), ("other", 3), ("one", 4)]


@pytest.fixture
def forbid_waiting(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Fail the test if the clock waits for a consumer."""
    monkeypatch.setattr("minibroker.testing.settling.settler.Settler.wait_for_change", pytest.fail)


@requires("list of the sockets of a process")
@pytest.mark.usefixtures("forbid_waiting")
def test_consumer_that_only_holds_a_delivery_is_not_waited_for(broker: TestBroker) -> None:
    """The consumer is in this thread, idle on its socket, or blocked without a timeout."""
    released = threading.Event()
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as own:
        channel = own.channel()
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume("jobs", lambda *_: None)
        publish(broker, "jobs")
        broker.clock.advance("1m")
        broker.assert_queue("jobs", unacked=1)
    with blocking_worker(broker.url, "jobs", lambda *_: None):
        broker.clock.advance("1m")
        broker.assert_queue("jobs", unacked=1)
    with blocking_worker(broker.url, "jobs", lambda *_: released.wait()):
        broker.clock.advance("1m")
        broker.assert_queue("jobs", unacked=1)
        released.set()


def test_slow_consumer_stops_the_clock_unless_it_is_ignored(
    broker: TestBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deadline, "_default_timeout", [0.05])
    done = threading.Event()

    def hang(*_: object) -> None:
        while not done.is_set():
            time.sleep(0.01)

    with blocking_worker(broker.url, "jobs", hang):
        publish(broker, "jobs")
        start = broker.clock.now()
        with pytest.raises(NotSettled, match="stopped waiting for consumers") as caught:
            broker.clock.advance("1m")
        assert broker.clock.now() == start
        broker.ignore_unacked("jobs")
        broker.clock.advance("1m")
        done.set()
    assert "consumer 'ctag1." in str(caught.value)
    assert "holds 1 unacked from queue 'jobs': b'7'" in str(caught.value)


@requires("list of the sockets of a process")
@pytest.mark.usefixtures("forbid_waiting")
def test_consumer_can_query_the_broker_and_advance_the_clock(
    broker: TestBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The consumer's `advance` takes effect after the `advance` that is waiting for it."""
    start, seen = broker.clock.now(), []

    def handle(channel: Any, method: Any, _: bytes) -> None:
        broker.assert_queue("jobs", unacked=1)
        broker.clock.advance("1m")
        seen.append((broker.clock.now() - start) // 60_000)
        channel.basic_ack(method.delivery_tag)

    with blocking_worker(broker.url, "jobs", handle):
        publish(broker, "jobs")
        broker.clock.advance("5m")
        monkeypatch.undo()
        broker.settle(60)
    assert seen == [6]


@pytest.mark.integration
def test_permanently_busy_thread_does_not_block_the_clock(broker: TestBroker) -> None:
    done = threading.Event()

    def spin() -> None:
        while not done.is_set():
            pass

    thread = threading.Thread(target=spin)
    thread.start()
    tries = []

    def fail(channel: Any, method: Any, body: bytes) -> None:
        tries.append(body)
        channel.basic_reject(method.delivery_tag, False)

    try:
        with blocking_worker(broker.url, "jobs", fail):
            publish(broker, "jobs")
            broker.clock.advance("5m")
    finally:
        done.set()
        thread.join()
    assert len(tries) == 6


@pytest.mark.integration
def test_query_waits_for_a_thread_that_is_about_to_send(broker: TestBroker) -> None:
    with pika.Connection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        for number in range(1, 21):
            channel.basic_publish("", "jobs", b"1")
            broker.assert_queue("jobs", ready=number)


def test_consumer_that_takes_one_message_at_a_time_is_driven_without_pauses(
    broker: TestBroker,
) -> None:
    connection = broker.connect()
    channel = connection.channel()
    channel.consume("jobs")
    for _ in range(100):
        publish(broker, "jobs")

    def take_one() -> None:
        if connection.delivery_queue:
            channel.ack(connection.drain(0).tag)

    called = calls(lambda: broker.clock.advance("1s", drive=take_one))
    broker.assert_queue("jobs", ready=0, unacked=0)
    assert called.count("wait_until_idle") < 50
