"""The Kombu-compatible `Connection` attributes that describe the broker and the transport."""

from __future__ import annotations

import pickle
import sys
from types import ModuleType, SimpleNamespace
from urllib.parse import urlsplit

import pytest

from minibroker import Broker
from minibroker_client import Connection, connections
from minibroker_client.exceptions import AccessRefused, NotFound


def test_the_parts_of_the_url_are_attributes() -> None:
    connection = Connection("amqp://ann:secret@broker.example:5673/shop", heartbeat=7)
    assert (connection.hostname, connection.port, connection.host) == (
        "broker.example",
        5673,
        "broker.example:5673",
    )
    assert (connection.userid, connection.password) == ("ann", "secret")
    assert (connection.virtual_host, connection.heartbeat) == ("shop", 7)
    assert (connection.ssl, connection.connect_timeout) == (False, 5)


@pytest.mark.parametrize(
    ("url", "port", "ssl", "user", "driver"),
    [
        ("amqp://", 5672, False, "guest", "amqp"),
        ("amqps://", 5671, True, "guest", "amqp"),
        ("pyamqp://localhost//", 5672, False, "guest", "amqp"),
        ("minibroker://", 5672, False, None, "minibroker"),
        ("memory://", None, False, None, "memory"),
    ],
)
def test_omitted_url_parts_use_the_transport_defaults(
    url: str, port: int | None, ssl: bool, user: str | None, driver: str
) -> None:
    connection = Connection(url)
    assert (connection.port, connection.ssl, connection.userid) == (port, ssl, user)
    transport = connection.transport
    assert (transport.driver_type, type(transport)) == (driver, connection.get_transport_cls())
    assert transport is connection.transport
    assert connection.transport_cls == url.partition("://")[0]
    assert connection.info()["port"] == port


def test_parameters_can_be_set_before_connecting() -> None:
    with Broker() as broker, broker.listen() as server:
        connection = Connection("amqp://nowhere.invalid:1", login_method="AMQPLAIN")
        connection.hostname, connection.port = "127.0.0.1", urlsplit(server.url).port
        with connection:
            assert connection.connection is connection
            assert connection.get_heartbeat_interval() > 0
            assert connection.server_properties["product"]
            assert connection.qos_semantics_matches_spec


def test_the_login_method_is_sent_to_the_broker() -> None:
    with Broker() as broker, broker.listen() as server:
        with pytest.raises(AccessRefused, match="EXTERNAL"):
            Connection(server.url, login_method="EXTERNAL").connect()
        options = {"login_method": "PLAIN"}
        with Connection(server.url, login_method="EXTERNAL", transport_options=options) as both:
            assert both.connect().clone().login_method == "EXTERNAL"


@pytest.mark.parametrize(
    ("version", "matches"),
    [("3.2.4", True), ("3.3.0", False), ("3.13.7", False), ("4.0.1", True), ("4.2", True)],
)
def test_qos_semantics_depend_on_the_broker_version(
    connection: Connection, version: str, matches: bool
) -> None:
    connection.connect()
    connection._engine.lifecycle.transport = SimpleNamespace(
        server_properties={"product": "RabbitMQ", "version": version}, closed=False,
        close=connection._engine.transport_connection.close,
    )  # fmt: skip
    assert connection.qos_semantics_matches_spec is matches


def test_the_connection_attribute_is_none_after_close(connection: Connection) -> None:
    assert connection.connection is connection
    connection.close()
    assert connection.connection is None
    connection.close()
    connection.connect()
    assert connection.connection is connection


def test_the_transport_reports_its_features(connection: Connection) -> None:
    transport = connection.transport
    assert "topic" in transport.implements.exchange_type
    assert transport.supports_heartbeats is connection.supports_heartbeats is False
    assert not connection.is_evented
    assert transport.connection_errors == connection.connection_errors
    assert issubclass(NotFound, transport.channel_errors)
    with pytest.raises(AttributeError, match="teleports"):
        _ = transport.implements.teleports
    with pytest.raises(NotImplementedError, match="aio"):
        transport.register_with_event_loop(connection, None)


def test_the_transport_object_delegates_calls(connection: Connection) -> None:
    transport = connection.transport
    opened = transport.establish_connection()
    channel = transport.create_channel(opened)
    channel.declare_queue("q")
    assert transport.verify_connection(opened)
    transport.heartbeat_check(opened)
    assert transport.get_heartbeat_interval(opened) == 0
    with pytest.raises(TimeoutError):
        transport.drain_events(opened, timeout=0)
    transport.close_connection(opened)
    assert not transport.verify_connection(opened)


def test_the_manager_needs_its_package_and_a_management_api(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with pytest.raises(NotImplementedError, match="memory"):
        _ = Connection("memory://").manager
    monkeypatch.setitem(sys.modules, "pyrabbit", None)
    with pytest.raises(ImportError, match="pip install pyrabbit"):
        _ = Connection("amqp://").manager
    package = ModuleType("pyrabbit")
    package.Client = lambda *said: said
    monkeypatch.setitem(sys.modules, "pyrabbit", package)
    connection = Connection("amqp://ann:secret@there", transport_options={"manager_port": 80})
    assert connection.manager == ("there:80", "ann", "secret")


def test_a_clone_uses_the_same_pool(connection: Connection) -> None:
    assert connections[connection.clone()] is connections[connection]
    again = Connection(**connection.info())
    assert again.parameters.broker is connection.parameters.broker


def test_switching_to_an_invalid_url_changes_nothing(connection: Connection) -> None:
    connection.connect()
    with pytest.raises(ValueError, match="Invalid transport scheme"):
        connection.switch("some.module://localhost")
    assert connection.connected


def test_connections_that_differ_in_tls_do_not_share_a_pool() -> None:
    ways = [False, True, {"certfile": "ann.pem"}, {"certfile": "bob.pem"}]
    assert len({Connection("amqp://there", ssl=each).identity() for each in ways}) == len(ways)


@pytest.mark.parametrize("copy", [Connection.clone, lambda each: pickle.loads(pickle.dumps(each))])
def test_in_a_copy_each_urls_query_still_overrides_the_options(copy) -> None:
    urls = ["amqp://a?heartbeat=7&connect_timeout=2", "amqp://b"]
    copied = copy(Connection(urls, transport_options={"heartbeat": 30}))
    assert (copied.heartbeat, copied.connect_timeout) == (7, 2)
    copied.maybe_switch_next()
    assert (copied.hostname, copied.heartbeat, copied.connect_timeout) == ("b", 30, 5)
