"""Which socket a connection has, and how it is lost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pika
import pytest

from minibroker_client import Connection as Client
from minibroker_client.exceptions import ConnectionLost

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.testing import TestBroker
    from minibroker.testing.faults import Case, Faults


def test_a_connection_is_found_by_its_socket_from_the_first_moment_on(
    broker: TestBroker, faults: Faults, dial: Callable[..., Any]
) -> None:
    clients = faults.clients
    found: list[object] = []

    def look(case: Case) -> None:
        found.append(clients.socket_of(case.connection))

    faults.on("connect").call(look)
    dial()
    (here,) = clients.sockets
    local = broker.connect()
    dial()
    assert found[:2] == [here, None]
    assert [clients.socket_of(each) for each in (here.protocol.model, local)] == [here, None]  # type: ignore[arg-type]  # it is open
    assert found[2] is list(clients.sockets)[1]


def test_a_client_of_the_native_protocol_has_a_socket_as_well(
    broker: TestBroker, faults: Faults
) -> None:
    with Client(broker.server.native_url) as connection:
        connection.connect()
        (model,) = broker.vhosts["/"].connections
        assert faults.clients.socket_of(model) is next(iter(faults.clients.sockets))
        faults.now().abort()
        with pytest.raises(ConnectionLost):
            connection.SimpleQueue("q").get(timeout=20)


def test_a_connection_that_is_cut_is_lost_on_both_sides(
    broker: TestBroker, faults: Faults, dial: Callable[..., Any]
) -> None:
    connection = dial()
    (model,) = broker.vhosts["/"].connections
    with faults.guard:
        faults.clients.cut(model)
    assert model.closed
    with pytest.raises(pika.exceptions.StreamLostError):
        connection.process_data_events(20)
    local = broker.connect()
    with faults.guard:
        faults.clients.cut(local)
    assert local.closed


def test_those_who_cannot_be_told_are_cut_by_a_reset(
    broker: TestBroker, faults: Faults, dial: Callable[..., Any]
) -> None:
    silent, other = dial("silent"), dial()
    faults.now("silent").half_open()
    broker.reset()
    with pytest.raises(pika.exceptions.StreamLostError):
        silent.process_data_events(20)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="reset by its test"):
        other.process_data_events(20)
