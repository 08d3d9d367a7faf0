"""The server on real sockets: event-loop iterations, internal errors, logging and shutdown."""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import pytest

from minibroker import Broker
from minibroker.server import HostedServer, Server
from minibroker.server.listener import _Socket
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame

from ..support.raw_client import RawClient
from .pair import publishing
from .server_thread import call_in_server

if TYPE_CHECKING:
    from collections.abc import Callable

# -- Event-loop iterations


def test_a_session_from_beginning_to_end(
    running: Broker, serve: Callable[..., HostedServer]
) -> None:
    with RawClient(serve(running).url) as caller:
        caller.open(1)
        caller.ask(1, spec.QueueDeclare("q", durable=True), spec.QueueDeclareOk)
        caller.ask(1, spec.BasicConsume("q", "t"), spec.BasicConsumeOk)
        caller.send(publishing(1, b"body", key="q"))
        (said,) = caller.read(1)
        assert (said.method, said.body) == (spec.BasicDeliver("t", 1, False, "", "q"), b"body")
        caller.close_gracefully()
    assert running.vhosts["/"].connections == set()


def test_a_burst_from_one_client_arrives_while_other_clients_are_served(
    running: Broker, serve: Callable[..., HostedServer]
) -> None:
    url = serve(running).url
    count = 20_000
    with RawClient(url) as busy, RawClient(url) as other:
        busy.open(1)
        other.open(1)
        busy.ask(1, spec.QueueDeclare("q", durable=True), spec.QueueDeclareOk)
        busy.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
        data = publishing(1, bytes(300), key="q") * count
        sender = threading.Thread(target=busy.send, args=(data,))
        sender.start()
        for _ in range(20):
            other.ask(1, spec.BasicQos(), spec.BasicQosOk)
        confirmed = 0
        while confirmed < count:
            said = busy.read_at_least(1)[-1]
            assert isinstance(said.method, spec.BasicAck)
            confirmed = said.method.delivery_tag
        sender.join()
        ok = other.ask(1, spec.QueueDeclare("q", passive=True), spec.QueueDeclareOk)
        assert ok.message_count == count


def test_a_message_that_another_thread_publishes_wakes_the_server(
    running: Broker, serve: Callable[..., HostedServer]
) -> None:
    channel = running.connect().channel()
    channel.declare_queue("q", durable=True)
    with RawClient(serve(running).url) as caller:
        caller.open(1)
        caller.ask(1, spec.BasicConsume("q", "t"), spec.BasicConsumeOk)
        for number in range(100):
            channel.publish("", "q", str(number).encode())
        bodies = [each.body for each in caller.read(100)]
        assert bodies == [str(number).encode() for number in range(100)]


def test_confirms_with_a_data_directory_arrive_promptly(
    tmp_path: object, serve: Callable[..., HostedServer]
) -> None:
    with Broker(data=str(tmp_path)) as running:
        server = serve(running)
        with RawClient(server.url) as caller:
            caller.open(1)
            caller.ask(1, spec.QueueDeclare("q", durable=True), spec.QueueDeclareOk)
            caller.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
            caller.send(publishing(1, b"m", key="q", header=b"\x10\x00\x02") * 3)
            confirmed = 0
            while confirmed < 3:
                said = caller.read_at_least(1)[-1]
                assert isinstance(said.method, spec.BasicAck)
                confirmed = said.method.delivery_tag
            caller.close_gracefully()


def test_pika_sees_nothing_unusual(running: Broker, serve: Callable[..., HostedServer]) -> None:
    pika = pytest.importorskip("pika")
    connection = pika.BlockingConnection(pika.URLParameters(serve(running).url))
    channel = connection.channel()
    channel.queue_declare("q", durable=True)
    channel.confirm_delivery()
    for size in (0, 1, 131_064, 131_065, 1 << 20):
        channel.basic_publish("", "q", bytes(size))
        method, _, body = channel.basic_get("q", auto_ack=True)
        assert (method.routing_key, len(body)) == ("q", size)
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="no queue 'nowhere'"):
        channel.basic_get("nowhere")
    connection.close()


# -- Internal errors


