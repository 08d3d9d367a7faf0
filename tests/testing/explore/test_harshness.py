"""An explored restart or crash is as harsh as the real one."""

from __future__ import annotations

import threading

import pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

PIKA = """
import asyncio, queue, time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
import aio_pika, pika
from pika.exceptions import AMQPError, ConnectionClosedByBroker

def connect(url):
    return pika.BlockingConnection(pika.URLParameters(url))

def serve(connection, handle):
    channel = connection.channel()
    channel.queue_declare("orders", durable=True)
    for method, _, body in channel.consume("orders"):
        ack = partial(channel.basic_ack, method.delivery_tag)
        handle(body, ack, partial(connection.add_callback_threadsafe, ack))

def test_it(broker, broker_consumer, put):
    done = set()
    broker_consumer(work, broker.url, done)
    put(b"7")
    broker.settle()
    for _ in range(200):
        if done or not any(each.name.startswith("pool") for each in threading.enumerate()):
            break
        time.sleep(0.001)
    assert done == {b"7"}
"""
RECONNECTS = {
    "only once": (
        """
        connection = connect(url)
        with suppress(AMQPError):
            serve(connection, handle)
        """
    ),
    "once, after longer than the downtime": (
        """
        connection = connect(url)
        with suppress(AMQPError):
            serve(connection, handle)
        time.sleep(0.1)
        """
    ),
    "not after a shutdown": (
        """
        try:
            serve(connect(url), handle)
        except ConnectionClosedByBroker:
            return
        except AMQPError:
            pass
        """
    ),
    "always": (
        """
        with suppress(AMQPError):
            serve(connect(url), handle)
        """
    ),
}


@pytest.mark.sample("only once", "not after a shutdown")
@pytest.mark.parametrize("reconnects", RECONNECTS)
def test_restart_closes_with_320_and_then_refuses_connections(explore, reconnects):
    tests = f"""{PIKA}
def work(url, done):
    handle = lambda body, ack, _: (done.add(body), ack())
    while True:{RECONNECTS[reconnects]}"""
    result = explore(tests, "--minibroker-case=restart-before-delivery:orders:1")
    expected = (
        "*no problem found, 0*" if reconnects == "always" else "*found 1 problem: no reconnect"
    )
    result.stdout.fnmatch_lines([expected])


EARLY, PASSES = "*found 1 problem: ack before the work", "1 point explored*no problem found, 0*"
HANDOFFS = {
    "pool": ("pool.submit(done.add, body), ack()", EARLY),
    "thread": ("threading.Thread(target=done.add, args=[body], name='pool').start(), ack()", EARLY),
    "loop in a thread": ("asyncio.run_coroutine_threadsafe(add(body), loop), ack()", EARLY),
    "pool with a wait": ("pool.submit(done.add, body).result(), ack()", PASSES),
    "pool that acks": ("pool.submit(lambda: (done.add(body), later()))", PASSES),
    "own queue": ("own_queue().put(body), ack()", "*could not end the work of another thread"),
}


@pytest.mark.sample("pool", "own queue")
@pytest.mark.parametrize("handoff", HANDOFFS)
def test_crash_ends_work_that_was_handed_to_a_thread_or_the_point_is_skipped(explore, handoff):
    handle, expected = HANDOFFS[handoff]
    tests = f"""{PIKA}
pool, loop, waiting = ThreadPoolExecutor(1, "pool"), asyncio.new_event_loop(), queue.Queue()

@pytest.fixture(autouse=True, scope="module")
def threads():
    thread = threading.Thread(target=loop.run_forever, name="pool")
    thread.start()
    yield
    loop.call_soon_threadsafe(loop.stop), thread.join(), loop.close(), pool.shutdown()

def work(url, done):
    async def add(body):
        done.add(body)

    def take():
        done.add(waiting.get())
        threading.Event().wait(1)

    def own_queue():
        return waiting

    if {handoff == "own queue"}:
        threading.Thread(target=take, daemon=True).start()
    serve(connect(url), lambda body, ack, later: ({handle}))
"""
    result = explore(tests, "--minibroker-case=crash-after-ack:orders:1")
    result.stdout.fnmatch_lines([expected])


def test_threads_of_plugins_and_of_pytests_caller_are_not_the_consumers(explore, pytester, request):
    stop = threading.Event()
    request.addfinalizer(stop.set)
    threading.Thread(target=lambda: stop.wait(60)).start()
    pytester.makepyfile(pytest_reporter="def serve(stop): stop.wait()")
    tests = f"""{PIKA}
@pytest.fixture(autouse=True, scope="module")
def reporter():
    import pytest_reporter
    stop = threading.Event()
    threading.Thread(target=pytest_reporter.serve, args=[stop]).start()
    yield
    stop.set()

def work(url, done):
    serve(connect(url), lambda body, ack, _: (done.add(body), ack()))
"""
    explore(tests, "--minibroker-case=crash-after-ack:orders:1").stdout.fnmatch_lines([PASSES])


@pytest.mark.sample("at once")
@pytest.mark.parametrize(
    ("wait", "expected"), [("", EARLY), ("await", PASSES)], ids=["at once", "after it"]
)
def test_crash_ends_a_task_that_the_ack_does_not_wait_for(explore, wait, expected):
    tests = f"""{PIKA}
async def work(url, done):
    async def add(body):
        done.add(body)

    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        async for order in await channel.declare_queue("orders", durable=True):
            task = {wait} asyncio.create_task(add(order.body))
            await order.ack()
"""
    explore(tests, "--minibroker-case=crash-after-ack:orders:1").stdout.fnmatch_lines([expected])


def test_work_that_a_later_crash_ends_is_not_mistaken_for_a_duplicate(explore):
    tests = """
        import asyncio, time, aio_pika

        async def work(url, done, received):
            async def add(body):
                await may_finish.wait()
                done.add(body)

            may_finish, tasks = asyncio.Event(), []
            async with await aio_pika.connect(url) as connection:
                channel = await connection.channel()
                async for order in await channel.declare_queue("orders", durable=True):
                    received.append(order)
                    tasks.append(asyncio.create_task(add(order.body)))
                    await order.ack()
                    if order.body == b"8":
                        may_finish.set()
                        await asyncio.wait(tasks)
                        done.add("all")

        @pytest.mark.broker_explore(exclude_faults=["lose", "restart"])
        def test_it(broker, broker_consumer, put):
            done, received = set(), []
            broker_consumer(work, broker.url, done, received)
            put(b"7"), put(b"8")
            broker.settle()
            deadline = time.monotonic() + 2  # settle does not wait for the work after an ack
            while received and "all" not in done and time.monotonic() < deadline:
                broker.settle()
            assert done == {b"7", b"8", "all"}
    """
    explore(tests).stdout.fnmatch_lines(["fault exploration found 1 problem: ack before the work"])
