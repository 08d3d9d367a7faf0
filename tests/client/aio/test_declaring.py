"""The `Exchange` and `Queue` objects of the asyncio client."""

from __future__ import annotations

from minibroker_client.aio import Connection

from .running import Run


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
        assert await queue.delete() == 1

    run(test)