def test_an_internal_error_is_541_and_is_logged(
    running: Broker,
    serve: Callable[..., HostedServer],
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    def fail(*_: object) -> None:
        raise ZeroDivisionError("on purpose")

    with RawClient(serve(running).url) as caller:
        caller.open(1)
        (connection,) = running.vhosts["/"].connections
        monkeypatch.setattr(type(connection.channels[0]), "purge_queue", fail)
        caller.send(method_frame(1, spec.QueuePurge("q")))
        (said,) = caller.read(1)
        text = "INTERNAL_ERROR - internal broker error; see the broker's log for details"
        assert said.method == spec.ConnectionClose(541, text, 0, 0)
    assert "internal error" in caplog.text
    assert "on purpose" in caplog.text


def test_a_write_error_closes_one_connection_and_the_iteration_continues(
    running: Broker,
    serve: Callable[..., HostedServer],
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    server = serve(running)
    with RawClient(server.url) as wrong, RawClient(server.url) as right:
        wrong.open(1)
        right.open(1)
        for caller in (wrong, right):
            caller.ask(1, spec.QueueDeclare("q", durable=True), spec.QueueDeclareOk)
        fan = running.connect().channel()
        for number, caller in enumerate((wrong, right)):
            caller.ask(1, spec.QueueDeclare(f"q{number}", durable=True), spec.QueueDeclareOk)
            caller.ask(1, spec.QueueBind(f"q{number}", "amq.fanout"), spec.QueueBindOk)
            caller.ask(1, spec.BasicConsume(f"q{number}"), spec.BasicConsumeOk)

        def break_first(inner: Server) -> None:
            for each in inner.connections:
                model = each.protocol.model
                assert model is not None
                if any(
                    tag for tag in model.channels[0].consumers.values() if tag.queue.name == "q0"
                ):
                    monkeypatch.setattr(each.protocol, "take", None)

        call_in_server(server, break_first)
        fan.publish("amq.fanout", "", b"m")
        assert right.read(1)[0].body == b"m"
        assert wrong.receive() == b""
    assert "internal error" in caplog.text


# -- Logging


def test_connections_and_errors_are_logged(
    running: Broker, serve: Callable[..., HostedServer], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "minibroker.server")
    with RawClient(serve(running).url) as caller:
        caller.open(1)
        caller.ask(1, spec.BasicGet("nowhere"), spec.ChannelClose)
        caller.send(method_frame(1, spec.ChannelCloseOk()) + method_frame(0, spec.TxSelect()))
        caller.read(1)
        caller.send(method_frame(0, spec.ConnectionCloseOk()))
        assert caller.receive() == b""
    told = [
        (record.levelname, record.__dict__["fields"]["event"])
        for record in caplog.records
        if record.name == "minibroker.server"
    ]
    assert told[:3] == [
        ("INFO", "connected"),
        ("WARNING", "channel closed"),
        ("WARNING", "closing"),
    ]
    fields = caplog.records[0].__dict__["fields"]
    assert fields["user"] == "guest"
    assert fields["peer"].startswith("127.0.0.1:")


def test_nothing_is_logged_below_the_log_level(
    running: Broker, serve: Callable[..., HostedServer], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.ERROR, "minibroker.server")
    with RawClient(serve(running).url) as caller:
        caller.open(1)
        caller.close_gracefully()
    assert caplog.records == []


# -- Shutdown


def test_closing_notifies_all_clients_and_waits_for_their_replies(
    running: Broker, serve: Callable[..., HostedServer]
) -> None:
    server = serve(running)
    callers = [RawClient(server.url).open(1) for _ in range(5)]
    ending = threading.Thread(target=server.close, args=(20,))
    ending.start()
    text = "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'"
    for caller in callers:
        (said,) = caller.read(1)
        assert said.method == spec.ConnectionClose(320, text, 0, 0)
    assert ending.is_alive()
    for caller in callers:
        caller.send(method_frame(0, spec.ConnectionCloseOk()))
        assert caller.receive() == b""
        caller.socket.close()
    ending.join()


@pytest.mark.semantics(16)
def test_closing_does_not_wait_for_a_blocked_publisher(
    serve: Callable[..., HostedServer],
) -> None:
    with Broker(memory_limit=0) as running:
        channel = running.connect().channel()
        channel.declare_queue("q", durable=True)
        channel.publish("", "q", b"too much")
        server = serve(running)
        with RawClient(server.url) as caller:
            caller.open(1)
            caller.send(publishing(1, b"m", key="q"))
            ending = threading.Thread(target=server.close, args=(20,))
            ending.start()
            (said,) = caller.read(1)
            assert isinstance(said.method, spec.ConnectionClose)
            caller.send(method_frame(0, spec.ConnectionCloseOk()))
            assert caller.receive() == b""
            ending.join()


def test_a_client_that_connects_during_shutdown_is_dropped(
    running: Broker, serve: Callable[..., HostedServer]
) -> None:
    server = serve(running)

    def closing(inner: Server, on: bool) -> None:
        inner._closing = on

    call_in_server(server, lambda inner: closing(inner, True))
    with RawClient(server.url) as caller:
        assert caller.receive() == b""
    call_in_server(server, lambda inner: closing(inner, False))


def test_waking_a_connection_after_the_loop_is_closed_is_harmless(running: Broker) -> None:
    async def application() -> Server:
        async with running.serve("127.0.0.1", 0) as server:
            return server

    server = asyncio.run(application())
    gone = threading.Thread(target=server.wake, args=(_Socket(server),))
    gone.start()
    gone.join()
    server.close_soon()


def test_closing_waits_for_a_client_that_connected_after_the_server_was_empty(
    running: Broker, serve: Callable[..., HostedServer]
) -> None:
    server = serve(running)
    with RawClient(server.url) as first:
        first.open().close_gracefully()
    with RawClient(server.url) as second:
        second.open()
        ending = threading.Thread(target=server.close, args=(20,))
        ending.start()
        (said,) = second.read(1)
        assert isinstance(said.method, spec.ConnectionClose)
        ending.join(0.1)
        assert ending.is_alive()  # the server waits for `close-ok`
        second.send(method_frame(0, spec.ConnectionCloseOk()))
        assert second.receive() == b""
        ending.join()


def test_input_from_a_killed_client_is_read_after_a_write_to_it_fails() -> None:
    ours, theirs = socket.socketpair()
    heard: list[bytes] = []
    made = _Socket(cast("Any", SimpleNamespace(remove_connection=lambda _: None)))
    made._first_bytes, made._lost = None, False
    made.protocol = cast("Any", SimpleNamespace(receive=heard.append, lost=lambda: None))
    made.transport = cast(
        "Any", SimpleNamespace(get_extra_info={"socket": ours, "ssl_object": None}.get)
    )
    theirs.sendall(b"the rest")
    theirs.close()
    made.connection_lost(BrokenPipeError())
    ours.close()
    assert b"".join(heard) == b"the rest"
