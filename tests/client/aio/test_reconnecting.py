"""Calls of the asyncio client that are in flight, or are made, while it reconnects.

The behaviour that both clients share is in `../contract/test_reconnecting.py`.
"""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import urlsplit

import pytest

from minibroker import Broker
from minibroker_client import aio
from minibroker_client.exceptions import (
    MessageNacked,
    NotFound,
)

from ...support.proxy import Proxy
from ...support.waiting import async_wait_until
from .running import run_async

QUICK_RETRIES = {"interval_start": 0, "interval_step": 0.05, "interval_max": 0.1}


def recovering(proxy: Proxy, scheme: str) -> Any:
    return aio.connect(proxy.url(scheme), recover=True, transport_options=QUICK_RETRIES)


@pytest.mark.integration
def test_a_publish_and_an_iterator_continue_through_each_loss(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    async def test() -> None:
        options: dict[str, Any] = {"recover": True, "transport_options": QUICK_RETRIES}
        async with aio.connect(proxy.url(scheme), **options) as connection:
            channel = await connection.channel()
            await channel.qos(5)
            queue = await channel.declare_queue(exclusive=True)
            await channel.declare_exchange("e", "topic")
            await queue.bind("e", "k")
            got: list[bytes] = []
            async with queue.iterator() as messages:
                for number in range(5):
                    await channel.publish("e", "k", b"%d" % number)
                    message = await anext(messages)
                    message.ack()
                    got.append(message.body)
                    proxy.cut()
                    if number == 2:
                        real_broker.connect().channel().delete_exchange("e")
                    await channel.publish("e", "k", b"again %d" % number)
                    got.append((await anext(messages)).body)
            assert set(got) == {b"%d" % n for n in range(5)} | {b"again %d" % n for n in range(5)}

    run_async(test)


@pytest.mark.sample(1)
@pytest.mark.integration
def test_publishes_in_flight_are_published_again_with_the_same_id(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    real_broker.connect().channel().declare_queue("q", durable=True)

    async def test() -> None:
        options: dict[str, Any] = {"recover": True, "transport_options": QUICK_RETRIES}
        async with aio.connect(proxy.url(scheme), **options) as connection:
            channel = await connection.channel()
            proxy.cut_after = 1500
            await asyncio.gather(*(channel.publish("", "q", b"%d" % n) for n in range(100)))

    run_async(test)
    ids: dict[bytes, set[str | None]] = {}
    channel = real_broker.connect().channel()
    while (got := channel.get("q", no_ack=True)) is not None:
        message = got.entry.message
        ids.setdefault(message.body, set()).add(message.properties.message_id)
    assert len(ids) == 100
    assert all(len(each) == 1 for each in ids.values())
    assert proxy.accepted > 1


@pytest.mark.integration
def test_an_iterators_prefetch_does_not_affect_others_after_a_reconnect(
    proxy: Proxy, scheme: str
) -> None:
    async def test() -> None:
        async with recovering(proxy, scheme) as connection:
            channel = await connection.channel()
            counting = await channel.declare_queue("counting", auto_delete=True)
            before, after = await channel.declare_queue("a"), await channel.declare_queue("b")
            async with counting.iterator():
                await before.consume(lambda _: None)
                async with counting.iterator():
                    proxy.cut()
                    await after.consume(lambda _: None)
                    for queue in (before, after):
                        for _ in range(2):
                            await channel.publish("", queue.name, b"x")
                        assert await queue.purge() == 0

    run_async(test)


@pytest.mark.integration
def test_calls_wait_while_the_broker_is_unreachable(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        async with recovering(proxy, scheme) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            await channel.publish("", "q", b"x")
            proxy.refusing = True
            proxy.cut()
            await async_wait_until(lambda: not connection.connected)
            calls = [
                asyncio.create_task(call)
                for call in (
                    connection.channel(), channel.declare_queue("other"), queue.get(),
                    channel.qos(5), channel.consume("other", print), channel.publish("", "q", b"y"),
                    anext(queue.iterator()), connection.producer(),
                )
            ]  # fmt: skip
            assert (await asyncio.wait(calls, timeout=0.1))[0] == set()
            proxy.refusing = False
            await asyncio.gather(*calls)

    run_async(test)


def test_a_rejected_login_after_a_restart_is_retried(real_broker: Broker, scheme: str) -> None:
    real_broker.add_user("u", password="a")
    real_broker.set_permissions("u")

    async def test() -> None:
        with real_broker.listen() as server, Proxy(urlsplit(server.url).port or 0) as proxy:
            url = f"{scheme}://u:a@127.0.0.1:{proxy.port}/"
            async with aio.connect(
                url, recover=True, transport_options=QUICK_RETRIES
            ) as connection:
                channel = await connection.channel()
                real_broker.change_password("u", "b")
                accepted = proxy.accepted
                proxy.cut()
                await async_wait_until(lambda: proxy.accepted >= accepted + 2)
                real_broker.change_password("u", "a")
                await channel.declare_queue("q")

    run_async(test)


def test_an_error_is_raised_by_the_call_that_caused_it(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        async with recovering(proxy, scheme) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            calls = [("", "q")] * 3 + [("nope", "q")] + [("", "q")] * 3
            results = await asyncio.gather(
                *(channel.publish(*call, b"x") for call in calls), return_exceptions=True
            )
            assert [isinstance(each, NotFound) for each in results] == [
                each[0] != "" for each in calls
            ]
            assert sum(each is None for each in results) == 6
            await channel.publish("", "q", b"x")
            assert connection._channels == {channel}

    run_async(test)


def test_no_task_publishes_before_confirm_mode_is_restored(proxy: Proxy, scheme: str) -> None:
    """An early publish would count as confirmed, and shift all later confirms by one."""

    async def test() -> None:
        options: dict[str, Any] = {"recover": True, "transport_options": QUICK_RETRIES}
        async with aio.connect(proxy.url(scheme), **options) as connection:
            channel = await connection.channel()
            full = {"x-max-length": 0, "x-overflow": "reject-publish"}
            await channel.declare_queue("full", arguments=full)
            lost = channel._transport
            proxy.cut()
            # Check on every event-loop iteration, because a timed poll would resume too late.
            while channel._transport is lost:
                await asyncio.sleep(0)
            publishes = [channel.publish("", "full", b"") for _ in range(3)]
            answers = await asyncio.gather(*publishes, return_exceptions=True)
            assert all(isinstance(each, MessageNacked) for each in answers), answers

    run_async(test)


def test_an_error_during_channel_recovery_does_not_close_it_permanently(
    proxy: Proxy, scheme: str
) -> None:
    async def test() -> None:
        options: dict[str, Any] = {"recover": True, "transport_options": QUICK_RETRIES}
        async with aio.connect(proxy.url(scheme), **options) as connection:
            channels = {
                each: each._transport for each in [await connection.channel() for _ in range(5)]
            }
            proxy.cut()
            # Check on every event-loop iteration, because a timed poll would resume too late.
            while all(each._transport is lost for each, lost in channels.items()):
                await asyncio.sleep(0)
            first = next(each for each, lost in channels.items() if each._transport is not lost)
            with pytest.raises(NotFound):
                await first.publish("missing", "", b"")
            await connection._available()
            await first.publish("amq.direct", "q", b"")

    run_async(test)


def test_closing_a_channel_during_a_reconnect_does_not_raise(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        options: dict[str, Any] = {"recover": True, "transport_options": QUICK_RETRIES}
        async with aio.connect(proxy.url(scheme), **options) as connection:
            channel = await connection.channel()
            proxy.discarding = True
            closing = asyncio.ensure_future(channel.close())
            await async_wait_until(lambda: channel.closed)
            proxy.cut_and_resume()
            await closing
            await connection._available()
            assert channel.closed

    run_async(test)


def test_wait_closed_ignores_a_loss_that_is_recovered(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        async with aio.connect(proxy.url(scheme)) as plain, recovering(proxy, scheme) as connection:
            closed = asyncio.create_task(connection.wait_closed())
            proxy.cut()
            await plain.wait_closed()
            await connection.channel()
            assert not closed.done()
        await closed

    run_async(test)
