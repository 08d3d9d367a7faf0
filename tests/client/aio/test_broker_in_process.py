"""The asyncio client with an in-process broker."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker.model.flow_control import DISK, MEMORY
from minibroker_client import aio
from minibroker_client.exceptions import (
    NotAllowed,
    NotFound,
    PublisherBlocked,
    PublisherRefused,
    RecoverableConnectionError,
)

from ...support.counting import calls


def test_messages_from_other_threads_wake_the_loop(real_broker: Broker) -> None:
    async def main() -> None:
        async with asyncio.timeout(100), aio.connect(real_broker) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")

            def publish() -> None:
                inside = real_broker.connect().channel()
                for _ in range(100):
                    inside.publish("", "q", b"x")

            thread = threading.Thread(target=publish)
            thread.start()
            got = 0
            async with queue.iterator(no_ack=True) as messages:
                async for _ in messages:
                    got += 1
                    if got == 100:
                        break
            thread.join()

    asyncio.run(main())


def test_a_broker_that_is_closed_ends_the_connection(real_broker: Broker) -> None:
    async def main() -> None:
        connection = await aio.connect(real_broker)
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        async with queue.iterator() as messages:
            waiting = asyncio.ensure_future(anext(messages))
            await asyncio.sleep(0)
            real_broker.close()
            with pytest.raises(RecoverableConnectionError):
                await waiting
        with pytest.raises(RecoverableConnectionError):
            await channel.publish("", "q", b"x")
        assert not connection.connected
        await connection.close()

    asyncio.run(main())


def test_a_missing_virtual_host_raises(real_broker: Broker) -> None:
    async def main() -> None:
        with pytest.raises(NotAllowed):
            await aio.connect(real_broker, virtual_host="x")

    asyncio.run(main())


def test_named_memory_brokers_are_shared_with_other_connections() -> None:
    async def main() -> None:
        async with aio.connect("memory://shared") as one, aio.connect("memory://shared") as other:
            await (await one.channel()).declare_queue("q")
            await (await other.channel()).declare_queue("q", passive=True)

    asyncio.run(main())


def test_an_alarm_blocks_publishers_but_not_the_loop(
    real_broker: Broker,
) -> None:
    gate, guard = real_broker._model.flow_control, real_broker._model.lock

    async def main() -> None:
        async with asyncio.timeout(100), aio.connect(real_broker) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            with guard:
                gate.block(MEMORY, lambda: "full")
            with pytest.raises(PublisherBlocked, match="low on memory: full"):
                await channel.publish("", "q", b"x", timeout=0.01)
            waiting = asyncio.ensure_future(channel.publish("", "q", b"y"))
            await asyncio.sleep(0.01)
            assert not waiting.done()
            with guard:
                gate.unblock(MEMORY)
            await waiting
            message = await queue.get()
            assert message is not None
            assert message.body == b"y"

    asyncio.run(main())


def test_a_blocked_publisher_fails_when_the_connection_closes(real_broker: Broker) -> None:
    gate, guard = real_broker._model.flow_control, real_broker._model.lock

    async def main() -> None:
        async with asyncio.timeout(100), aio.connect(real_broker) as connection:
            channel = await connection.channel()
            with guard:
                gate.block(MEMORY, lambda: "full")
            calls = [asyncio.create_task(channel.publish("", "q", b"x")) for _ in range(2)]
            await asyncio.sleep(0.01)
            await connection.close()
            for call in (*calls, channel.publish("", "q", b"x")):
                with pytest.raises(RecoverableConnectionError, match="closed"):
                    await call
            with guard:
                gate.unblock(MEMORY)

    asyncio.run(main())


def test_publishers_fail_immediately_when_blocked_permanently(real_broker: Broker) -> None:
    gate, guard = real_broker._model.flow_control, real_broker._model.lock

    async def main() -> None:
        async with asyncio.timeout(100), aio.connect(real_broker) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            with guard:
                gate.block(DISK, lambda: "")
            waiting = asyncio.ensure_future(channel.publish("", "q", b"x"))
            await asyncio.sleep(0.01)
            with guard:
                gate.block(DISK, lambda: "the log has ended", permanent=True)
            for publishing in (waiting, channel.publish("", "q", b"y")):
                with pytest.raises(PublisherRefused, match="the log has ended"):
                    await publishing

    asyncio.run(main())


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("routing_key", ["q", "nowhere"])
def test_a_publish_costs_no_more_among_many_that_wait(tmp_path: Path, routing_key: str) -> None:
    async def publish(count: int) -> None:
        async with asyncio.timeout(100), aio.connect(f"file://{tmp_path}") as connection:
            channel = await connection.channel()
            await channel.declare_queue("q", durable=True)
            await asyncio.gather(
                *(
                    channel.publish("", routing_key, b"%d" % n, {"delivery_mode": 2}, True)
                    for n in range(count)
                ),
                return_exceptions=True,
            )

    def checks_per_publish(count: int) -> float:
        called = calls(lambda: asyncio.run(publish(count)))
        return sum(name.startswith(("LocalShell.", "Returns.")) for name in called) / count

    assert checks_per_publish(2000) < 1.2 * checks_per_publish(500)


@pytest.mark.parametrize("ends", ["channel", "error", "connection"])
def test_a_wait_for_a_confirm_fails_when_none_can_arrive(real_broker: Broker, ends: str) -> None:
    async def main() -> None:
        async with asyncio.timeout(100), aio.connect(real_broker) as connection:
            channel = await connection.channel()
            channel._transport.publish_tracker.published(1)  # as if its commit were slow
            waiting = asyncio.create_task(connection._shell.confirmed(channel._transport, 1))
            await asyncio.sleep(0.01)
            if ends == "error":
                with pytest.raises(NotFound):
                    await channel.declare_queue("nowhere", passive=True)
            else:
                await (channel if ends == "channel" else connection).close()
            with pytest.raises(RecoverableConnectionError, match="closed"):
                await waiting

    asyncio.run(main())
