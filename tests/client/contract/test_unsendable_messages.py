"""A message that the broker cannot accept fails alone, and the others arrive once."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from minibroker_client import JobClient, aio
from minibroker_client.exceptions import (
    MessageReturned,
    NotFound,
    PreconditionFailed,
    RecoverableConnectionError,
)
from minibroker_client.network.protocol import publishing

TOO_MANY_VALUES = {"ids": [None] * 70_000}
over_a_socket = pytest.mark.parametrize("endpoint", ["amqp", "minibroker", "shared"], indirect=True)
asyncio_only = pytest.mark.parametrize("client", ["asyncio"], indirect=True)


@over_a_socket
@pytest.mark.parametrize(
    ("body", "headers"), [(b"", TOO_MANY_VALUES), (bytes(200_000), None)], ids=["headers", "body"]
)
def test_a_message_that_would_close_the_connection_is_not_sent(
    channel, endpoint, monkeypatch, body, headers
):
    monkeypatch.setattr(publishing, "MAX_BODY_SIZE", 100_000)
    with pytest.raises(ValueError, match=r"more than 65536 values|the limit is 100000"):
        channel.publish("", "q", body, {"headers": headers})
    channel.publish("", "q", b"1", {"headers": {"long": "x" * 70_000}})
    assert endpoint.take_all("q") == [b"1"]


@pytest.mark.parametrize("endpoint", ["shared"], indirect=True)
def test_a_job_with_too_many_header_values_is_not_sent(endpoint):
    with JobClient(endpoint.url, transport_options={"fsync": "never"}) as jobs:
        with pytest.raises(ValueError, match="more than 65536 values"):
            jobs.send("q", b"0", headers=TOO_MANY_VALUES)
        jobs.send("q", b"1")
    assert endpoint.take_all("q") == [b"1"]


@asyncio_only
@pytest.mark.needs(lease=False)
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"exchange": "missing"}, NotFound),
        ({"expiration": -1}, PreconditionFailed),
        ({"headers": {"CC": 5}}, PreconditionFailed),
    ],
    ids=["exchange", "expiration", "header"],
)
def test_tasks_that_share_a_channel_are_not_failed(client, channel, endpoint, options, expected):
    publish = aio.Producer(channel.real, routing_key="q").publish
    bodies = [b"%d" % number for number in range(8)]

    async def publish_all(some):
        calls = [*map(publish, some[:2]), publish(b"bad", **options), *map(publish, some[2:])]
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(outcomes.pop(2), expected)
        assert not any(outcomes)

    client.call(publish_all, bodies[:4])
    client.call(publish_all, bodies[4:])
    assert sorted(endpoint.take_all("q")) == bodies


@asyncio_only
def test_concurrent_publishes_keep_their_order_if_some_are_cancelled(client, channel, endpoint):
    channel.bind_queue("q", "amq.direct", "q")
    exchanges = ["", "", "amq.direct", "", "amq.direct", ""]

    async def publish_all():
        tasks = [
            asyncio.create_task(channel.real.publish(exchange, "q", b"%d" % number))
            for number, exchange in enumerate(exchanges)
        ]
        tasks[2].cancel()
        asyncio.get_running_loop().call_soon(tasks[4].cancel)
        await asyncio.wait(tasks)

    client.call(publish_all)
    assert [each for each in endpoint.take_all("q") if each != b"4"] == [b"0", b"1", b"3", b"5"]
    assert not channel.real._gate.active


@pytest.mark.parametrize("client", ["blocking"], indirect=True)
@pytest.mark.parametrize("endpoint", ["memory", "file", "shared", "amqp"], indirect=True)
def test_a_publish_survives_another_threads_channel_error(connection, endpoint, monkeypatch):
    channel = connection.real.channel()
    channel.declare_queue("q", durable=True)
    channel.publish("", "q", b"1")
    raw = channel._transport
    publish = raw.publish

    def after_another_threads_error(*message):
        monkeypatch.undo()
        channel._on_state_change()
        with ThreadPoolExecutor() as threads, pytest.raises(NotFound):
            threads.submit(channel.declare_queue, "missing", passive=True).result()
        return publish(*message)

    monkeypatch.setattr(type(raw), "publish", staticmethod(after_another_threads_error))
    channel._on_state_change()
    channel.publish("", "q", b"2")
    assert endpoint.take_all("q") == [b"1", b"2"]


@pytest.mark.parametrize("client", ["blocking"], indirect=True)
def test_a_rejection_does_not_close_a_channel_that_threads_share(channel, endpoint):
    channel.publish("", "q", b"1")
    with ThreadPoolExecutor() as threads, pytest.raises(NotFound):
        threads.submit(channel.publish, "missing", "q", b"bad").result()
    assert not channel.real._transport.closed
    channel.publish("amq.direct", "unbound", b"event")
    channel.publish("", "q", b"2")
    assert endpoint.take_all("q") == [b"1", b"2"]


@pytest.mark.parametrize("client", ["asyncio"], indirect=True)
def test_a_publish_does_not_hide_that_an_error_has_ended_the_consumers(channel):
    channel.consume("q", lambda _: None)
    with pytest.raises(NotFound):
        channel.publish("missing", "q", b"bad")
    with pytest.raises(RecoverableConnectionError, match="the channel is closed"):
        channel.publish("", "q", b"1")


@pytest.mark.core
@pytest.mark.parametrize("client", ["blocking"], indirect=True)
def test_a_second_threads_first_message_to_an_exchange_is_returned(channel):
    channel.publish("", "q", b"1")
    with ThreadPoolExecutor() as threads, pytest.raises(MessageReturned):
        threads.submit(channel.publish, "amq.direct", "unbound", b"2", mandatory=True).result()
