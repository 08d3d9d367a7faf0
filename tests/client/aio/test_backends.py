"""The asyncio client on backends, whose blocking drivers run on threads."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from minibroker_client import aio
from minibroker_client.aio.shells import threaded
from minibroker_client.aio.shells.threaded import ThreadedShell
from minibroker_client.exceptions import (
    ConnectionForced,
    LeaseLost,
    NotFound,
    RecoverableConnectionError,
)

from ...support.servers.backends import RedisServer
from ...support.waiting import TIMEOUT, async_wait_until
from ..backends.namespaces import KINDS, howto_driver
from .running import run_async

needs_redis = pytest.mark.skipif("redis" not in KINDS, reason="Redis is not a selected backend")


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"{howto_driver()}:///{tmp_path}/queues.db"


@pytest.fixture
def server(third_party_server: None, tmp_path: Path) -> Iterator[RedisServer]:
    with RedisServer(tmp_path) as server:
        yield server


@pytest.mark.integration
def test_many_publishes_are_sent_together_and_each_is_confirmed(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            driver = connection._shell._inner.backend.driver
            batches: list[int] = []
            put, all_started = driver.put, threading.Event()

            def counted(batch: Any) -> Any:
                assert all_started.wait(TIMEOUT)  # or the thread could keep up with the publishes
                batches.append(len(batch))
                return put(batch)

            driver.put = counted
            publishes = asyncio.gather(*(channel.publish("", "q", b"x") for _ in range(50)))
            asyncio.get_running_loop().call_soon(all_started.set)
            await publishes
            assert sum(batches) == 50
            assert len(batches) < 50
            assert (await channel.declare_queue("q", passive=True)).declared.message_count == 50
            assert queue.name == "q"

    run_async(test)


def test_a_publish_and_its_confirm_need_one_trip_to_the_thread(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            shell: Any = connection._shell
            submitted: list[Any] = []
            submit = shell._queue._submit

            def counted(function: Any) -> Any:
                submitted.append(function)
                return submit(function)

            shell._queue._submit = counted
            for _ in range(5):
                await channel.publish("", "q", b"x")
            assert len(submitted) == 5

    run_async(test)


def test_a_publish_is_sent_although_the_next_one_is_cancelled(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            shell: Any = connection._shell
            free = threading.Event()
            shell._thread.submit(free.wait, TIMEOUT)
            first = asyncio.create_task(channel.publish("", "q", b"1"))
            second = asyncio.create_task(channel.publish("", "q", b"2"))
            await asyncio.sleep(0)
            second.cancel()
            await asyncio.wait([second])
            free.set()
            await first
            assert (await channel.declare_queue("q", passive=True)).declared.message_count == 1

    run_async(test)


def test_an_unreachable_backend_raises(tmp_path: Path) -> None:
    async def test() -> None:
        with pytest.raises(ConnectionForced, match="unable to open"):
            await aio.connect(f"{howto_driver()}:///{tmp_path}/nowhere/queues.db")

    run_async(test)


def test_calls_after_close_raise(url: str) -> None:
    async def test() -> None:
        connection = await aio.connect(url)
        channel = await connection.channel()
        await connection.close()
        assert not connection.connected
        with pytest.raises(RecoverableConnectionError):
            await channel.declare_queue("q")
        with pytest.raises(RecoverableConnectionError):
            channel.ack(1)
        await connection.close()

    run_async(test)


def test_an_ack_that_comes_too_late_is_reported_to_the_loop(url: str) -> None:
    async def test() -> None:
        reported: asyncio.Queue[BaseException] = asyncio.Queue()
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: reported.put_nowait(context["exception"]))
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            await channel.publish("", "q", b"x")
            message = await queue.get()
            assert message is not None
            shell = connection._shell
            assert isinstance(shell, ThreadedShell)
            for entry in shell._inner.backend.leases.held.values():
                entry.deadline = 0.0
            message.ack()
            assert isinstance(await reported.get(), LeaseLost)

    run_async(test)


@pytest.mark.integration
def test_queued_acks_are_sent_to_the_backend_together(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            for _ in range(10):
                await channel.publish("", "q", b"x")
            messages = [await queue.get() for _ in range(10)]
            shell = connection._shell
            assert isinstance(shell, ThreadedShell)
            driver = shell._inner.backend.driver
            acked: list[int] = []
            ack = driver.ack

            def counted(leases: Any) -> Any:
                acked.append(len(leases))
                return ack(leases)

            driver.ack = counted
            free = threading.Event()
            shell._thread.submit(free.wait, TIMEOUT)
            for message in messages:
                assert message is not None
                message.ack()
            free.set()
            assert (await channel.declare_queue("q", passive=True)).declared.message_count == 0
            assert acked == [10]

    run_async(test)


def test_acks_are_sent_although_the_last_of_them_fails(url: str) -> None:
    async def test() -> None:
        reported: asyncio.Queue[BaseException] = asyncio.Queue()
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: reported.put_nowait(context["exception"]))
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            for _ in range(2):
                await channel.publish("", "q", b"x")
            first, late = await queue.get(), await queue.get()
            assert first is not None
            assert late is not None
            shell = connection._shell
            assert isinstance(shell, ThreadedShell)
            held = list(shell._inner.backend.leases.held.values())
            held[-1].deadline = 0.0
            free = threading.Event()
            shell._thread.submit(free.wait, TIMEOUT)
            first.ack()
            late.ack()
            free.set()
            assert isinstance(await reported.get(), LeaseLost)
            assert (await channel.declare_queue("q", passive=True)).declared.message_count == 0
            assert not shell._inner.backend.leases.held

    run_async(test)


def test_nothing_is_leased_while_the_backlog_is_full(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            got: asyncio.Queue[Any] = asyncio.Queue()
            connection._shell.hold(True)
            await channel.consume("q", got.put_nowait)
            await channel.publish("", "q", b"x")
            assert got.empty()
            connection._shell.hold(False)
            assert (await got.get()).body == b"x"

    run_async(test)


@needs_redis
def test_a_consumer_resumes_when_the_backend_recovers(server: RedisServer) -> None:
    async def test() -> None:
        url = f"redis://{server.host}:{server.port}"
        options = {"interval_start": 0.05, "interval_step": 0}
        async with aio.connect(url, recover=True, transport_options=options) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            got: asyncio.Queue[Any] = asyncio.Queue()
            await channel.consume("q", got.put_nowait)
            await channel.publish("", "q", b"before")
            (await got.get()).ack()
            await asyncio.to_thread(server.restart)
            await channel.publish("", "q", b"after")
            while (message := await got.get()).body != b"after":
                message.ack()

    run_async(test)


@pytest.mark.integration
def test_an_ack_lets_the_next_message_come_at_once(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(threaded, "FETCH_TIMEOUT", 60.0)

    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.qos(1)
            queue = await channel.declare_queue("q")
            for _ in range(5):
                await channel.publish("", "q", b"x")
            driver = connection._shell._inner.backend.driver
            driver.features = replace(driver.features, longest_wait=120.0)
            async with queue.iterator() as messages:
                for _ in range(5):
                    (await anext(messages)).ack()

    run_async(test)


@pytest.mark.integration
def test_concurrent_gets_share_one_request(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            for number in range(12):
                await channel.publish("", "q", b"%d" % number)
            shell: Any = connection._shell
            driver = shell._inner.backend.driver
            requests: list[Any] = []
            lease = driver.lease

            def counted(requested: Any, wait: float) -> Any:
                requests.extend(requested)
                return lease(requested, wait)

            driver.lease = counted
            free = threading.Event()
            shell._thread.submit(free.wait, TIMEOUT)
            gets = [asyncio.create_task(queue.get()) for _ in range(10)]
            await async_wait_until(lambda: len(shell._queue._waiting) >= 10)
            free.set()
            got = await asyncio.gather(*gets)
            assert [each.body for each in got if each] == [b"%d" % each for each in range(10)]
            assert [each._left for each in got if each] == list(range(11, 1, -1))
            assert requests == [("q", 10)]

    run_async(test)


@pytest.mark.integration
def test_publishes_and_acks_that_alternate_are_sent_once(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            for _ in range(10):
                await channel.publish("", "q", b"x")
            messages = [await queue.get() for _ in range(10)]
            shell: Any = connection._shell
            driver = shell._inner.backend.driver
            sent: list[tuple[str, int]] = []

            def watch(name: str) -> None:
                call = getattr(driver, name)

                def counted(batch: Any) -> Any:
                    sent.append((name, len(batch)))
                    return call(batch)

                setattr(driver, name, counted)

            watch("put")
            watch("ack")
            free = threading.Event()
            shell._thread.submit(free.wait, TIMEOUT)
            published: list[Any] = []
            for message in messages:
                assert message is not None
                message.ack()
                published.append(asyncio.create_task(channel.publish("", "q", b"y")))
                await asyncio.sleep(0)
            free.set()
            await asyncio.gather(*published)
            assert sent == [("put", 10), ("ack", 10)]

    run_async(test)


@pytest.mark.integration
def test_cancelled_gets_requeue_their_messages(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            for _ in range(3):
                await channel.publish("", "q", b"x")
            shell: Any = connection._shell
            free = threading.Event()
            shell._thread.submit(free.wait, TIMEOUT)
            gets = [asyncio.create_task(queue.get()) for _ in range(5)]
            await asyncio.sleep(0)
            for each in gets[:4]:
                each.cancel()
            free.set()
            last = await gets[4]
            found = [last] if last else []
            while (message := await queue.get()) is not None:
                found.append(message)
            assert len(found) == 3

    run_async(test)


@pytest.mark.integration
def test_a_consumer_that_follows_another_gets_messages_at_once(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(threaded, "FETCH_TIMEOUT", 60.0)

    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            driver = connection._shell._inner.backend.driver
            driver.features = replace(driver.features, longest_wait=120.0)
            for _ in range(5):
                await channel.publish("", "q", b"x")
                async with queue.iterator() as messages:
                    (await anext(messages)).ack()

    run_async(test)


@pytest.mark.integration
def test_a_lease_is_renewed_while_the_loop_is_busy(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url, transport_options={"lease": 2}) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            await channel.publish("", "q", b"x")
            driver = connection._shell._inner.backend.driver
            renewed = threading.Event()
            renew = driver.renew

            def record_leases(leases: Any) -> Any:
                renewed.set()
                return renew(leases)

            driver.renew = record_leases
            message = await queue.get()
            assert renewed.wait(TIMEOUT)  # blocks the event loop
            assert message is not None
            message.ack()

    run_async(test)


def test_cancel_and_channel_close_work_after_the_backend_is_lost(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            tag = await channel.consume("q", print)
            shell: Any = connection._shell
            shell._inner.backend.on_backend_lost(OSError("it is gone"))
            shell._poll()
            await channel.cancel(tag)
            await channel.close()

    run_async(test)


def test_a_consumer_notices_a_loss_that_another_thread_detects_outside_a_fetch(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            shell: Any = connection._shell
            fetch, lost = shell._fetch_until_closed, threading.Event()
            shell._fetch_until_closed = lambda: lost.wait(TIMEOUT) and fetch()
            await channel.consume("q", print)
            await asyncio.sleep(0)  # the shell checks for a loss once after each call
            shell._inner.backend.on_backend_lost(OSError("a lease renewal has failed"))
            lost.set()
            await connection.wait_closed()
            assert not connection.connected

    run_async(test)


@pytest.mark.integration
def test_with_recover_a_publish_survives_another_publishs_error(url: str) -> None:
    async def test() -> None:
        async with aio.connect(url, recover=True) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            publishes = [channel.publish(exchange, "q", b"") for exchange in ("missing", "")]
            wrong, right = await asyncio.gather(*publishes, return_exceptions=True)
            assert isinstance(wrong, NotFound)
            assert right is None
            assert await queue.purge() == 1

    run_async(test)
