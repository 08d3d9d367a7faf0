"""`RealServer`: connecting to the broker of a test run."""

from __future__ import annotations

import pytest

from minibroker import Broker
from minibroker.testing.real import RealServer
from minibroker.testing.real.real_proxy import RealProxy
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection


def test_server_describes_the_broker_without_the_password(server: RealServer) -> None:
    assert server.url.startswith("amqp://127.0.0.1:")
    assert server.product.startswith("RabbitMQ ")
    assert "hunter" not in repr(server)


def test_the_virtual_host_is_that_of_the_url(upstream: Broker, upstream_url: str) -> None:
    upstream.add_vhost("my tests")
    upstream.users.get("bob").permissions["my tests"] = upstream.users.get("bob").permissions["/"]
    server = RealServer(upstream_url.rstrip("/") + "/my%20tests")
    front = RealProxy(server)
    assert server.vhost == "my tests"
    with Connection(front.guest_url) as connection:
        connection.channel()._usable_transport.call(QueueDeclare("q"))
        assert list(upstream.vhosts["my tests"].queues) == ["q"]
    front.clean_up()
    assert list(upstream.vhosts["my tests"].queues) == []
    server.close()


def test_closed_proxy_is_unreachable(server: RealServer) -> None:
    front = RealProxy(server)
    for _ in range(2):
        front.clean_up()
    with pytest.raises(OSError, match="cannot connect"):
        Connection(front.guest_url).connect()


def test_closing_twice_does_nothing(upstream_url: str) -> None:
    server = RealServer(upstream_url)
    for _ in range(2):
        server.close()


@pytest.mark.parametrize("url", ["redis://bob:hunter22@h/", "amqp://bob:hunter22@h:x/", "bob"])
def test_non_amqp_url_is_rejected_without_the_password(url: str) -> None:
    with pytest.raises(ValueError, match="amqp://host") as error:
        RealServer(url)
    assert "hunter" not in str(error.value)
