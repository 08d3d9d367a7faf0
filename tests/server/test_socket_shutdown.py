"""Socket shutdown order: the side that receives `close-ok` closes the socket first."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from minibroker.server import ServerSettings
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame
from minibroker.wire.native import LOGIN, MAGIC, frame
from minibroker.wire.native import method_frame as native_frame

from .pair import publishing
from .socket_client import Caller, inside

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker, ManualClock
    from minibroker.server import HostedServer

MIB = 1 << 20
LATE = publishing(1, bytes(100_000), key="q") * 100
"""More than the buffers of both sockets hold."""


def test_input_after_a_close_is_discarded_and_the_client_closes_the_socket_first(
    running: Broker, serve: Callable[..., HostedServer]
) -> None:
    server = serve(running)
    with Caller(server.url) as caller:
        caller.open(1)
        caller.ask(1, spec.QueueDeclare("q", durable=True), spec.QueueDeclareOk)
        caller.send(publishing(1, b"before", key="q") + method_frame(0, spec.ConnectionClose()))
        caller.send(LATE)  # as a client does that queues its frames by channels
        (said,) = caller.read(1)
        assert said.method == spec.ConnectionCloseOk()
        caller.send(LATE)
        caller.socket.shutdown(socket.SHUT_WR)
        assert caller.receive() == b""
    queue = running.vhosts["/"].queues["q"]
    assert queue.message_count == 1


def test_a_native_client_also_closes_the_socket_first(
    running: Broker, serve: Callable[..., HostedServer]
) -> None:
    server = serve(running)
    with Caller(server.url) as caller:
        login = frame([LOGIN, 0, {"response": b"\0guest\0guest"}])
        caller.send(MAGIC + login + native_frame(0, spec.ConnectionClose()) + bytes(16 * MIB))
        answer = native_frame(0, spec.ConnectionCloseOk())
        said = b""
        while not said.endswith(answer):
            said += caller.receive()
        caller.send(bytes(MIB))
        caller.socket.shutdown(socket.SHUT_WR)
        assert caller.receive() == b""


def test_input_before_the_reply_to_the_brokers_close_is_discarded(
    running: Broker, serve: Callable[..., HostedServer]
) -> None:
    server = serve(running)
    with Caller(server.url) as caller:
        caller.open(1)
        caller.ask(1, spec.QueueDeclare("q", durable=True), spec.QueueDeclareOk)
        caller.send(method_frame(1, spec.ChannelOpen()) + LATE)  # a second one is an error
        (said,) = caller.read(1)
        assert isinstance(said.method, spec.ConnectionClose)
        caller.send(LATE + method_frame(0, spec.ConnectionCloseOk()))
        assert caller.receive() == b""
    assert running.vhosts["/"].queues["q"].message_count == 0


def test_a_client_that_never_closes_its_socket_is_dropped_after_a_timeout(
    stopped: Broker, clock: ManualClock, serve: Callable[..., HostedServer]
) -> None:
    server = serve(stopped, ServerSettings(close_timeout=5))
    with Caller(server.url) as caller:
        caller.open()
        caller.ask(0, spec.ConnectionClose(), spec.ConnectionCloseOk)
        clock.advance("4s")
        assert inside(server, lambda inner: len(inner.connections)) == 1
        clock.advance("1s")
        assert caller.receive() == b""
