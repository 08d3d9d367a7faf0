"""Connecting to MongoDB: URLs and options."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import dns.name
import dns.resolver
import pymongo
import pytest
from pymongo.monitoring import CommandListener

from minibroker_client import exceptions
from minibroker_client.backends.core.topology import entity_key
from minibroker_client.backends.mongodb import MongoDriver, transport
from minibroker_client.remote.driver import DriverError
from minibroker_client.settings.parameters import Parameters
from minibroker_client.transport import get_transport

from ....support.ports import free_ports
from ....support.servers.shared import shared_server
from ..drivers import declare, lease, put

if TYPE_CHECKING:
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver

    Pair = tuple[MongoDriver, MongoDriver]


@pytest.fixture
def client_arguments(third_party_server: None, monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Record the URL and options passed to pymongo, and connect to the shared server instead."""
    recorded: list[Any] = []
    shared_url = shared_server("mongodb").url

    class Recorder(pymongo.MongoClient[Any]):
        def __init__(self, url: str, **named: Any) -> None:
            recorded.extend((url, named))
            super().__init__(shared_url, **named)

    monkeypatch.setattr(pymongo, "MongoClient", Recorder)
    return recorded


class Listener(CommandListener):
    """Records the commands that operate on a collection."""

    def __init__(self) -> None:
        self.commands: list[tuple[str, dict[str, Any]]] = []

    def started(self, event: Any) -> None:
        if isinstance(event.command.get(event.command_name), str):
            self.commands.append((event.command_name, dict(event.command)))

    def succeeded(self, event: Any) -> None:
        """Ignore the event."""

    def failed(self, event: Any) -> None:
        """Ignore the event."""


def test_both_schemes_select_this_transport() -> None:
    assert get_transport("mongodb") is transport
    assert get_transport("mongodb+srv") is transport
    assert transport.default_port == 27017


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("mongodb://localhost/db", "mongodb://localhost/"),
        ("mongodb://host:1234/", "mongodb://host:1234/"),
        ("mongodb://a:1,b:2,c/db?replicaSet=rs", "mongodb://a:1,b:2,c/?replicaSet=rs"),
        ("mongodb://me@host/", "mongodb://me@host/"),
        ("mongodb://me:s%40%2F@a,b/db?authSource=db&w=majority",
         "mongodb://me:s%40%2F@a,b/?authSource=db&w=majority"),
        ("mongodb+srv://me:pw@cluster.example/db", "mongodb+srv://me:pw@cluster.example/"),
    ],
)  # fmt: skip
def test_pymongo_gets_the_url_with_all_hosts_and_its_own_parameters(
    client_arguments: list[Any], url: str, expected: str
) -> None:
    driver = MongoDriver(Parameters().with_url(url).address({}))
    assert client_arguments[0] == expected
    assert driver.messages.database.name == ("db" if "/db" in url else "minibroker")
    driver.close()


@pytest.mark.parametrize(("query", "expected"), [("", "?tls=true"), ("?w=1", "?w=1&tls=true")])
def test_the_ssl_option_enables_tls(client_arguments: list[Any], query: str, expected: str) -> None:
    address = replace(Parameters().with_url(f"mongodb://host/{query}"), ssl=True).address({})
    MongoDriver(address).close()
    assert client_arguments[0] == f"mongodb://host/{expected}"


@pytest.mark.parametrize("options", [{}, {"envelope": "kombu"}])
def test_majority_writes_and_primary_reads_override_the_url(
    address: Address, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]
) -> None:
    listener = Listener()
    client = partial(pymongo.MongoClient, event_listeners=[listener])
    monkeypatch.setattr(pymongo, "MongoClient", client)
    query = "w=1&journal=false&readPreference=secondaryPreferred&readConcernLevel=local"
    options = {**address.options, **options}
    driver = MongoDriver(replace(address, query=query, options=options))
    declare(driver)
    driver.topology.add(entity_key("q", "q"), "{}")
    driver.topology.load()
    driver.topology.remove([entity_key("q", "q")])
    put(driver, b"1", b"2", b"3")
    held = lease(driver, 1) + lease(driver, 2)
    driver.renew(held)
    driver.nack(held[:1])
    driver.ack(held[1:])
    driver.size("q")
    driver.purge("q")
    driver.close()
    names = {name for name, _ in listener.commands}
    assert names >= {"insert", "update", "delete", "findAndModify", "find", "aggregate"}
    for name, command in listener.commands:
        assert "$readPreference" not in command or command["$readPreference"]["mode"] == "primary"
        if name in {"find", "aggregate", "count"}:
            assert command["readConcern"] == {"level": "majority"}
        elif name != "listIndexes":  # accepts neither concern
            assert command["writeConcern"]["w"] == "majority"


