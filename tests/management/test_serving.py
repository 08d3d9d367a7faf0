"""Hosting the HTTP API: alongside a server, standalone, or mounted in another application."""

from __future__ import annotations

import asyncio
import runpy
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from urllib.request import urlopen

import pytest
from starlette.applications import Starlette
from starlette.routing import Mount

from minibroker import Broker
from minibroker.management import HostedApp, app, serve

from .api_client import ApiClient


@pytest.mark.integration
def test_a_server_can_also_serve_the_api():
    with Broker() as broker:
        with broker.listen("127.0.0.1", management=0) as server:
            api = ApiClient(server.management_url)
            protocols = {each["protocol"] for each in api.get("/overview")["listeners"]}
            assert protocols == {"amqp", "http"}
        with pytest.raises(ConnectionError):
            api("GET", "/overview")


def test_a_server_without_the_api_has_no_management_url():
    with Broker() as broker, broker.listen("127.0.0.1") as server:
        assert server.management_url is None


@pytest.mark.integration
def test_a_body_does_not_wait_for_the_tcp_ack_of_its_head(monkeypatch):
    monkeypatch.setitem(sys.modules, "uvloop", None)
    with (
        Broker() as broker,
        serve(broker, "127.0.0.1", 0) as api,
        closing(HTTPConnection(api.url.removeprefix("http://"))) as client,
    ):
        client.request("GET", "/api/overview")
        client.getresponse().read()
        [served] = api._server.server_state.connections
        sock = served.transport.get_extra_info("socket")
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


@pytest.mark.integration
def test_clients_that_connect_during_shutdown_are_closed_too():
    with Broker() as broker, ExitStack() as clients:
        api = serve(broker, "127.0.0.1", 0)
        urlopen(api.url).close()
        server, late_clients = api._server, []
        shutdown = server.shutdown

        async def at_the_last_moment(sockets):
            for _ in range(4):  # leaves each connection at a different stage of being accepted
                address = sockets[0].getsockname()
                late_clients.append(clients.enter_context(socket.create_connection(address, 20)))
                await asyncio.sleep(0)
            await shutdown(sockets)

        server.shutdown = at_the_last_moment
        api.close()
        assert len(late_clients) == 4
        for client in late_clients:
            with suppress(ConnectionResetError):
                assert client.recv(1) == b""


def test_a_port_in_use_raises_and_leaves_nothing_behind():
    with Broker() as broker, serve(broker, "127.0.0.1", 0) as api:
        port = int(api.url.rpartition(":")[2])
        with pytest.raises(OSError, match="in use"):
            broker.listen("127.0.0.1", management=port)
        assert [each.protocol for each in broker._listeners] == ["http"]


@pytest.mark.integration
def test_a_closed_api_is_removed_from_the_listeners():
    with Broker() as broker, serve(broker, "127.0.0.1", 0) as api:
        with serve(broker, "127.0.0.1", 0) as other:
            check = f"/health/checks/port-listener/{other.url.rpartition(':')[2]}"
            assert ApiClient(api.url)("GET", check).status == 200
        assert ApiClient(api.url)("GET", check).status == 503


def test_an_unused_api_closes_immediately():
    with Broker() as broker:
        api = serve(broker, "127.0.0.1", 0)
        api.close()
        api.close()


@pytest.mark.integration
def test_the_api_closes_after_a_test_has_frozen_the_time(monkeypatch):
    with Broker() as broker, ThreadPoolExecutor(1) as another:
        api = serve(broker, "127.0.0.1", 0)
        client = ApiClient(api.url)
        client.get("/overview")
        monkeypatch.setattr(time, "monotonic", lambda: 1e9)  # as freezegun does
        client.get("/overview")
        monkeypatch.undo()
        another.submit(api.close).result(timeout=100)


@pytest.mark.integration
def test_it_can_be_mounted_in_another_application(broker):
    program = Starlette(routes=[Mount("/mq", app(broker))])
    with HostedApp(lambda: program, broker._model.on_error, "127.0.0.1") as hosted:
        api = ApiClient(f"{hosted.url}/mq")
        assert api("PUT", "/queues/%2F/a%2Fb", {}).status == 201
        assert api.get("/queues/%2F/a%2Fb")["name"] == "a/b"


@pytest.mark.integration
@pytest.mark.parametrize("prefix", ["/mq/", "mq"])
def test_it_can_be_served_under_a_path_prefix(prefix):
    with Broker() as broker, serve(broker, "127.0.0.1", 0, prefix=prefix) as api:
        assert api.url.endswith("/mq")
        assert ApiClient(api.url).get("/overview")["object_totals"]["queues"] == 0
        assert ApiClient(api.url.removesuffix("/mq"))("GET", "/overview").status == 404
        with urlopen(api.url.removesuffix("/mq")) as page:
            assert page.url == f"{api.url}/"
            assert b"MiniBroker" in page.read()


@pytest.mark.integration
def test_it_responds_in_a_process_with_more_than_a_thousand_open_files():
    with Broker() as broker, ExitStack() as files:
        try:
            while files.enter_context(socket.socket()).fileno() < 1100:
                pass
        except OSError:
            pytest.skip("a process may not have so many here")
        with serve(broker, "127.0.0.1", 0) as api:
            assert ApiClient(api.url).get("/version")


def test_date_header_is_current_without_a_periodic_timer(monkeypatch):
    ticks, dates = [], iter(["Monday", "Tuesday"])
    monkeypatch.setattr("uvicorn.Server.on_tick", lambda *_: ticks.append(None))
    monkeypatch.setattr("minibroker.management.http_server.formatdate", lambda **_: next(dates))
    with Broker() as broker, serve(broker, "127.0.0.1", 0) as api:
        for expected in ("Monday", "Tuesday"):
            with urlopen(api.url) as response:
                assert response.headers["date"] == expected
    assert not ticks


@pytest.mark.filterwarnings("ignore:.*found in sys.modules:RuntimeWarning")
def test_an_incompatible_uvicorn_is_named(monkeypatch):
    monkeypatch.setattr("uvicorn.protocols.http.h11_impl.H11Protocol", lambda *_: None)
    with pytest.raises(ImportError, match=r"version of uvicorn .*pip install .uvicorn==1"):
        runpy.run_module("minibroker.management.http_server")
