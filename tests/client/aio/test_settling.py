"""The properties of an `IncomingMessage` and the ways to settle it."""

from __future__ import annotations

import asyncio

import pytest

from minibroker_client.aio import Connection

from .running import Run


def test_amqps_properties_are_attributes(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        await channel.default_exchange.publish(
            1, "q", reply_to=queue, correlation_id="c", message_id="m", type="t", app_id="a",
            priority=3, expiration=60,
        )  # fmt: skip
        message = await queue.get()
        assert message is not None
        assert (message.reply_to, message.correlation_id, message.message_id) == ("q", "c", "m")
        assert (message.type, message.app_id, message.user_id) == ("t", "a", None)
        assert (message.priority, message.expiration, message.delivery_mode) == (3, "60000", 2)
        assert (message.exchange, message.routing_key, message.redelivered) == ("", "q", False)
        assert message.timestamp is None

    run(test)


def test_process_acks_or_rejects_its_message(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")

        async def processed(raised: type[BaseException] | None, **how: bool) -> bool:
            await queue.purge()
            await channel.publish("", "q", b"x")
            message = await queue.get()
            assert message is not None
            try:
                async with message.process(**how) as same:
                    assert same is message
                    if raised is not None:
                        raise raised
            except KeyError, asyncio.CancelledError:
                pass
            again = await queue.get()
            if again is not None and how.get("reject_on_redelivered"):
                with pytest.raises(KeyError):
                    async with again.process(**how):
                        raise KeyError
                return await queue.get() is not None
            return again is not None

        assert not await processed(None)
        assert not await processed(KeyError)
        assert await processed(KeyError, requeue=True)
        assert not await processed(KeyError, requeue=True, reject_on_redelivered=True)
        assert await processed(asyncio.CancelledError)

    run(test)


def test_a_block_may_settle_its_message_itself(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for no_ack in (False, True):
            await channel.publish("", "q", b"x")
            message = await queue.get(no_ack)
            assert message is not None
            async with message.process(ignore_processed=True):
                message.ack()
        assert await queue.get() is None

    run(test)


def test_settling_is_done_when_it_returns_and_may_be_awaited(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        for settle in ("ack", "reject", "requeue"):
            await channel.publish("", "q", b"1")
            message = await queue.get()
            assert await getattr(message, settle)() is None
            assert message.acknowledged
        settled = await queue.get(no_ack=True)
        assert await settled.ack() is None

    run(test)
