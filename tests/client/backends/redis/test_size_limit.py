"""Messages near the server's limit for one value."""

import pytest

from minibroker_client import Connection
from minibroker_client.backends.redis import RedisDriver
from minibroker_client.remote.driver import MIB
from minibroker_client.transport.base import Address

from ....support.servers.clusters.redis import ManagedRedis
from ..drivers import bodies, declare, lease, outgoing, put

LIMITS = [
    ["proto-max-bulk-len 1mb"],
    ["proto-max-bulk-len 1mb", "user default on nopass ~* +@all -config"],
    ["client-query-buffer-limit 1mb"],
]


@pytest.fixture(scope="module", params=LIMITS, ids=["value", "without CONFIG", "buffer"])
def server(third_party_server, tmp_path_factory, request):
    with ManagedRedis(tmp_path_factory.mktemp("limit") / "redis", *request.param) as server:
        yield server


@pytest.fixture
def address(server):
    server.admin.flushall()
    return Address("redis", server.host, server.port, options={"prefix": "test"})


@pytest.mark.sample(3)
def test_only_the_messages_above_the_servers_limit_are_rejected(server, with_queue):
    driver, fits = with_queue(), bytes(700_000)
    large_body, large_header = outgoing(bytes(MIB + 1)), outgoing(headers={"a": "x" * MIB})
    refused = driver.put([large_body, outgoing(fits), large_header]).refused
    assert [each.place for each in refused] == [0, 2]
    (alone,) = driver.put([large_body]).refused
    assert server.settings[0].split()[0] in alone.reason
    assert bodies(lease(driver)) == [fits]


def test_the_brokers_own_limit_does_not_apply(third_party_server, tmp_path):
    with ManagedRedis(tmp_path / "redis") as server, Connection(server.url) as connection:
        queue = connection.SimpleQueue("q")
        queue.put(bytes(17 * MIB))
        assert len(queue.get(timeout=60).body) == 17 * MIB


def test_large_messages_are_leased_one_at_a_time(third_party_server, tmp_path):
    with ManagedRedis(tmp_path / "redis") as server:
        driver = RedisDriver(Address("redis", server.host, server.port))
        declare(driver)
        put(driver, *[bytes(8 * MIB)] * 2)
        assert len(lease(driver)) == 1
        driver.close()
