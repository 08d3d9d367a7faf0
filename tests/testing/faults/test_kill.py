"""Killing and restarting a broker, as real clients see it."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pika
import pytest

from minibroker import Properties, SystemClock
from minibroker.errors import ConnectionForced
from minibroker.model.channel import Channel
from minibroker.server.port_reservations import CAN_RESERVE_PORTS
from minibroker.testing import TestBroker
from minibroker.testing.faults import Faults
from minibroker.testing.faults.faulty_channel import FaultyChannel, FaultyDeliveryQueue
from minibroker_client import Connection as Client

from ...support.platforms import address_in_use, requires
from ...support.ports import free_ports
from ..vhosts import new_vhost
from .outboxes import bodies

PERSISTENT = pika.BasicProperties(delivery_mode=2)


@pytest.mark.integration
def test_clients_are_dropped_and_refused_until_the_restart_on_the_same_port(
    broker: TestBroker, dial: Callable[..., Any]
) -> None:
    connection, url = dial(), broker.url
    connection.channel().queue_declare("q", durable=True)
    broker.kill()
    with pytest.raises(pika.exceptions.StreamLostError):
        connection.process_data_events(20)
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        dial()
    broker.restart()
    assert broker.url == url
    assert dial().channel().queue_declare("q", passive=True).method.message_count == 0
    assert [each.what for each in broker.faults.happened] == ["kill", "restart"]


@pytest.mark.parametrize(
    "where", [pytest.param("unix", marks=requires("Unix sockets")), "localhost", "native"]
)
def test_restart_listens_on_every_address_again(broker: TestBroker, where: str, request) -> None:
    unix = str(request.getfixturevalue("short_tmp_path") / "socket") if where == "unix" else None
    server = broker.listen("localhost", unix=unix)
    for url in server.native_urls if where == "native" else server.urls:
        for _ in range(2):
            with Client(url) as client:
                client.SimpleQueue("q").put(1)
            broker.kill()
            with pytest.raises(ConnectionRefusedError), Client(url) as client:
                client.connect()
            broker.restart()
    assert len(bodies(broker)) == 2 * len(server.urls)


@pytest.mark.integration
def test_confirmed_messages_survive_repeated_kills(tmp_path: Path) -> None:
    """The kills are not synchronized with the publishers or with the storage thread."""
    with TestBroker(data=tmp_path, clock=SystemClock()) as broker:
        url = pika.URLParameters(broker.url)
        with broker.connect() as connection:
            connection.channel().declare_queue("q", durable=True)
        confirmed: list[bytes] = []
        progress, over = threading.Semaphore(0), threading.Event()

        def publish(name: int) -> None:
            number = 0
            while not over.is_set():
                with (
                    suppress(pika.exceptions.AMQPError),
                    pika.BlockingConnection(url) as connection,
                ):
                    channel = connection.channel()
                    channel.confirm_delivery()
                    while not over.is_set():
                        number += 1
                        body = b"%d/%d" % (name, number)
                        channel.basic_publish("", "q", body, PERSISTENT)
                        confirmed.append(body)
                        progress.release()

        threads = [threading.Thread(target=publish, args=(name,)) for name in range(3)]
        for thread in threads:
            thread.start()
        for _ in range(4):
            for _ in range(20):
                assert progress.acquire(timeout=20)
            broker.kill()
            count = len(bodies(broker))
            broker.restart()
            assert count >= 20
        over.set()
        for thread in threads:
            thread.join()
        assert set(confirmed) <= set(bodies(broker))


@pytest.mark.skipif(not CAN_RESERVE_PORTS, reason="macOS does not reserve ports")
def test_port_is_reserved_while_the_broker_is_killed(broker: TestBroker) -> None:
    port = urlsplit(broker.url).port or 0
    broker.kill()
    with socket.socket() as other, pytest.raises(OSError, match=address_in_use()):
        other.bind(("127.0.0.1", port))
    with socket.socket() as other, pytest.raises(ConnectionRefusedError):
        other.connect(("127.0.0.1", port))


@pytest.mark.skipif(not CAN_RESERVE_PORTS, reason="macOS does not reserve ports")
def test_port_is_reserved_as_soon_as_the_server_stops_listening(broker):
    port = urlsplit(broker.url).port
    broker._kill_switch.kill_nowait(keep=True)  # as a fault does
    broker._hosted[0]._call_in_loop(lambda _: None)
    with socket.socket() as other, pytest.raises(OSError, match=address_in_use()):
        other.bind(("127.0.0.1", port))


def test_kill_and_restart_work_without_a_reservation_as_on_macos(broker, monkeypatch):
    monkeypatch.setattr("minibroker.server.port_reservations.CAN_RESERVE_PORTS", False)
    (port,) = free_ports(1)
    broker.listen("127.0.0.1", port)
    broker.kill()
    with socket.socket() as other:
        other.bind(("127.0.0.1", port))
    broker.restart()
    socket.create_connection(("127.0.0.1", port)).close()


def test_broker_stays_killed_if_its_port_is_taken(broker: TestBroker) -> None:
    port = urlsplit(broker.url).port or 0
    broker.kill()
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(("127.0.0.1", port))
        other.listen()
        with pytest.raises(OSError, match=address_in_use()):
            broker.restart()
        assert broker.killed
    broker.restart()
    assert not broker.killed


def test_journey_continues_or_ends_at_a_kill(tmp_path: Path) -> None:
    for data in (None, tmp_path):
        with TestBroker(data=data) as broker:
            channel = broker.connect().channel()
            channel.declare_queue("q", durable=True)
            channel.publish("", "q", b"1", Properties(message_id="kept", delivery_mode=2))
            channel.publish("", "q", b"2", Properties(message_id="lost"))
            broker.kill()
            broker.restart()
            got = broker.connect().channel().get("q")
            assert got is not None
            assert got.entry.message.body == b"1"
            assert broker.journey("kept").what == ["published", "entered", "delivered"]
            assert broker.journey("lost").what == ["published", "entered", "removed"]
            assert "the broker was killed by the test" in str(broker.journey("lost"))


def test_faults_do_not_fire_for_connections_dropped_by_a_kill(broker: TestBroker) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True)
    for number in range(5):
        channel.publish("", "q", b"%d" % number, Properties(delivery_mode=2))
        channel.get("q")
    broker.faults.on("requeue").out_of_order()
    broker.kill()
    assert bodies(broker) == [b"0", b"1", b"2", b"3", b"4"]
    assert [each.what for each in broker.faults.happened] == ["kill"]


def test_closed_server_stays_closed_after_a_restart(broker: TestBroker) -> None:
    closed = broker.listen()
    url = pika.URLParameters(broker.listen().url)
    closed.close()
    broker.kill()
    broker.restart()
    pika.BlockingConnection(url).close()
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        pika.BlockingConnection(pika.URLParameters(closed.url))


def test_fault_kills_the_broker_during_an_operation(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    channel.declare_queue("transient")
    faults.after(publish=2).kill()
    channel.publish("", "q", b"1")
    with pytest.raises(ConnectionForced):
        channel.publish("", "q", b"2", Properties(delivery_mode=2))
    assert broker.killed
    assert bodies(broker) == [b"2"]
    assert list(broker.vhosts["/"].queues) == ["q"]
    assert [each.what for each in faults.happened] == ["kill", "kill"]
    broker.restart()
    faults.after(connect=1).kill(keep=False)
    with pytest.raises(ConnectionForced):
        broker.connect()
    assert not broker.vhosts["/"].queues


def test_restart_completes_a_triggered_kill_with_a_data_directory(tmp_path: Path) -> None:
    with TestBroker(data=tmp_path) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)
        broker.faults.after(publish=2).kill()
        channel.publish("", "q", b"1")
        with pytest.raises(ConnectionForced):
            channel.publish("", "q", b"2", Properties(delivery_mode=2))
        assert broker.killed
        broker.restart()
        assert bodies(broker) == [b"2"]


# -- Killing a broker, and using it while it is down


def test_every_connection_supports_faults(broker: TestBroker) -> None:
    for connection in (broker.connect(), broker._attach("/", "guest")):
        assert isinstance(connection.delivery_queue, FaultyDeliveryQueue)
        assert isinstance(connection.channel(), FaultyChannel)


def test_killed_broker_can_be_inspected_but_not_used(broker: TestBroker, channel: Channel) -> None:
    channel.publish("", "q", b"1", Properties(delivery_mode=2))
    channel.publish("", "q", b"2")
    assert not broker.killed
    broker.kill()
    broker.kill()
    assert broker.killed
    assert channel.connection.closed
    assert bodies(broker) == [b"1"]
    with pytest.raises(
        ConnectionForced, match=r"^the broker was killed by the test: call restart\(\)"
    ):
        broker.connect()
    broker.restart()
    assert broker.connect().channel().get("q") is not None


def test_restart_kills_a_running_broker_first(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("transient")
    broker.restart()
    assert channel.connection.closed
    assert list(broker.vhosts["/"].queues) == ["q"]
    assert [each.what for each in broker.faults.happened] == ["kill", "restart"]


def test_keep_false_leaves_only_virtual_hosts_and_users(
    broker: TestBroker, channel: Channel
) -> None:
    broker.add_vhost("shop")
    channel.publish("", "q", b"1", Properties(delivery_mode=2))
    broker.kill(keep=False)
    assert list(broker.vhosts) == ["/", "shop"]
    assert not broker.vhosts["/"].queues
    assert str(broker.faults).endswith("killed the broker, discarding its data")


def test_keep_false_is_rejected_with_a_data_directory(tmp_path: Path) -> None:
    with TestBroker(data=tmp_path) as broker:
        with pytest.raises(
            ValueError, match=r"kill\(keep=False\) is not supported with a data directory"
        ):
            broker.kill(keep=False)
        with pytest.raises(
            ValueError, match=r"kill\(keep=False\) is not supported with a data directory"
        ):
            broker.faults.after(publish=1).optional().kill(keep=False)
        assert not broker.killed


def test_reset_restarts_a_killed_broker(broker: TestBroker, channel: Channel) -> None:
    broker.kill()
    broker.reset()
    assert not broker.killed
    assert not broker.vhosts["/"].queues


def test_kill_is_rejected_in_a_fault_callback(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    for function in (broker.kill, broker.restart):
        faults.after(publish=1).call(lambda _, function=function: function())  # type: ignore[misc]  # binds the loop variable
        with pytest.raises(
            RuntimeError, match=r"would deadlock in a fault callback: use faults\.after"
        ):
            channel.publish("", "q", b"1")
    broker.kill()  # allowed outside a fault callback


@pytest.mark.parametrize("logged", [False, True])
def test_protected_virtual_host_survives_a_kill_but_not_a_reset(logged, tmp_path) -> None:
    with TestBroker(data=tmp_path if logged else None) as broker:
        shop = new_vhost(broker, "shop")
        broker.describe_vhost("shop", protected=True)
        shop.connect().channel().declare_queue("q", durable=True)
        broker.restart()
        shop.assert_queue("q", ready=0)
        broker.reset()
        assert list(broker.vhosts) == ["/"]
