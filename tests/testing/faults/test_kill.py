"""The end of a broker in the middle of everything, and its start, as real clients see them."""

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
from minibroker.testing import TestBroker
from minibroker.testing.faults import Faults
from minibroker.testing.faults.faulty_channel import FaultyChannel, FaultyOutbox
from minibroker_client import Connection as Client

from .outboxes import bodies

PERSISTENT = pika.BasicProperties(delivery_mode=2)


def test_clients_are_cut_and_refused_until_it_is_there_again_on_the_same_port(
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


@pytest.mark.parametrize("where", ["unix", "localhost", "native"])
def test_every_address_is_there_again(broker: TestBroker, where: str, tmp_path: Path) -> None:
    unix = str(tmp_path / "socket") if where == "unix" else None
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


def test_what_was_confirmed_is_there_however_often_it_is_killed_meanwhile(tmp_path: Path) -> None:
    """By a thread that does not ask the publishers, and with a log that has a thread, too."""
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


def test_nobody_else_gets_its_port_meanwhile(broker: TestBroker) -> None:
    port = urlsplit(broker.url).port or 0
    broker.kill()
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", port))
    with socket.socket() as other, pytest.raises(ConnectionRefusedError):
        other.connect(("127.0.0.1", port))


def test_it_stays_killed_when_somebody_listens_where_it_did(broker: TestBroker) -> None:
    port = urlsplit(broker.url).port or 0
    broker.kill()
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(("127.0.0.1", port))
        other.listen()
        with pytest.raises(OSError, match="in use"):
            broker.restart()
        assert broker.killed
    broker.restart()
    assert not broker.killed


def test_a_journey_goes_on_after_a_kill_or_ends_there(tmp_path: Path) -> None:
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


def test_faults_do_not_happen_to_those_who_are_cut_by_a_kill(broker: TestBroker) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True)
    for number in range(5):
        channel.publish("", "q", b"%d" % number, Properties(delivery_mode=2))
        channel.get("q")
    broker.faults.on("requeue").out_of_order()
    broker.kill()
    assert bodies(broker) == [b"0", b"1", b"2", b"3", b"4"]
    assert [each.what for each in broker.faults.happened] == ["kill"]


def test_a_server_that_was_closed_before_stays_closed(broker: TestBroker) -> None:
    closed = broker.listen()
    url = pika.URLParameters(broker.listen().url)
    closed.close()
    broker.kill()
    broker.restart()
    pika.BlockingConnection(url).close()
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        pika.BlockingConnection(pika.URLParameters(closed.url))


def test_the_broker_is_killed_in_the_middle_of_something(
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


def test_with_a_log_the_rest_of_a_kill_is_done_by_the_restart(tmp_path: Path) -> None:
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


# -- a broker that can be killed, and what it says to those who come then


def test_everybody_gets_a_connection_on_which_faults_happen(broker: TestBroker) -> None:
    for connection in (broker.connect(), broker.attach("/", "guest")):
        assert isinstance(connection.outbox, FaultyOutbox)
        assert isinstance(connection.channel(), FaultyChannel)


def test_a_killed_broker_can_be_looked_at_and_not_used(
    broker: TestBroker, channel: Channel
) -> None:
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


def test_a_restart_kills_what_was_not_killed(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("transient")
    broker.restart()
    assert channel.connection.closed
    assert list(broker.vhosts["/"].queues) == ["q"]
    assert [each.what for each in broker.faults.happened] == ["kill", "restart"]


def test_without_its_data_nothing_is_left_but_virtual_hosts_and_users(
    broker: TestBroker, channel: Channel
) -> None:
    broker.add_vhost("shop")
    channel.publish("", "q", b"1", Properties(delivery_mode=2))
    broker.kill(keep=False)
    assert list(broker.vhosts) == ["/", "shop"]
    assert not broker.vhosts["/"].queues
    assert str(broker.faults).endswith("killed the broker, discarding its data")


def test_a_log_cannot_be_forgotten(tmp_path: Path) -> None:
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


def test_a_reset_starts_it_again(broker: TestBroker, channel: Channel) -> None:
    broker.kill()
    broker.reset()
    assert not broker.killed
    assert not broker.vhosts["/"].queues


def test_a_function_that_a_fault_calls_cannot_kill_it(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    for function in (broker.kill, broker.restart):
        faults.after(publish=1).call(lambda _, function=function: function())  # type: ignore[misc]  # each its own
        with pytest.raises(
            RuntimeError, match=r"would deadlock in a fault callback: use faults\.after"
        ):
            channel.publish("", "q", b"1")
    broker.kill()  # the test itself can


@pytest.mark.parametrize("logged", [False, True])
def test_a_protected_virtual_host_outlives_a_kill_and_not_a_reset(logged, tmp_path) -> None:
    with TestBroker(data=tmp_path if logged else None) as broker:
        shop = broker.at("shop")
        broker.describe_vhost("shop", protected=True)
        shop.connect().channel().declare_queue("q", durable=True)
        broker.restart()
        shop.assert_queue("q", ready=0)
        broker.reset()
        assert list(broker.vhosts) == ["/"]
