"""Publishing with the asyncio client: bodies, confirms, returns and transactions."""

from __future__ import annotations

import asyncio

import pytest

from minibroker_client.aio import Connection
from minibroker_client.aio.shells.threaded import ThreadedShell
from minibroker_client.exceptions import (
    EncodeError,
    MessageNacked,
    MessageReturned,
    NotFound,
    NotSupported,
)

from .running import Run


def test_bodies_are_serialized_and_compressed_as_by_the_blocking_producer(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        producer = await connection.producer(routing_key="q", compression="zlib")
        await producer.publish(
            {"a": [1, 2]}, headers={"h": "x"}, priority=3, expiration=60, reply_to="r",
            correlation_id="c", message_id="m",
        )  # fmt: skip
        message = await queue.get()
        assert message is not None
        assert message.payload == {"a": [1, 2]}
        assert message.headers["h"] == "x"
        properties = message.properties
        assert properties["expiration"] == "60000"
        assert (properties["priority"], properties["delivery_mode"]) == (3, 2)
        assert (properties["reply_to"], properties["correlation_id"]) == ("r", "c")

    run(test)


def test_a_body_may_be_bytes_or_of_a_content_type(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        await channel.declare_exchange("e", "fanout")
        await queue.bind("e")
        producer = await connection.producer("e", serializer="msgpack")
        await producer.publish(b"raw", serializer="raw")
        await producer.publish("<x/>", content_type="text/xml", delivery_mode=1)
        await producer.publish([1, 2])
        raw, xml, packed = [await queue.get() for _ in range(3)]
        assert raw is not None
        assert xml is not None
        assert packed is not None
        assert raw.payload == b"raw"
        assert (xml.content_type, xml.body) == ("text/xml", b"<x/>")
        assert xml.properties["delivery_mode"] == 1
        assert packed.payload == [1, 2]

    run(test)


def test_unencodable_bodies_and_unknown_arguments_are_rejected(run: Run) -> None:
    async def test(connection: Connection) -> None:
        producer = await connection.producer(routing_key="q")
        with pytest.raises(EncodeError):
            await producer.publish({1, 2})
        with pytest.raises(TypeError, match="colour"):
            await producer.publish("x", colour="red")

    run(test)


def test_a_publish_returns_when_it_is_confirmed(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        await channel.publish("", "q", b"x", {"delivery_mode": 2, "headers": {"a": 1}})
        message = await queue.get()
        assert message is not None
        assert (message.body, message.headers, message.left) == (b"x", {"a": 1}, 0)  # type: ignore[attr-defined]  # got by `get`
        message.ack()
        assert await queue.get() is None

    run(test)


def test_many_publishes_at_a_time_keep_their_order(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        await channel.declare_queue("q")
        await asyncio.gather(*(channel.publish("", "q", b"%d" % n) for n in range(60)))
        got = await asyncio.gather(*(channel.get("q", no_ack=True) for _ in range(60)))
        assert [each and each.body for each in got] == [b"%d" % n for n in range(60)]

    run(test)


def test_a_nack_is_raised_by_its_publish(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        full = {"x-max-length": 1, "x-overflow": "reject-publish"}
        if isinstance(connection.shell, ThreadedShell):
            with pytest.raises(NotSupported):
                await channel.declare_queue("q", arguments=full)
            return
        await channel.declare_queue("q", arguments=full)
        results = await asyncio.gather(
            *(channel.publish("", "q", b"%d" % n) for n in range(3)), return_exceptions=True
        )
        assert [type(each) for each in results] == [type(None), MessageNacked, MessageNacked]

    run(test)


def test_a_return_is_raised_by_its_publish(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        await channel.declare_queue("q")
        results = await asyncio.gather(
            channel.publish("", "q", b"1", mandatory=True),
            channel.publish("", "nowhere", b"2", mandatory=True),
            channel.publish("", "q", b"3", mandatory=True),
            return_exceptions=True,
        )
        assert [type(each) for each in results] == [type(None), MessageReturned, type(None)]
        told: list[MessageReturned] = []
        channel.on_return = told.append
        await channel.publish("", "nowhere", b"4", mandatory=True)
        assert told[0].routing_key == "nowhere"

    run(test)


def test_a_channel_without_confirms_does_not_wait(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel(confirm=False)
        queue = await channel.declare_queue("q")
        await channel.publish("", "q", b"x")
        while await queue.get(no_ack=True) is None:
            await asyncio.sleep(0)

    run(test)


def test_publishing_to_a_missing_exchange_raises(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        with pytest.raises(NotFound, match="no exchange"):
            await channel.publish("nowhere", "q", b"x")

    run(test)


def test_mutable_values_are_sent_as_they_were_at_publish(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q")
        body = bytearray(b"12345678")
        sending = asyncio.create_task(channel.publish("", "q", body))
        await asyncio.sleep(0)
        body[:] = b"changed"
        await sending
        await channel.publish("", "q", memoryview(b"12345678").cast("i"))
        for _ in range(2):
            message = await queue.get(no_ack=True)
            assert message is not None
            assert message.body == b"12345678"

    run(test)


def test_a_transaction_publishes_at_its_commit(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel(confirm=False)
        queue = await channel.declare_queue("q")
        if isinstance(connection.shell, ThreadedShell):
            with pytest.raises(NotSupported):
                await channel.tx_select()
            return
        await channel.tx_select()
        await channel.publish("", "q", b"1")
        await channel.tx_rollback()
        await channel.publish("", "q", b"2")
        assert await queue.get() is None
        await channel.tx_commit()
        message = await queue.get()
        assert message is not None
        assert message.body == b"2"

    run(test)


def test_each_of_many_returns_is_raised(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        results = await asyncio.gather(
            *(channel.publish("", "nowhere", b"%d" % n, mandatory=True) for n in range(600)),
            return_exceptions=True,
        )
        assert {type(each) for each in results} == {MessageReturned}

    run(test)


def test_an_unawaited_return_is_not_raised_by_a_later_publish(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        given_up = asyncio.create_task(channel.publish("", "q", b"x", mandatory=True))
        await asyncio.sleep(0)
        given_up.cancel()
        await asyncio.wait([given_up])
        if not given_up.cancelled():
            assert isinstance(given_up.exception(), MessageReturned)
        await channel.declare_queue("q")
        await channel.publish("", "q", b"x", mandatory=True)

    run(test)


def test_returns_that_differ_only_in_headers_are_distinguished(run: Run) -> None:
    async def test(connection: Connection) -> None:
        channel = await connection.channel()
        queue = await channel.declare_queue("q", durable=True)
        await channel.declare_exchange("e", "headers")
        await queue.bind("e", arguments={"to": "q"})
        both = [{"headers": {"to": to}, "delivery_mode": 2} for to in ("q", "nowhere")]
        results = await asyncio.gather(
            *(channel.publish("e", "", b"x", each, mandatory=True) for each in both),
            return_exceptions=True,
        )
        assert [type(each) for each in results] == [type(None), MessageReturned]

    run(test)
