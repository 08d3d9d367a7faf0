"""The client registry in the topology bucket, and users whose permissions exclude it."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from minibroker_client.backends.nats import NatsDriver
from minibroker_client.backends.nats.streams import bucket_name
from minibroker_client.remote.driver import RegistryUnavailable

from ....support.waiting import wait_until
from ..drivers import bodies, declare, lease, outgoing, put
from .conftest import address_at

if TYPE_CHECKING:
    from minibroker_client.transport.base import Address

    from .conftest import ConfiguredServer, OpenDriver, PlainClient

ONE, OTHER = "1" * 16, "2" * 16


def test_records_are_shared_replaced_and_removed(open_driver: OpenDriver) -> None:
    writer, reader = open_driver().registry, open_driver().registry
    writer.register(ONE, "old", 60)
    writer.register(ONE, "new", 60)
    writer.register(OTHER, "", 60)
    assert reader.load() == open_driver().registry.load() == {ONE: "new", OTHER: ""}
    writer.unregister(ONE)
    assert reader.load() == {OTHER: ""}


def test_a_record_expires_after_its_own_lifetime(open_driver: OpenDriver) -> None:
    writer, reader = open_driver().registry, open_driver(lease=0.001).registry
    writer.register(ONE, "", 600)
    writer.register(OTHER, "", 0.01)
    wait_until(lambda: OTHER not in reader.load())
    assert reader.load() == {ONE: ""}


@pytest.mark.parametrize("seconds", [0, 30])
def test_a_record_has_a_ttl_and_is_not_a_topology_change(
    driver: NatsDriver, plain_client: PlainClient, seconds: int
) -> None:
    version = driver.topology.version()
    driver.registry.register(ONE, "", seconds)
    assert (driver.topology.version(), driver.topology.load()) == (version, {})
    stored = plain_client.get(f"KV_{bucket_name(driver.prefix)}", 1)
    assert stored.headers == {"Nats-TTL": str(seconds + 60)}


def test_a_bucket_without_ttls_has_no_registry_but_stores_the_topology(
    open_driver: OpenDriver, plain_client: PlainClient, address: Address
) -> None:
    bucket = bucket_name(address.options["prefix"])
    settings = {"max_msgs_per_subject": 1, "allow_rollup_hdrs": True}
    subjects = [f"$KV.{bucket}.>"]
    plain_client.call(
        plain_client.stream.add_stream(name=f"KV_{bucket}", subjects=subjects, **settings)
    )
    driver = open_driver()
    with pytest.raises(RegistryUnavailable, match="does not allow message TTLs"):
        driver.registry.register(ONE, "", 60)
    driver.topology.add("k", "v")
    driver.topology.remove(["k"])
    assert driver.topology.load() == {}


def test_a_full_bucket_makes_the_registry_unavailable(open_driver: OpenDriver) -> None:
    with pytest.raises(RegistryUnavailable, match="maximum bytes exceeded"):
        open_driver(max_bytes=200).registry.register(ONE, "x" * 200, 60)


def test_users_with_narrow_permissions_keep_working(server: ConfiguredServer) -> None:
    denied = {
        "worker": ["$KV.>", "$JS.API.STREAM.MSG.GET.>", "$JS.API.STREAM.CREATE.>"],
        "reader": ["$KV.>"],
        "publisher": ["$JS.API.STREAM.INFO.minibroker+q", "$JS.API.STREAM.CREATE.>"],
    }
    inbox = ["_INBOX.*", "_INBOX.*.*"]
    users = [
        {"user": name, "password": "p", "permissions": {"pub": {"deny": subjects}, "sub": inbox}}
        for name, subjects in denied.items()
    ]
    server.configure(authorization={"users": [{"user": "admin", "password": "p"}, *users]})
    server.start()

    def connect(user: str) -> closing[NatsDriver]:
        return closing(NatsDriver(address_at(server.port, f"{user}:p@")))

    with connect("admin") as admin:
        declare(admin)
    for user in ("worker", "reader"):
        with connect(user) as driver:
            declare(driver, arguments={"x-message-ttl": 600_000})
            with pytest.raises(RegistryUnavailable, match="permissions violation"):
                driver.registry.register(ONE, "", 60)
            driver.put([outgoing(b"expired")._replace(expires=1), outgoing(b"kept")])
            expired = driver.lease_expired("q", 9, 2).leased
            kept = driver.lease([("q", 9)], 5)
            assert (bodies(expired), bodies(kept)) == ([b"expired"], [b"kept"])
            driver.ack(expired + kept)
    with connect("publisher") as driver, connect("admin") as admin:
        declare(driver)
        put(driver, b"job")
        assert bodies(lease(admin)) == [b"job"]
