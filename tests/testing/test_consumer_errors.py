"""An exception anywhere in a background consumer fails the test."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import aio_pika
import aiormq
import pika
import pytest

from ..support.waiting import wait_until

pytest_plugins = ["pytester"]
retained = set()


async def with_aio_pika(url, callback):
    async with await aio_pika.connect(url) as connection:
        queue = await (await connection.channel()).declare_queue("orders", durable=True)
        await queue.consume(callback)
        await asyncio.Future()


async def aio_pika_callback(url, fail):
    async def handle(message):
        async with message.process():
            fail()

    await with_aio_pika(url, handle)


async def aiormq_callback(url, fail):
    async def handle(_):
        fail()

    async with aiormq.Connection(url) as connection:
        channel = await connection.channel()
        await channel.queue_declare("orders", durable=True)
        await channel.basic_consume("orders", handle, no_ack=True)
        await asyncio.Future()


async def spawned_task(url, fail):
    async def work():
        fail()

    async def handle(message):
        retained.add(asyncio.create_task(work()))  # so that asyncio never logs the exception
        await message.ack()

    await with_aio_pika(url, handle)


async def loop_callback(url, fail):
    async def handle(message):
        asyncio.get_running_loop().call_soon(fail)
        await message.ack()

    await with_aio_pika(url, handle)


def task_in_own_loop(url, fail):
    async def main():
        async with await aio_pika.connect(url) as connection:
            queue = await (await connection.channel()).declare_queue("orders", durable=True)
            await queue.consume(handle, no_ack=True)
            closed = asyncio.Event()
            connection.close_callbacks.add(lambda *_: closed.set())
            await closed.wait()

    async def handle(_):
        retained.add(asyncio.create_task(work()))

    async def work():
        fail()

    asyncio.run(main())


def with_pika(url, callback):
    closed = threading.Event()
    with pika.Connection(pika.URLParameters(url), None, lambda *_: closed.set()) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True)
        channel.basic_consume("orders", callback, auto_ack=True)
        closed.wait()


def pika_callback(url, fail):
    with_pika(url, lambda *_: fail())


def spawned_thread(url, fail):
    def handle(*_):
        thread = threading.Thread(target=fail)
        thread.start()
        thread.join()

    with_pika(url, handle)


async def unawaited_executor_call(url, fail):
    async def handle(message):
        await asyncio.wait([asyncio.get_running_loop().run_in_executor(None, fail)])
        await message.ack()

    await with_aio_pika(url, handle)


def unread_pool_future(url, fail):
    with ThreadPoolExecutor(1) as pool:
        with_pika(url, lambda *_: pool.submit(fail))


async def coroutine_from_another_thread(url, fail):
    async def work():
        fail()

    async def handle(message):
        loop, done = asyncio.get_running_loop(), asyncio.Event()
        future = await asyncio.to_thread(asyncio.run_coroutine_threadsafe, work(), loop)
        future.add_done_callback(lambda _: done.set())
        await done.wait()
        await message.ack()

    await with_aio_pika(url, handle)


async def future_callback(url, fail):
    async def handle(message):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(int).add_done_callback(lambda _: fail())
        await message.ack()

    await with_aio_pika(url, handle)


CONSUMERS = [
    coroutine_from_another_thread,
    future_callback,
    unawaited_executor_call,
    unread_pool_future,
    aio_pika_callback,
    aiormq_callback,
    spawned_task,
    loop_callback,
    task_in_own_loop,
    pika_callback,
    spawned_thread,
]


@pytest.fixture(autouse=True)
def without_logging():
    logging.disable()
    yield
    logging.disable(logging.NOTSET)
    retained.clear()


def fail_once(broker, consumer, **options):
    """Make a consumer raise KeyError, and return the stack that stops it."""
    failed = []

    def fail():
        failed.append(True)
        raise KeyError("customer")

    stack = ExitStack()
    stack.enter_context(broker.consumers())(consumer, broker.url, fail, **options)
    broker.connect().channel().publish("", "orders", b"{}")
    wait_until(lambda: failed)
    broker.settle()
    return stack


@pytest.mark.parametrize("consumer", CONSUMERS)
def test_unhandled_exception_is_reraised(broker, consumer):
    with pytest.raises(KeyError, match=r"(?s)customer.*expected_errors=KeyError"):
        fail_once(broker, consumer).close()


@pytest.mark.parametrize("consumer", [aio_pika_callback, spawned_task, pika_callback])
def test_expected_exception_is_not_reraised(broker, consumer):
    fail_once(broker, consumer, expected_errors=LookupError).close()


def test_exception_that_is_retrieved_is_not_reraised(broker):
    async def consumer(url, fail):
        async def work():
            fail()

        async def handle(message):
            with suppress(KeyError):
                await asyncio.create_task(work())
            with suppress(KeyError):
                await asyncio.to_thread(fail)
            with suppress(KeyError), ThreadPoolExecutor(1) as pool:
                pool.submit(fail).result()
            await message.ack()

        await with_aio_pika(url, handle)

    fail_once(broker, consumer).close()


@pytest.mark.parametrize("in_task", [True, False], ids=["task", "callback"])
@pytest.mark.parametrize("is_injected", [True, False])
def test_client_error_is_expected_only_after_a_fault(broker, is_injected, in_task):
    async def publish(message):
        await message.channel.basic_publish(b"", routing_key="full")

    async def handle(message):
        async with message.process():
            if in_task:
                await asyncio.wait([asyncio.create_task(publish(message))])
            else:
                await publish(message)

    channel = broker.connect().channel()
    full = {"x-max-length": 0, "x-overflow": "reject-publish"}
    channel.declare_queue("full", durable=True, arguments={} if is_injected else full)
    if is_injected:
        broker.faults.on("publish", queue="full").nack()
    expectation = ExitStack() if is_injected else pytest.raises(aiormq.DeliveryError)
    with expectation, broker.consumers() as run:
        run(with_aio_pika, broker.url, handle)
        channel.publish("", "orders", b"{}")
        broker.settle()


@pytest.mark.parametrize("status", [0, 1])
def test_consumer_may_exit_when_the_test_closes_its_connection(broker, status):
    def main():
        with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
            channel = connection.channel()
            channel.queue_declare("orders", durable=True)
            channel.basic_consume("orders", print)
            try:
                channel.start_consuming()
            except pika.exceptions.AMQPConnectionError:
                sys.exit(status)

    with broker.consumers() as run:
        run(main)


@pytest.mark.integration
@pytest.mark.parametrize("error", ["SystemExit(1)", "CancelledError()", "KeyboardInterrupt()"])
@pytest.mark.parametrize("count", [1, 2])
def test_base_exception_in_a_consumer_does_not_reach_later_tests(project, error, count):
    result = project.run(f"""
        from asyncio import CancelledError

        brokers = []

        def fail():
            raise {error}

        def test_first(broker, broker_consumer):
            brokers.append(broker)
            for _ in range({count}):
                broker_consumer(fail, consumes=False)._run.thread.join()

        def test_second(broker):
            assert brokers[0].closed and not broker.closed
    """)
    result.assert_outcomes(passed=2, errors=1)


def test_a_consumer_stops_before_its_environment_is_restored(pytester):
    pytester.makepyfile("""
        import os
        import pika

        at_exit = []

        def consume():
            with pika.BlockingConnection(pika.URLParameters(os.environ["SHOP_URL"])) as connection:
                channel = connection.channel()
                channel.queue_declare("orders", durable=True)
                try:
                    channel.basic_consume("orders", print)
                    channel.start_consuming()
                finally:
                    at_exit.append("SHOP_URL" in os.environ)

        def test_consumer(broker_url, broker_consumer, monkeypatch):
            monkeypatch.setenv("SHOP_URL", broker_url)
            broker_consumer(consume)

        def test_afterwards():
            assert at_exit == [True]
    """)
    pytester.runpytest("-Wignore").assert_outcomes(passed=2)
