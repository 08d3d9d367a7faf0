"""The broker's interface for servers. Listening itself is covered by the server tests."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import ConnectionForced, NotAllowed

if TYPE_CHECKING:
    from minibroker import Broker


def test_a_server_attaches_clients_to_a_virtual_host(broker: Broker) -> None:
    broker.add_vhost("v")
    connection = broker._attach("v", "bob")
    assert (connection.vhost.name, connection.user) == ("v", "bob")
    assert connection in broker.vhosts["v"].connections
    connection.close()
    with pytest.raises(NotAllowed, match="vhost w not found"):
        broker._attach("w", "bob")


def test_attach_fails_on_a_closed_broker(broker: Broker) -> None:
    broker.close()
    with pytest.raises(ConnectionForced, match="the broker is closed"):
        broker._attach("/", "guest")


def test_impersonator_tag_is_applied_on_connect(broker: Broker) -> None:
    for name, tags in (("boss", ("impersonator",)), ("bob", ())):
        broker.add_user(name, tags)
        broker.set_permissions(name)
    assert broker._attach("/", "boss")._may_impersonate
    assert not broker._attach("/", "bob")._may_impersonate


def test_refreshing_a_connection_reloads_its_permissions(broker: Broker) -> None:
    broker.add_user("bob")
    broker.set_permissions("bob")
    connection = broker._attach("/", "bob")
    channel = connection.channel()
    channel.declare_queue("q", durable=True)
    channel.consume("q")
    broker.set_permissions("bob", read="x")
    assert channel.consumers
    broker._refresh_access(connection)
    assert not channel.consumers


def test_on_close_callback_runs_once(broker: Broker) -> None:
    called: list[bool] = []
    broker.on_close(lambda: called.append(broker.closed))
    broker.close()
    broker.close()
    assert called == [False]


def test_all_vhosts_share_one_model(broker: Broker) -> None:
    assert broker._model is broker.vhosts["/"].broker
