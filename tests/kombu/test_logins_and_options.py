"""The transport's contract with Kombu: logins, failover, options and bindings."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker.kombu import use
from minibroker.version import __version__
from minibroker_client.settings.options import IGNORED_KOMBU_OPTIONS

if TYPE_CHECKING:
    from minibroker.testing import TestBroker

kombu: Any = import_module("kombu")
exceptions: Any = import_module("amqp.exceptions")
pyamqp: Any = import_module("kombu.transport.pyamqp").Transport


def test_transport_declares_the_same_capabilities_as_pyamqp() -> None:
    transport = kombu.Connection("minibroker://").transport
    assert transport.driver_type == pyamqp.driver_type
    assert (transport.driver_name, transport.driver_version()) == ("minibroker", __version__)
    assert transport.implements.asynchronous
    assert not transport.implements.heartbeats
    assert pyamqp.implements.exchange_type < transport.implements.exchange_type
    for name in ("connection_errors", "channel_errors"):
        for kind in (name, f"recoverable_{name}"):
            assert getattr(transport, kind) == getattr(pyamqp, kind)


def test_unknown_virtual_host_is_named_in_the_error() -> None:
    with (
        kombu.Connection("minibroker:///nowhere") as connection,
        pytest.raises(exceptions.NotAllowed, match="vhost nowhere not found"),
    ):
        connection.connect()


def test_user_permissions_are_enforced() -> None:
    with Broker() as broker, use(broker):
        broker.add_user("till", password="secret")
        broker.set_permissions("till", configure="", write="", read="")
        with (
            kombu.Connection("minibroker://till@localhost//") as connection,
            pytest.raises(exceptions.AccessRefused),
        ):
            connection.channel().queue_declare("q")


def test_closed_broker_in_use_raises_connection_forced() -> None:
    with Broker() as broker, use(broker):
        broker.close()
        connection = kombu.Connection("minibroker://")
        with pytest.raises(exceptions.ConnectionForced, match="the broker is closed"):
            connection.transport.establish_connection()


@pytest.mark.parametrize(("profile", "matches"), [("rabbitmq-3.13", False), ("rabbitmq-4.2", True)])
def test_qos_semantics_follow_the_emulated_rabbitmq_version(profile: str, matches: bool) -> None:
    with (
        Broker(profile=profile) as broker,
        use(broker),
        kombu.Connection("minibroker://") as connection,
    ):
        connection.connect()
        assert connection.qos_semantics_matches_spec is matches


def test_transport_is_used_as_a_failover_url(default_broker: TestBroker) -> None:
    urls = "minibroker://closed;minibroker://localhost//"
    with Broker() as closed, use(closed, "closed"):
        closed.close()
        with kombu.Connection(urls) as connection:
            connection.ensure_connection(max_retries=3, interval_start=0, interval_step=0)
            assert connection.connection.broker is default_broker


def test_transport_opens_and_closes_channels(connection: Any) -> None:
    transport = connection.transport
    channel = transport.create_channel(connection.connect())
    assert channel.is_open
    transport.close_channel(channel)
    assert not channel.is_open
    assert transport.get_heartbeat_interval(connection.connection) == 0


def test_collect_closes_the_connection(connection: Any) -> None:
    low = connection.connect()
    connection.collect()
    assert low.inner.closed
    connection.collect()
    assert connection.default_channel.is_open


def test_idle_loop_wakes_regularly_to_check_for_shutdown(connection: Any) -> None:
    loop: Any = pytest.importorskip("kombu.asynchronous").Hub()
    connection.connect()
    connection.register_with_event_loop(loop)
    loop.timer.call_after(600, lambda: None)
    connection.register_with_event_loop(loop)
    assert round(next(loop.timer.__iter__())[0], 6) <= 0.1
    connection.transport.unregister_from_event_loop(connection.connection, loop)
    assert next(each for each in loop.timer.queue if not each.entry.canceled).eta > 300
    loop.close()


def test_misspelled_option_raises_but_another_transports_option_does_not() -> None:
    options = {each.name: None for each in IGNORED_KOMBU_OPTIONS} | {"socket_connect_timeout": 1}
    kombu.Connection("minibroker://", transport_options=options).connect().close()
    with pytest.raises(ValueError, match="did you mean 'confirm_publish'"):
        kombu.Connection("minibroker://", transport_options={"confirm_publsh": True}).connect()


# -- inspecting the broker


def test_all_bindings_are_listed_except_the_default_exchanges(
    connection: Any, channel: Any
) -> None:
    channel.exchange_declare("x", "headers", auto_delete=False)
    channel.queue_declare("q")
    channel.queue_bind("q", "x", "k", arguments={"x-match": "any", "a": 1})
    channel.exchange_bind("x", "amq.topic", "#")
    assert connection.manager.get_bindings() == [
        {
            "source": "amq.topic",
            "destination": "x",
            "routing_key": "#",
            "arguments": {},
            "vhost": "/",
        },
        {
            "source": "x",
            "destination": "q",
            "routing_key": "k",
            "arguments": {"x-match": "any", "a": 1},
            "vhost": "/",
        },
    ]
    assert connection.get_manager().get_bindings() == connection.manager.get_bindings()
