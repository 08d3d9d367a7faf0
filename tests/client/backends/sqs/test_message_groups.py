"""The `MessageGroupId` and `MessageDeduplicationId` arguments of `publish`."""

from __future__ import annotations

import asyncio

import pytest
from botocore.client import BaseClient

from minibroker_client import Connection, aio

IDS = {"MessageGroupId": "tenant-7", "MessageDeduplicationId": "order-1"}


@pytest.fixture
def sent(monkeypatch):
    """Record the group and deduplication ID of each message that is sent to SQS."""
    found, call = [], BaseClient._make_api_call

    def record(client, operation, arguments):
        if operation == "SendMessageBatch":
            found.extend(tuple(map(entry.get, IDS)) for entry in arguments["Entries"])
        return call(client, operation, arguments)

    monkeypatch.setattr(BaseClient, "_make_api_call", record)
    return found


def publish_blocking(url, options, queue):
    with Connection(url, transport_options=options) as connection:
        connection.SimpleQueue(queue).put("job", **IDS)


def publish_with_asyncio(url, options, queue):
    async def main():
        async with aio.connect(url, transport_options=options) as connection:
            channel = await connection.channel()
            await channel.declare_queue(queue)
            await channel.default_exchange.publish("job", queue, **IDS)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("publish", "envelope"), [(publish_blocking, None), (publish_with_asyncio, "kombu")]
)
def test_the_ids_reach_sqs(address, url, sent, publish, envelope):
    for queue in ("q", "q.fifo"):
        publish(url, {**address.options, "envelope": envelope}, queue)
    assert sent == [("tenant-7", None), ("tenant-7", "order-1")]


def test_a_dead_letter_keeps_its_group_and_is_not_a_duplicate(address, url, sent):
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q.fifo"}
    with Connection(url, transport_options=address.options) as connection:
        queue = connection.SimpleQueue("q.fifo", queue_args=arguments)
        queue.put("job", **IDS)
        queue.get_nowait().reject()
        assert queue.get_nowait().headers["x-message-group-id"] == "tenant-7"
    assert [group for group, _ in sent] == ["tenant-7"] * 2


def test_other_transports_deliver_the_ids_as_headers():
    headers = {"own": 1}
    with Connection("memory://") as connection:
        queue = connection.SimpleQueue("message-groups")
        queue.put("job", headers=headers, **IDS)
        message = queue.get_nowait()
        message.ack()
    assert headers == {"own": 1}
    assert message.headers == {
        "own": 1,
        "x-message-group-id": "tenant-7",
        "x-message-deduplication-id": "order-1",
    }
