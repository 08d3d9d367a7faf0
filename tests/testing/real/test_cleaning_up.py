"""Which queues and exchanges are deleted after a test."""

from __future__ import annotations

import pytest

from minibroker import Broker
from minibroker.testing.real import RealBroker, RealServer
from minibroker.wire.amqp.spec import ExchangeDeclare, ExchangeDelete, QueueDeclare, QueueDelete
from minibroker_client import Connection
from minibroker_client.exceptions import AccessRefused


def names(upstream: Broker) -> tuple[list[str], list[str]]:
    """Return the names of the queues and of the exchanges that are not predeclared."""
    vhost = upstream.vhosts["/"]
    return list(vhost.queues), [each for each in vhost.exchanges if each[:4] not in {"", "amq."}]


def test_everything_a_test_created_is_deleted_afterward(
    upstream: Broker, server: RealServer
) -> None:
    with RealBroker(server) as broker, Connection(broker.url) as connection:
        raw = connection.channel()._usable_transport
        raw.call(QueueDeclare("durable", durable=True))
        raw.call(QueueDeclare("exclusive", exclusive=True))
        raw.call(QueueDeclare(""))
        raw.call(QueueDeclare("deleted"))
        raw.call(QueueDelete("deleted"))
        raw.call(ExchangeDeclare("e", "topic"))
        raw.call(ExchangeDeclare("f", "topic"))
        raw.call(ExchangeDelete("f"))
        queues, exchanges = names(upstream)
        assert (len(queues), exchanges) == (3, ["e"])
    assert names(upstream) == ([], [])
    assert not any(each.name.startswith("connection") for each in upstream.vhosts["/"].connections)


def test_preexisting_objects_are_kept(upstream: Broker, server: RealServer) -> None:
    channel = upstream.connect(user="bob").channel()
    channel.declare_queue("orders")
    channel.declare_exchange("events", "fanout")
    for _ in range(2):
        with RealBroker(server) as broker, Connection(broker.url) as connection:
            raw = connection.channel()._usable_transport
            raw.call(QueueDeclare("orders"))
            raw.call(ExchangeDeclare("events", "fanout"))
            raw.call(ExchangeDeclare("amq.topic", "topic", durable=True))
            raw.call(QueueDeclare("own"))
            assert "  queue 'orders'\n  exchange 'events'" in broker._summary()
        assert names(upstream) == (["orders"], ["events"])


def test_preexisting_object_that_the_test_recreates_is_deleted(
    upstream: Broker, server: RealServer
) -> None:
    upstream.connect(user="bob").channel().declare_queue("orders")
    with RealBroker(server) as broker, Connection(broker.url) as connection:
        raw = connection.channel()._usable_transport
        raw.call(QueueDeclare("orders"))
        raw.call(QueueDelete("orders"))
        raw.call(QueueDeclare("orders"))
    assert names(upstream) == ([], [])


def test_another_virtual_host_is_left_alone(upstream: Broker, server: RealServer) -> None:
    upstream.add_vhost("other")
    upstream.users.get("bob").permissions["other"] = upstream.users.get("bob").permissions["/"]
    with RealBroker(server) as broker:
        url = broker.url.replace("%2F", "other")
        with Connection(url) as connection:
            connection.channel()._usable_transport.call(QueueDeclare("q"))
        assert broker._summary() == ""
    assert list(upstream.vhosts["other"].queues) == ["q"]


def test_object_whose_declaration_was_rejected_is_not_deleted(server: RealServer) -> None:
    with RealBroker(server) as broker, Connection(broker.url) as connection:
        raw = connection.channel()._usable_transport
        with pytest.raises(AccessRefused):
            raw.call(ExchangeDeclare("amq.mine", "direct"))
