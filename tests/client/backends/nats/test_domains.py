"""JetStream domains: a hub's streams, used through a leaf node that has a domain of its own."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from minibroker_client.backends.nats import NatsDriver
from minibroker_client.remote.driver import DriverError

from ....support.ports import free_ports
from ....support.waiting import wait_until
from ..drivers import bodies, declare, lease, outgoing, put
from .conftest import ConfiguredServer, address_at

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture
def leaf(server: ConfiguredServer, tmp_path: Path) -> Iterator[ConfiguredServer]:
    """Yield a leaf node of `server`, and give `server` the domain `hub`."""
    [port] = free_ports(1)
    server.configure(jetstream={"domain": "hub"}, leafnodes={"listen": f"127.0.0.1:{port}"})
    server.start()
    (tmp_path / "leaf").mkdir()
    with closing(ConfiguredServer(tmp_path / "leaf")) as leaf:
        remotes = [{"url": f"nats://127.0.0.1:{port}"}]
        leaf.configure(jetstream={"domain": "edge"}, leafnodes={"remotes": remotes})
        leaf.start()
        yield leaf


def connect_when_linked(leaf: ConfiguredServer) -> NatsDriver:
    def connect() -> NatsDriver | None:
        try:
            return NatsDriver(address_at(leaf.port, query="domain=hub"))
        except DriverError as error:
            if "no server responds" not in str(error):
                raise
            return None

    return wait_until(connect, "the leaf node to connect to the hub")


def test_a_client_of_a_leaf_node_shares_the_hubs_queues(
    server: ConfiguredServer, leaf: ConfiguredServer
) -> None:
    with (
        closing(connect_when_linked(leaf)) as remote,
        closing(NatsDriver(address_at(server.port))) as local,
    ):
        declare(remote)
        remote.topology.add("kept", "v")
        remote.topology.add("removed", "v")
        remote.topology.remove(["removed"])
        remote.registry.register("a" * 16, "v", 60)
        assert local.registry.load() == {"a" * 16: "v"}
        assert local.topology.load() == {"kept": "v"}

        put(remote, b"1", b"2")
        remote.nack(lease(remote, 1))
        assert remote.ack(lease(remote, 1)) == []
        second = lease(local)
        assert (bodies(second), local.ack(second)) == ([b"2"], [])

        remote.put([outgoing()._replace(expires=3)])
        assert remote.lease_expired("q", 9, 2).leased == []
        assert [each.deliveries for each in lease(remote)] == [0]

        large = b"x" * 1_000_000  # larger than max_payload when the API encodes it in base64
        declare(remote, "large")
        remote.put([outgoing(large, "large")._replace(expires=1)])
        with pytest.raises(DriverError, match="leaf node"):
            remote.lease_expired("large", 9, 2)
        declare(remote, "large", {"x-message-ttl": 1})
        assert bodies(remote.lease_expired("large", 9, 2).leased) == [large]


def test_an_unknown_domain_is_named(server: ConfiguredServer) -> None:
    server.configure(jetstream={"domain": "hub"})
    server.start()
    NatsDriver(address_at(server.port, domain="hub")).close()
    with pytest.raises(DriverError, match="no server responds for the JetStream domain 'other'"):
        NatsDriver(address_at(server.port, domain="other"))
    with pytest.raises(ValueError, match="option domain cannot contain"):
        NatsDriver(address_at(server.port, domain="a b"))
