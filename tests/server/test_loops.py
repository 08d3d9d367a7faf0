"""The choice of event loop for a hosted server, and behaviour that must hold with each loop."""

from __future__ import annotations

import asyncio
import signal
import socket
import sys

import pytest

from minibroker import Broker
from minibroker.server.hosting import Address, HostedServer, new_event_loop
from minibroker_client import Connection, aio


def loop_package(uvloop: bool | None) -> str:
    """Return the name of the package that implements a new event loop."""
    loop = new_event_loop(uvloop)
    try:
        return type(loop).__module__.partition(".")[0]
    finally:
        loop.close()


def test_the_asyncio_loop_can_be_requested() -> None:
    assert loop_package(uvloop=False) == "asyncio"


@pytest.mark.parametrize("asked", [True, None])
def test_uvloop_is_used_if_it_is_installed(asked: bool | None) -> None:
    pytest.importorskip("uvloop")
    assert loop_package(uvloop=asked) == "uvloop"


@pytest.mark.parametrize(("asked", "package"), [(None, "asyncio"), (True, "uvloop")])
def test_a_broker_with_a_data_directory_uses_uvloop_only_on_request(tmp_path, asked, package):
    pytest.importorskip("uvloop")
    address = Address("127.0.0.1", 0, None, None)
    with Broker(data=tmp_path) as broker, HostedServer(broker, address, uvloop=asked) as hosted:
        assert type(hosted._loop).__module__.startswith(package)


def test_without_uvloop_the_asyncio_loop_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uvloop", None)
    assert loop_package(uvloop=None) == "asyncio"


def test_requiring_a_missing_uvloop_gives_installation_instructions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "uvloop", None)
    with pytest.raises(ImportError, match="pip install uvloop"):
        new_event_loop(uvloop=True)


def test_a_new_loop_runs() -> None:
    loop = new_event_loop()
    try:
        assert loop.run_until_complete(asyncio.sleep(0, "done")) == "done"
    finally:
        loop.close()


@pytest.mark.parametrize("uvloop", [False, True], ids=["asyncio", "uvloop"])
def test_a_delivery_does_not_wait_for_the_tcp_ack_of_earlier_output(uvloop: bool) -> None:
    if uvloop:
        pytest.importorskip("uvloop")
    address = Address("127.0.0.1", 0, None, None)
    with (
        Broker() as broker,
        HostedServer(broker, address, uvloop=uvloop) as hosted,
        Connection(hosted.url) as connection,
    ):
        connection.connect()
        [client] = hosted._call_in_loop(lambda server: list(server.connections))
        sock = client.transport.get_extra_info("socket")
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


def test_the_asyncio_client_does_not_wait_for_tcp_acks_either(monkeypatch) -> None:
    async def no_delay(url: str) -> int:
        loop, transports = asyncio.get_running_loop(), []
        create_connection = loop.create_connection

        async def record(*args, **kwargs):
            transports.append(await create_connection(*args, **kwargs))
            return transports[-1]

        monkeypatch.setattr(loop, "create_connection", record)
        async with await aio.connect(url):
            [(transport, _)] = transports
            sock = transport.get_extra_info("socket")
            return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    with Broker() as broker:
        assert asyncio.run(no_delay(broker.listen().url))


def test_a_hosted_server_leaves_signal_wakeups_to_the_application() -> None:
    own, other = socket.socketpair()
    own.setblocking(False)
    with own, other, Broker() as broker:
        before = signal.set_wakeup_fd(own.fileno())
        try:
            broker.listen()
        finally:
            assert signal.set_wakeup_fd(before) == own.fileno()
