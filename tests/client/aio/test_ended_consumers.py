"""A callback consumer resumes, or its program learns that it has ended."""

from __future__ import annotations

import asyncio

import pytest

from minibroker_client import Connection, Exchange, Queue, aio
from minibroker_client.exceptions import ConsumerCancelled, NotFound

from ...support.waiting import async_wait_until
from .running import run_async

SHOP = Exchange("shop")
ORDERS = Queue("orders", SHOP, "new")


@pytest.fixture(params=["memory", "amqp"])
def url(request, real_broker):
    with real_broker.listen() as server:
        yield real_broker if request.param == "memory" else server.url


@pytest.fixture
def operator(real_broker):
    with Connection(real_broker) as connection:
        yield connection.default_channel


def consuming(url, recover, test, **options):
    async def main():
        retry = {"interval_start": 0.001, "interval_max": 0.005} if recover else {}
        async with aio.connect(url, recover=recover, transport_options=retry) as connection:
            got, channel = [], await connection.channel()
            await (await channel.declare_queue(ORDERS)).consume(got.append, no_ack=True, **options)
            await test(connection, channel, got)

    run_async(main)


async def cause_error(channel, _operator):
    with pytest.raises(NotFound):
        await channel.get_queue("missing")


async def delete(_channel, operator):
    operator.delete_queue("orders")


async def recreate(_channel, operator):
    operator.delete_queue("orders")
    operator.declare_queue("orders", arguments={"x-message-ttl": 60_000})


def has_consumer(operator):
    try:
        return operator.declare_queue("orders", passive=True).consumer_count == 1
    except NotFound:
        return False


@pytest.mark.parametrize("disturb", [cause_error, delete, recreate])
def test_with_recover_a_consumer_resumes_with_its_binding(url, operator, disturb):
    async def test(connection, channel, got):
        closed = asyncio.ensure_future(connection.wait_closed())
        for count in 1, 2:
            await disturb(channel, operator)
            await async_wait_until(lambda: has_consumer(operator))
            operator.publish("shop", "new", b"1", mandatory=True)
            await async_wait_until(lambda: len(got) == count)  # noqa: B023 -- awaited at once
        assert not closed.done()

    consuming(url, True, test)


@pytest.mark.parametrize(("disturb", "cause"), [(cause_error, "missing"), (delete, "timeout")])
@pytest.mark.parametrize("is_waiting", [True, False])
def test_without_recover_wait_closed_raises_once(url, operator, disturb, cause, is_waiting):
    async def test(connection, channel, _got):
        waits = [asyncio.ensure_future(connection.wait_closed()) for _ in range(2 * is_waiting)]
        await asyncio.sleep(0)
        await disturb(channel, operator)
        for wait in waits or [connection.wait_closed()]:
            with pytest.raises(ConsumerCancelled, match=f"'orders'.*{cause}.*recover=True"):
                await wait
        assert connection.connected
        await asyncio.gather(connection.wait_closed(), connection.close())

    consuming(url, False, test)


@pytest.mark.parametrize(
    ("disturb", "recover"), [(cause_error, False), (delete, False), (delete, True)]
)
def test_on_cancel_receives_the_end_instead(url, operator, disturb, recover):
    ended = []

    async def test(connection, channel, _got):
        await disturb(channel, operator)
        await async_wait_until(lambda: ended == ["mine"])
        assert not channel._lifecycle.consumers.all()
        await asyncio.gather(connection.wait_closed(), connection.close())

    consuming(url, recover, test, tag="mine", on_cancel=ended.append)


async def replace_consumer(channel):
    await cause_error(channel, None)
    await (await channel._client.channel()).consume("orders", print)


@pytest.mark.parametrize(
    "end",
    [
        replace_consumer,
        lambda channel: channel.close(),
        lambda channel: channel.delete_queue("orders"),
    ],
    ids=["replaced", "closed", "deleted by itself"],
)
def test_an_end_that_the_program_has_handled_is_no_failure(url, end):
    async def test(connection, channel, _got):
        await end(channel)
        await connection.channel()  # the broker's cancel has arrived
        await asyncio.gather(connection.wait_closed(), connection.close())

    consuming(url, False, test)


def test_an_iterator_raises_the_error_while_a_callback_beside_it_resumes(url, operator):
    async def test(_connection, channel, _got):
        async with (await channel.declare_queue("other")).iterator() as messages:
            await cause_error(channel, operator)
            with pytest.raises(NotFound):
                await anext(messages)
        await async_wait_until(lambda: has_consumer(operator))
        assert (await channel.get_queue("other")).declared.consumer_count == 0

    consuming(url, True, test)
