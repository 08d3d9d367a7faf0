"""Each backend accepts the largest body that the manual states, and rejects a larger one."""

import pytest

from minibroker_client import Connection
from minibroker_client.exceptions import MessageNacked, PreconditionFailed
from minibroker_client.remote.driver import TooLarge

from ...support.servers.shared import shared_server
from .drivers import declare, outgoing
from .namespaces import KINDS, address_of, clients_in_namespace, url_of

KIB, MIB = 1024, 1024 * 1024
TEXT, BINARY = b"x", b"\xff"
LIMITS = [
    # The server, the envelope, the body's bytes, the limit, and the part that properties may use.
    ("moto", None, TEXT, MIB, KIB),
    ("moto", None, BINARY, 768 * KIB, KIB),
    ("moto", "kombu", TEXT, 576 * KIB, KIB),
    ("mongodb", None, BINARY, 16 * MIB - 64 * KIB, 0),
    ("mongodb", "kombu", BINARY, 12 * MIB - 64 * KIB, 0),
    ("azureservicebus", None, BINARY, 256 * KIB, KIB),
    ("azureservicebus", "kombu", BINARY, 192 * KIB, KIB),
    ("nats", None, BINARY, MIB, KIB),
]


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("kind", "envelope", "byte", "limit", "reserve"), [row for row in LIMITS if row[0] in KINDS]
)
def test_the_documented_limit_holds(kind, envelope, byte, limit, reserve):
    url = url_of(shared_server(kind))
    options = address_of(url, {"envelope": envelope, "confirm_publish": True}).options
    largest = byte * (limit - reserve)
    with Connection(url, transport_options=options) as connection:
        queue = connection.SimpleQueue(options["prefix"])
        queue.put(largest)
        message = queue.get(timeout=30)
        message.ack()
        assert message.body.count(byte) == len(message.body) == len(largest)
        with pytest.raises((MessageNacked, PreconditionFailed)):
            queue.put(byte * (limit + 1))
        assert connection.connected


@pytest.mark.parametrize(
    ("kind", "size"),
    [
        row
        for row in [("moto", MIB), ("mongodb", 16 * MIB), ("azureservicebus", MIB)]
        if row[0] in KINDS
    ],
)
def test_a_driver_reports_only_the_oversized_message_as_too_large(kind, size, tmp_path):
    with clients_in_namespace(kind, tmp_path) as connect:
        driver = connect().connection.backend.driver
        declare(driver)
        refused = driver.put([outgoing(body) for body in (b"1", TEXT * size, b"3")]).refused
    assert [(type(each), each.place) for each in refused] == [(TooLarge, 1)]
