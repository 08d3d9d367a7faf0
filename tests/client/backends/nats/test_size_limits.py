"""Large messages on a server with a `max_payload` of 64 MiB."""

from contextlib import closing

import pytest

from minibroker_client import Connection
from minibroker_client.backends.nats import NatsDriver
from minibroker_client.backends.nats.streams import MAX_STORED_BYTES, stream_names
from minibroker_client.remote.driver import TooLarge

from ....support.waiting import TIMEOUT
from ..drivers import declare, outgoing
from .conftest import PlainClient, address_at


@pytest.fixture(autouse=True)
def _start_server(server):
    server.configure(max_payload=64 << 20)
    server.start()


@pytest.mark.full
def test_a_message_near_the_storage_limit_is_delivered(server):
    body = bytes(MAX_STORED_BYTES - 1024)
    with Connection(server.url) as connection:
        queue = connection.SimpleQueue("q")
        queue.put(body)
        assert len(queue.get(timeout=TIMEOUT).body) == len(body)


def test_properties_count_toward_the_storage_limit(server):
    with closing(NatsDriver(address_at(server.port))) as driver:
        declare(driver)
        assert driver.features.max_message_size == MAX_STORED_BYTES
        [refused] = driver.put([outgoing(bytes(MAX_STORED_BYTES))]).refused
    assert "JetStream stores at most" in refused.reason


def test_a_message_above_an_operators_max_msg_size_is_too_large(server):
    address = address_at(server.port)
    with closing(NatsDriver(address)) as driver, closing(PlainClient(server.url)) as operator:
        declare(driver)
        name = stream_names("q", address.options.get("prefix", "minibroker")).stream
        config = operator.call(operator.stream.stream_info(name)).config
        operator.call(operator.stream.update_stream(config, max_msg_size=1000))
        [refused] = driver.put([outgoing(bytes(2000)), outgoing(b"small")]).refused
    assert isinstance(refused, TooLarge)