def test_redeclaring_takes_one_read(
    in_each_format: OpenDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    listener = Listener()
    client = partial(pymongo.MongoClient, event_listeners=[listener])
    monkeypatch.setattr(pymongo, "MongoClient", client)
    driver = in_each_format()
    declare(driver)
    listener.commands.clear()
    declare(driver)
    assert [name for name, _ in listener.commands] == ["listIndexes"]


def test_pymongo_retries_are_disabled_and_the_connect_timeout_is_set(
    client_arguments: list[Any], address: Address
) -> None:
    MongoDriver(replace(address, connect_timeout=7)).close()
    assert client_arguments[1]["retryWrites"] is client_arguments[1]["retryReads"] is False
    assert (
        client_arguments[1]["serverSelectionTimeoutMS"]
        == client_arguments[1]["connectTimeoutMS"]
        == 7000
    )


def test_a_url_that_pymongo_rejects_raises_value_error(address: Address) -> None:
    two = replace(address, hostname="a:1,b:2", port=None, query="directConnection=true")
    with pytest.raises(ValueError, match="^mongodb:// .*multiple hosts"):
        MongoDriver(two)


@pytest.mark.parametrize(
    ("url", "outcome", "raised"),
    [
        ("a.b.test", dns.resolver.LifetimeTimeout(timeout=1, errors=[]), DriverError),
        ("a.b.test", dns.resolver.NoNameservers(), DriverError),
        ("a.b.test", dns.resolver.NXDOMAIN(), DriverError),
        ("a..b.test", dns.name.EmptyLabel(), ValueError),
        ("a.b.test:27017", dns.resolver.NXDOMAIN(), ValueError),
        ("a.b.test/?directConnection=true", dns.resolver.NXDOMAIN(), ValueError),
    ],
)
def test_a_failed_seed_list_lookup_is_a_connection_error_but_an_invalid_url_is_not(
    monkeypatch: pytest.MonkeyPatch, url: str, outcome: Exception, raised: type[Exception]
) -> None:
    def resolve(*_: Any, **__: Any) -> None:
        raise outcome

    monkeypatch.setattr(dns.resolver, "resolve", resolve)
    with pytest.raises(raised, match="DNS lookup failed" if raised is DriverError else "mongodb"):
        MongoDriver(Parameters().with_url(f"mongodb+srv://{url}").address({}))


def test_an_unreachable_server_raises_driver_error(address: Address) -> None:
    nowhere = replace(address, port=free_ports(1)[0], connect_timeout=0.1)
    with pytest.raises(DriverError, match="^MongoDB: "):
        MongoDriver(nowhere)
    with pytest.raises(exceptions.ConnectionForced, match="MongoDB: "):
        transport.connect(nowhere)


def test_the_prefix_and_lease_options_are_applied(open_driver: OpenDriver) -> None:
    driver = open_driver(prefix="p", lease="2.5")
    assert driver.messages.name == "p_messages"
    assert driver.lease_seconds == 2.5


@pytest.mark.parametrize(("database", "prefix"), [("a.b", "p"), ("a b", "p"), ("db", "a$b")])
def test_an_invalid_database_or_collection_name_is_rejected(
    address: Address, database: str, prefix: str
) -> None:
    with pytest.raises(ValueError, match="^mongodb:// .* names .*contain"):
        MongoDriver(replace(address, virtual_host=database, options={"prefix": prefix}))
