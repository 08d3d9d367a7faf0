"""FastStream's `RabbitBroker`, running in the test's event loop."""

# FastStream is imported dynamically, so its decorators are untyped.
# mypy: disable-error-code="untyped-decorator"

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from ...support.installed import require_module
from ...support.proxy import Proxy
from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

    from ...support.servers.base import AmqpServer

faststream = require_module("faststream")
rabbit = require_module("faststream.rabbit")
pytestmark = pytest.mark.filterwarnings("default")  # third-party warnings

MESSAGE = faststream.Context("message")
"""Injects the message object into a handler."""


@pytest.fixture
def proxy(amqp_server: AmqpServer) -> Iterator[Proxy]:
    proxy = Proxy(amqp_server.port)
    yield proxy
    proxy.close()


@pytest.fixture
def broker(amqp_server: AmqpServer) -> Any:
    """Return a `RabbitBroker` that is not yet connected."""
    return rabbit.RabbitBroker(amqp_server.url, logger=None)


def run(broker: Any, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run `work` while the broker and its subscribers are running."""

    async def main() -> None:
        async with asyncio.timeout(TIMEOUT), broker:
            await broker.start()
            await work()

    asyncio.run(main())


def queue(name: Callable[[str], str], what: str = "queue", **options: Any) -> Any:
    return rabbit.RabbitQueue(name(what), auto_delete=True, **options)


def test_subscriber_receives_messages_that_match_its_topic(
    broker: Any, name: Callable[[str], str]
) -> None:
    exchange = rabbit.RabbitExchange(
        name("exchange"), type=rabbit.ExchangeType.TOPIC, auto_delete=True
    )
    received: asyncio.Queue[tuple[str, dict[str, int]]] = asyncio.Queue()

    @broker.subscriber(queue(name, routing_key="orders.#"), exchange)
    async def order(body: dict[str, int], message: Any = MESSAGE) -> None:
        await received.put((message.raw_message.routing_key, body))

    async def work() -> None:
        for key in ("orders.new", "invoices.new", "orders.old.paid"):
            await broker.publish({"number": 1}, exchange=exchange, routing_key=key)
        # The order varies: each message has its own task, and `message` is injected in a thread.
        both = dict([await received.get(), await received.get()])
        assert both == {"orders.new": {"number": 1}, "orders.old.paid": {"number": 1}}

    run(broker, work)


def test_handler_result_is_published(broker: Any, name: Callable[[str], str]) -> None:
    first, second = queue(name, "first"), queue(name, "second")
    received: asyncio.Queue[int] = asyncio.Queue()

    @broker.subscriber(first)
    @broker.publisher(second)
    async def double(number: int) -> int:
        return 2 * number

    @broker.subscriber(second)
    async def end(number: int) -> None:
        await received.put(number)

    async def work() -> None:
        for number in range(10):
            await broker.publish(number, first)
        assert {await received.get() for _ in range(10)} == set(range(0, 20, 2))

    run(broker, work)


def test_a_request_is_answered_over_direct_reply_to(
    broker: Any, name: Callable[[str], str]
) -> None:
    requests = queue(name)

    @broker.subscriber(requests)
    async def answer(text: str) -> str:
        return f"{text}!"

    async def work() -> None:
        replies = await asyncio.gather(
            *(
                broker.request(f"request {number}", requests, timeout=TIMEOUT)
                for number in range(20)
            )
        )
        assert [await each.decode() for each in replies] == [
            f"request {number}!" for number in range(20)
        ]

    run(broker, work)


def test_requeued_message_is_redelivered(broker: Any, name: Callable[[str], str]) -> None:
    received: asyncio.Queue[bool] = asyncio.Queue()
    source = queue(name)

    @broker.subscriber(source, ack_policy=faststream.AckPolicy.MANUAL)
    async def take(message: Any = MESSAGE) -> None:
        redelivered = message.raw_message.redelivered
        await received.put(redelivered)
        await (message.ack() if redelivered else message.nack())

    async def work() -> None:
        await broker.publish("m", source)
        assert [await received.get(), await received.get()] == [False, True]

    run(broker, work)


def test_message_is_dead_lettered_when_its_handler_fails(
    broker: Any, name: Callable[[str], str]
) -> None:
    letters = queue(name, "letters")
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": letters.name}
    source = queue(name, "source", arguments=arguments)
    received: asyncio.Queue[tuple[str, str]] = asyncio.Queue()

    @broker.subscriber(source, ack_policy=faststream.AckPolicy.REJECT_ON_ERROR)
    async def fail(text: str) -> None:
        raise RuntimeError(text)

    @broker.subscriber(letters)
    async def bury(text: str, message: Any = MESSAGE) -> None:
        await received.put((text, message.headers["x-first-death-reason"]))

    async def work() -> None:
        await broker.publish("bad", source)
        assert await received.get() == ("bad", "rejected")

    run(broker, work)


def test_subscribers_recover_after_a_lost_connection(
    amqp_server: AmqpServer, proxy: Proxy, name: Callable[[str], str]
) -> None:
    url = amqp_server.url.replace(str(amqp_server.port), str(proxy.port))
    broker = rabbit.RabbitBroker(url, logger=None, reconnect_interval=0.1)
    direct = rabbit.RabbitBroker(amqp_server.url, logger=None)
    received: asyncio.Queue[str] = asyncio.Queue()
    source = rabbit.RabbitQueue(name("kept"), durable=True)

    @broker.subscriber(source)
    async def take(text: str) -> None:
        await received.put(text)

    async def work() -> None:
        async with direct:
            await direct.connect()
            await direct.publish("before", source)
            assert await received.get() == "before"
            proxy.cut()
            await direct.publish("after", source)
            while await received.get() != "after":
                pass  # the first message is redelivered if its ack was lost

    run(broker, work)
