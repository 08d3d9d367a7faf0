"""Lazy connecting, connection retries and failover between URLs."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection
from minibroker_client.exceptions import NotAllowed, OperationalError, RecoverableConnectionError
from minibroker_client.lifecycle.reconnect import FAILOVER_STRATEGIES

if TYPE_CHECKING:
    from minibroker import Broker
    from minibroker_client.transport.base import Address


class Unreachable:
    """A transport that refuses the first `failures` attempts, then connects in process."""

    def __init__(self, real: Any, failures: int) -> None:
        self.real = real
        self.capabilities = real.capabilities
        self.default_port = real.default_port
        self.failures = failures
        self.tried: list[str | None] = []

    def connect(self, address: Address) -> Any:
        self.tried.append(address.hostname)
        if len(self.tried) <= self.failures:
            raise ConnectionRefusedError(f"attempt {len(self.tried)}")
        return self.real.connect(address)


def unreachable(connection: Connection, failures: int) -> Unreachable:
    """Make a connection's first `failures` attempts fail, and disable its retry delays."""
    transport = Unreachable(connection._engine.transport, failures)
    connection._engine.transport = transport
    connection.sleep = lambda _: None
    return transport


def test_a_connection_is_made_when_it_is_first_needed(broker: Broker) -> None:
    for use in (
        Connection.connect,
        Connection.channel,
        lambda connection: connection.default_channel,
        Connection.ensure_connection,
    ):
        with Connection(broker) as connection:
            assert not connection.connected
            use(connection)
            assert connection.connected
        assert not connection.connected


def test_draining_connects_first(broker: Broker) -> None:
    with Connection(broker) as connection:
        with pytest.raises(TimeoutError):
            connection.drain_events(timeout=0)
        assert connection.connected


def test_a_closed_connection_can_be_used_again(connection: Connection) -> None:
    first = connection.default_channel
    connection.close()
    connection.close()
    assert first.closed
    second = connection.default_channel
    assert second is not first
    assert not second.closed
    connection.collect()
    assert second.closed


def test_a_closed_default_channel_is_replaced(connection: Connection) -> None:
    first = connection.default_channel
    assert connection.default_channel is first
    first.close()
    assert connection.default_channel is not first


def test_the_declaration_cache_is_cleared_with_the_connection(connection: Connection) -> None:
    connection.connect()
    connection.declared_entities.add(1)
    connection.close()
    assert connection.declared_entities == set()


@pytest.mark.semantics(128)
def test_connecting_is_tried_again_with_growing_waits(broker: Broker) -> None:
    with Connection(broker) as connection:
        unreachable(connection, 3)
        reported: list[tuple[str, float]] = []
        slept: list[float] = []
        connection.sleep = slept.append
        connection.ensure_connection(lambda error, wait: reported.append((str(error), wait)))
        assert reported == [("attempt 1", 2), ("attempt 2", 4), ("attempt 3", 6)]
        assert sum(slept) == 12
        assert connection.connected
        assert connection.ensure_connection() is connection


def test_exhausted_retries_raise_operational_error(broker: Broker) -> None:
    with Connection(broker) as connection:
        unreachable(connection, 9)
        with pytest.raises(OperationalError, match="attempt 3") as caught:
            connection.ensure_connection(max_retries=2)
        assert isinstance(caught.value.__cause__, ConnectionRefusedError)


def test_connect_tries_once_and_raises_the_transports_error(broker: Broker) -> None:
    with Connection(broker) as connection:
        transport = unreachable(connection, 9)
        with pytest.raises(ConnectionRefusedError, match="attempt 1"):
            connection.connect()
        assert len(transport.tried) == 1


def test_an_irrecoverable_error_is_raised_immediately(broker: Broker) -> None:
    with Connection(broker, virtual_host="x") as connection, pytest.raises(NotAllowed):
        connection.ensure_connection()


def test_the_default_channel_uses_the_retry_transport_options(broker: Broker) -> None:
    options = {"max_retries": 1, "interval_start": 0, "connect_retries_timeout": 5}
    with Connection(broker, transport_options=options) as connection:
        transport = unreachable(connection, 9)
        with pytest.raises(OperationalError):
            _ = connection.default_channel
        assert len(transport.tried) == 2
        transport.tried.clear()
        transport.failures = 1
        assert connection.default_channel.channel_id == 1


@pytest.mark.semantics(132)
def test_alternates_are_tried_in_order_with_delays_between_rounds() -> None:
    with Connection("memory://a;memory://b") as connection:
        transport = unreachable(connection, 3)
        switched = connection.switch

        def switch(url: str) -> None:
            switched(url)
            connection._engine.transport = transport

        connection.switch = switch  # keeps the failing transport
        waits: list[float] = []
        connection.ensure_connection(lambda _, wait: waits.append(wait))
        assert transport.tried == ["a", "b", "a", "b"]
        assert waits == [0, 2, 0]
        assert connection.as_uri() == "memory://b//"


def test_the_next_host_is_tried_even_if_the_errback_fails() -> None:
    with Connection(["memory://a", "memory://b"]) as connection:
        unreachable(connection, 1)

        def fail(error: BaseException, wait: float) -> None:
            raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            connection.ensure_connection(fail)
        assert connection.parameters.hostname == "b"


def test_a_failover_strategy_may_be_a_function() -> None:
    urls = ["memory://a", "memory://b", "memory://c"]
    connection = Connection(urls, failover_strategy=lambda each: iter([each[0], each[2], each[1]]))
    for expected in "cb":
        connection.maybe_switch_next()
        assert connection.parameters.hostname == expected
    connection.switch("d")
    assert connection.parameters.hostname == "d"


def test_without_alternates_there_is_nothing_to_switch_to(connection: Connection) -> None:
    connection.connect()
    connection.maybe_switch_next()
    assert connection.connected


@pytest.mark.semantics(132)
def test_shuffling_goes_through_all_urls_in_each_round() -> None:
    urls = ["a", "b", "c"]
    tried = list(islice(FAILOVER_STRATEGIES["shuffle"](urls), 6))
    assert sorted(tried[:3]) == sorted(tried[3:]) == urls


def test_an_alternate_with_an_unknown_scheme_is_rejected_immediately() -> None:
    with pytest.raises(ValueError, match="gopher"):
        Connection("memory://a;gopher://b")


def test_heartbeats_can_be_checked_with_or_without_a_connection(connection: Connection) -> None:
    connection.heartbeat_check()
    connection.connect()
    connection.heartbeat_check()


def test_an_error_while_closing_a_lost_connection_is_ignored(connection: Connection) -> None:
    class Lost:
        closed = False

        def close(self) -> None:
            raise RecoverableConnectionError("lost")

    connection.connect()
    real, connection._engine.lifecycle.transport = connection._engine.lifecycle.transport, Lost()
    connection.close()
    assert not connection.connected
    assert real is not None
    real.close()


def test_alternates_besides_the_url_are_all_tried() -> None:
    connection = Connection("memory://a", alternates=["memory://b", "memory://c"])
    assert connection.cycle is not None
    assert list(islice(connection.cycle, 3)) == ["memory://b", "memory://c", "memory://b"]
    twin = Connection("memory://a;memory://b").clone()
    assert twin.alt == ["memory://a", "memory://b"]
    assert twin.cycle is not None
    assert list(islice(twin.cycle, 2)) == ["memory://b", "memory://a"]


def test_one_urls_settings_do_not_carry_over_to_the_next() -> None:
    connection = Connection("memory://me@a/v;memory://b", userid="you")
    connection.maybe_switch_next()
    assert connection.as_uri() == "memory://you@b//"
