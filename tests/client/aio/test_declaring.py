"""The `Exchange` and `Queue` objects of the asyncio client."""

from __future__ import annotations

import pytest

from minibroker_client import Exchange, Queue, aio, binding
from minibroker_client.aio import Connection
from minibroker_client.exceptions import NotFound, PreconditionFailed

from .running import Run, run_async


def test_exchanges_are_objects_to_publish_to_and_bind(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        inner = await channel.declare_exchange("inner", "fanout")
        outer = await channel.declare_exchange("outer", "topic")
        queue = await channel.declare_queue("q")
        await inner.bind(outer, "a.*")
        await queue.bind(inner)
        await outer.publish({"a": 1}, "a.b")
        message = await queue.get()
        assert message is not None
        assert (message.payload, message.exchange) == ({"a": 1}, "outer")
        message.ack()
        await queue.unbind(inner)
        await inner.unbind(outer, "a.*")
        await inner.publish(2)
        assert await queue.get() is None
        await outer.delete()
        assert repr(inner) == "<Exchange 'inner'>"
        assert repr(queue) == "<Queue 'q'>"
        await channel.default_exchange.publish(3, "q")
        assert await queue.delete(if_unused=False, if_empty=False) == 1

    run(test)


def test_a_queue_binds_with_its_name_and_is_deleted_only_when_empty(run):
    async def test(connection):
        channel = await connection.channel()
        shop, queue = await channel.declare_exchange("shop"), await channel.declare_queue("q")
        await queue.bind(shop)
        await shop.publish(1, "q", mandatory=True)
        with pytest.raises(PreconditionFailed, match="empty"):
            await (await (await connection.channel()).get_queue("q")).delete()
        await queue.unbind(shop)
        await shop.publish(2, "q")
        assert await queue.purge() == 1
        await queue.delete()
        with pytest.raises(NotFound):
            await channel.get_queue("q")

    run(test)


@pytest.mark.parametrize("known", ["declared", "by default", "not declared"])
def test_deleting_a_quorum_queue_names_the_arguments_to_pass(real_broker, known):
    async def test():
        arguments = None if known == "by default" else {"x-queue-type": "quorum"}
        if known == "by default":
            real_broker.describe_vhost("/", default_queue_type="quorum")
        async with aio.connect(real_broker) as connection, aio.connect(real_broker) as other:
            queue = await (await connection.channel()).declare_queue("q", arguments=arguments)
            if known == "not declared":
                queue = await (await other.channel()).get_queue("q")
            with pytest.raises(ValueError, match="if_unused=False and if_empty=False"):
                await queue.delete()
            await queue.delete(if_unused=False, if_empty=False)

    run_async(test)


def test_the_channel_declares_queue_and_exchange_objects(run):
    shop, audit, dead = Exchange("shop", "topic"), Exchange("audit"), Exchange("dead", "fanout")
    bindings = [binding(shop, "order.*"), binding(audit, "all")]
    orders = Queue("orders", bindings, dead_letter_exchange=dead)

    async def test(connection):
        channel = await connection.channel()
        queue = await channel.declare_queue(orders)
        failed = await channel.declare_queue(Queue("failed", dead))
        await (await channel.declare_exchange(shop)).publish(1, "order.new")
        await (await channel.get_exchange("audit")).publish(2, "all")
        await (await queue.get()).reject()
        assert (await queue.get()).payload == 2
        assert (await anext(aiter(failed))).payload == 1
        with pytest.raises(TypeError, match="constructor"):
            await channel.declare_queue(orders, durable=False)

    run(test)
