"""Opening a connection with `aio.connect`."""

from __future__ import annotations

import asyncio

import pytest

from minibroker import Broker
from minibroker_client import aio
from minibroker_client.exceptions import (
    AccessRefused,
    NotAllowed,
)

from ...support.proxy import Proxy
from .running import run_async


def test_the_example_of_the_module_runs() -> None:
    async def main() -> list[object]:
        got: list[object] = []
        with Broker() as broker:
            async with aio.connect(broker) as connection:
                channel = await connection.channel()
                queue = await channel.declare_queue("jobs")
                producer = await connection.producer()
                await producer.publish({"hello": "world"}, routing_key="jobs")
                async for message in queue:
                    got.append(message.payload)
                    message.ack()
                    break
        return got

    assert asyncio.run(main()) == [{"hello": "world"}]


def test_connect_can_be_awaited_or_used_in_async_with(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        connection = await aio.connect(proxy.url(scheme))
        assert connection.connected
        assert repr(connection).startswith("<aio.Connection ")
        await connection.close()
        await connection.close()
        assert not connection.connected
        async with aio.connect(proxy.url(scheme)) as other:
            await other.channel()

    run_async(test)


def test_the_first_reachable_url_is_used(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        dead = f"{scheme}://127.0.0.1:1/"
        async with aio.connect([dead, proxy.url(scheme)]) as connection:
            assert str(proxy.port) in connection.as_uri()
        with pytest.raises(ConnectionRefusedError, match="127.0.0.1:1"):
            await aio.connect(f"{dead};{dead}")

    run_async(test)


def test_login_errors_show_the_url_without_its_password(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        url = f"{scheme}://guest:secret@127.0.0.1:{proxy.port}/"
        with pytest.raises(AccessRefused, match=r"guest:\*\*@") as caught:
            await aio.connect(url)
        assert "secret" not in str(caught.value)
        with pytest.raises(NotAllowed, match="vhost x not found"):
            await aio.connect(proxy.url(scheme), virtual_host="x")

    run_async(test)


def test_an_unknown_scheme_is_rejected_immediately() -> None:
    with pytest.raises(ValueError, match="gopher"):
        aio.connect("gopher://x")


def test_a_failed_connect_leaves_no_task(scheme: str) -> None:
    async def test() -> None:
        before = asyncio.all_tasks()
        for _ in range(2):
            with pytest.raises(ConnectionRefusedError):
                await aio.connect(f"{scheme}://127.0.0.1:1/", recover=True)
        assert asyncio.all_tasks() == before

    run_async(test)


def test_connecting_can_be_a_task_that_is_cancelled(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        connection = await asyncio.create_task(aio.connect(proxy.url(scheme)))
        await connection.close()
        proxy.discarding = True
        task = asyncio.create_task(aio.connect(proxy.url(scheme)))
        await asyncio.sleep(0.01)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    run_async(test)


def test_an_empty_url_list_is_rejected() -> None:
    with pytest.raises(ValueError, match="no URL"):
        aio.connect([])
