"""`Target`: lookups, virtual hosts and resets for the broker behind the routes."""

from __future__ import annotations

import asyncio
import threading

import pytest

from minibroker.clock import ManualClock, SystemClock
from minibroker.server import Server
from minibroker.testing import TestBroker
from minibroker.testing.control import BorrowedServer, HttpError, Target
from minibroker.testing.control.target import connection_number

from .http_client import ControlClient


def test_failed_lookup_lists_the_known_names(target: Target) -> None:
    with target.broker.connect() as connection:
        connection.channel().declare_queue("orders")
        with pytest.raises(
            HttpError, match="queue 'order' does not exist in virtual host '/'; did you mean 'or"
        ):
            target.queue("/", "order")
        with pytest.raises(HttpError, match="connection 'connection 77' does not exist") as caught:
            target.connection("connection 77")
        assert (caught.value.status, caught.value.extra) == (404, {"known": [connection.name]})
        with pytest.raises(HttpError, match="virtual host 'shop' does not exist") as caught:
            target.at("shop")
        assert caught.value.extra == {"known": ["/"]}
        assert "shop" not in target.broker.vhosts
        assert target.queue("/", "orders").name == "orders"
        assert target.connection(connection.name) is connection
        assert target.connection(str(connection_number(connection))) is connection


def test_only_a_manual_clock_can_be_advanced(target: Target) -> None:
    assert isinstance(target.manual_clock(), ManualClock)
    with (
        TestBroker(clock=SystemClock()) as broker,
        pytest.raises(
            HttpError, match="cannot advance the system clock; start the broker with"
        ) as caught,
    ):
        Target(broker, broker.server).manual_clock()
    assert caught.value.status == 409


def test_url_has_the_guest_login_while_no_users_are_defined(target: Target) -> None:
    port = target.server.url.rpartition(":")[2].strip("/")
    assert target.url("/") == f"amqp://guest:guest@127.0.0.1:{port}/%2F"
    assert target.url("a/b", native=True) == f"minibroker://guest:guest@127.0.0.1:{port}/a%2Fb"
    assert target.default_user() == "guest"
    target.broker.add_user("ann", "secret")
    assert target.url("/") == f"amqp://127.0.0.1:{port}/%2F"
    assert target.default_user() == "ann"


def test_generated_virtual_host_name_is_unused(target: Target) -> None:
    target.broker.add_vhost("fresh-1")
    assert [target.unused_vhost_name(), target.unused_vhost_name()] == ["fresh-2", "fresh-3"]


def test_new_virtual_host_copies_the_permissions_of_the_default_one(
    target: Target,
) -> None:
    broker = target.broker
    broker.add_user("ann", "secret")
    broker.set_permissions("ann", configure="^a", write="", read="b$")
    broker.add_user("bob", "secret")
    target.add_vhost("new")
    allowed = broker.users.get("ann").permissions["new"]
    assert (allowed.configure, allowed.write, allowed.read) == ("^a", "", "b$")
    assert "new" not in broker.users.get("bob").permissions


def test_reset_recreates_the_initial_virtual_hosts(target: Target) -> None:
    target.broker.add_vhost("other")
    with target.broker.connect() as connection:
        connection.channel().declare_queue("q")
        target.reset()
        assert connection.closed
    assert list(target.broker.vhosts) == ["/", "shop"]
    assert not target.broker.vhosts["/"].queues


def test_settle_without_a_virtual_host_waits_for_all_of_them(
    target: Target, api: ControlClient
) -> None:
    target.broker.add_vhost("other")
    with target.broker.connect("other") as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"held")
        channel.consume("q", tag="tag")
        assert api.post("/settle", vhost="/", timeout=0)["settled"]
        status, response = api.call("POST", "/settle", timeout=0)
        assert status == 409
        assert "holds 1 unacked from queue 'q': b'held'" in response["error"]


# -- Borrowed servers


def test_borrowed_server_runs_calls_in_its_loop_and_is_not_closed() -> None:
    async def main() -> None:
        with TestBroker() as broker:
            server = Server(broker)
            await server.listen("127.0.0.1", 0)
            borrowed = BorrowedServer(server)
            broker._hosted.append(borrowed)
            assert broker.url == f"amqp://guest:guest@{server.url[7:]}/%2F"
            found = await asyncio.to_thread(
                borrowed._call_in_loop, lambda each: (each, threading.get_ident())
            )
            assert found == (server, threading.get_ident())
            await asyncio.to_thread(broker.settle, 1.0)
            broker.close()  # also closes its servers
            _, writer = await asyncio.open_connection("127.0.0.1", int(server.url[17:]))
            writer.close()
            await server.close()

    asyncio.run(main())
