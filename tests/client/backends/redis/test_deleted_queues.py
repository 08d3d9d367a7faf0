"""Mandatory publishes to a queue that another client has deleted since the previous publish."""

from __future__ import annotations

import pytest

from minibroker_client import Connection, aio
from minibroker_client.exceptions import MessageReturned
from minibroker_client.settings.sqs_arguments import DELAY_HEADER

from ....support.waiting import TIMEOUT
from ..conformance import backend_of


@pytest.fixture
def url(address):
    return f"redis://{address.hostname}:{address.port}?prefix={address.options['prefix']}"


@pytest.fixture
def other(url, layout):
    """Yield the channel of a client that has declared `q` and bound it to `amq.fanout`."""
    with Connection(url) as connection:
        channel = connection.default_channel
        channel.queue_declare("q", auto_delete=False, arguments={"x-redis-layout": layout})
        channel.queue_bind("q", "amq.fanout")
        yield channel


@pytest.fixture(params=["", "&confirm_window=10"])
def connection(url, other, request):
    with Connection(f"{url}&confirm_publish=true{request.param}") as connection:
        publish(connection)
        yield connection


def publish(connection, mandatory=True, **options):
    producer = connection.Producer()
    producer.publish("job", "q", mandatory=mandatory, **options)
    producer.channel.wait_for_confirms()


@pytest.mark.parametrize("options", [{}, {"exchange": "amq.fanout"}, {"timeout": TIMEOUT}])
def test_a_mandatory_message_is_returned(connection, other, options):
    other.queue_delete("q")
    with pytest.raises(MessageReturned):
        publish(connection, **options)


@pytest.mark.asyncio
async def test_a_mandatory_message_is_returned_with_asyncio(url, other):
    async with await aio.connect(url) as connection:
        channel = await connection.channel()
        await channel.publish("", "q", b"job", mandatory=True)
        other.queue_delete("q")
        with pytest.raises(MessageReturned):
            await channel.publish("", "q", b"job", mandatory=True)


def test_other_messages_are_dropped(connection, other):
    other.queue_delete("q")
    publish(connection, mandatory=False)


def test_a_message_that_reaches_a_new_queue_is_not_returned(connection, other):
    other.queue_delete("q")
    other.queue_declare("new", auto_delete=False)
    other.queue_bind("new", "amq.fanout")
    publish(connection, exchange="amq.fanout")
    assert other.queue_purge("new") == 1


@pytest.mark.parametrize("options", [{}, {"headers": {DELAY_HEADER: 60}}])
def test_a_mandatory_message_is_returned_if_the_topology_changes_again(
    connection, other, options, monkeypatch
):
    topology = backend_of(connection).driver.topology
    catch_up = topology.catch_up

    def declare_first():
        other.queue_declare("unrelated", auto_delete=False)
        return catch_up()

    other.queue_delete("q")
    monkeypatch.setattr(topology, "catch_up", declare_first)
    with pytest.raises(MessageReturned):
        publish(connection, **options)


def test_a_message_that_was_stored_before_the_deletion_is_not_returned(
    connection, other, monkeypatch
):
    topology = backend_of(connection).driver.topology
    catch_up = topology.catch_up

    def delete_first():
        assert other.queue_delete("q") == 2
        return catch_up()

    other.queue_declare("unrelated", auto_delete=False)
    monkeypatch.setattr(topology, "catch_up", delete_first)
    publish(connection)
