"""Timestamps up to the year 9999 work, although the C library's range ends in 3001 on Windows."""

from datetime import UTC, datetime

import pytest

from minibroker import Broker
from minibroker.common.unix_time import utc_datetime
from minibroker.management import serve
from minibroker_client import Connection

from ..management.api_client import ApiClient

NEVER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
SECONDS = 253_402_300_799


@pytest.mark.parametrize("year", [1, 1969, 1970, 2039, 3002, 9999])
def test_unix_time_converts_in_every_year(year):
    expected = datetime(year, 6, 1, 12, 30, 15, 500_000, tzinfo=UTC)
    assert utc_datetime(expected.timestamp()) == expected


@pytest.mark.parametrize("scheme", ["amqp", "minibroker"])
def test_a_header_and_the_property_survive_the_network_and_a_restart(scheme, tmp_path):
    def connect(broker):
        url = broker.listen("127.0.0.1", 0).url.replace("amqp", scheme, 1)
        return Connection(url, transport_options={"confirm_publish": True})

    with Broker(data=tmp_path) as broker, connect(broker) as connection:
        connection.SimpleQueue("q").put("offer", headers={"until": NEVER}, timestamp=SECONDS)
    with Broker(data=tmp_path) as broker, connect(broker) as connection:
        message = connection.SimpleQueue("q").get_nowait()
    assert message.headers["until"] == message.properties["timestamp"] == NEVER


def test_the_http_api_accepts_the_property():
    with Broker() as broker, Connection(broker.listen("127.0.0.1", 0).url) as connection:
        queue = connection.SimpleQueue("q")
        body = {"routing_key": "q", "payload": "offer", "payload_encoding": "string"}
        body["properties"] = {"timestamp": SECONDS}
        ApiClient(serve(broker, "127.0.0.1", 0).url)("POST", "/exchanges/%2F/q/publish", body)
        assert queue.get_nowait().properties["timestamp"] == NEVER
