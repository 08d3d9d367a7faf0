"""On every backend, each message has one owner, however a process continues or exits."""

from __future__ import annotations

import os
import signal
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueuePurge
from minibroker_client import exceptions

from ...support.forking import FORK_MARKS, run_in_fork
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT
from ..transport.clients import TransportClient
from .namespaces import HOWTO_KIND, KINDS, SHORT

if TYPE_CHECKING:
    from collections.abc import Callable

    OpenClient = Callable[..., TransportClient]

pytestmark = FORK_MARKS
UNORDERED = {"moto", "ministack", "azureservicebus"}
"""The servers that do not guarantee message order."""
CAN_LIST_LEASES = {"redis", "valkey", "mongodb"}
"""The servers that can list a client's leases."""
LONG = 60
"""A lease duration, in seconds, that outlasts any test."""


@pytest.fixture
def open_client(connect_to_each_backend: OpenClient) -> OpenClient:
    return connect_to_each_backend


@pytest.fixture
def filled(open_client: OpenClient) -> TransportClient:
    """Return a client whose queue `q` has five messages."""
    return fill(open_client(LONG))


def fill(client: TransportClient) -> TransportClient:
    """Declare a queue, and publish five messages to it."""
    client.channel.call(QueueDeclare("q"))
    for number in range(5):
        client.publish("q", b"%d" % number)
    return client


def consume_remaining(open_client: OpenClient, count: int, lease: float = LONG) -> list[bytes]:
    """Consume `count` messages and any further ready ones, and return their sorted bodies."""
    client = open_client(lease)  # some backends apply the receiving client's lease duration
    client.channel.consume("q", client.deliveries.append)
    client.drain_until(lambda: len(client.deliveries) >= count)
    with suppress(TimeoutError):
        while True:
            client.connection.drain(0.2)
    client.channel.ack(0, multiple=True)
    return sorted(each.message.body for each in client.deliveries)


# -- a cancelled consumer


@pytest.mark.integration
@pytest.mark.parametrize("count", [1, 3])
def test_a_cancelled_consumers_undelivered_messages_are_requeued(
    open_client: OpenClient, filled: TransportClient, count: int
) -> None:
    got: list[bytes] = []

    def take(delivery: Any) -> None:
        got.append(delivery.message.body)
        filled.channel.ack(delivery.tag)

    tag = filled.channel.consume("q", take)
    filled.drain_until(lambda: len(got) == count)
    received = filled.channel.cancel(tag)
    filled.channel.requeue_unseen([each.tag for each in received])
    assert consume_remaining(open_client, 5 - count) == sorted(
        {b"0", b"1", b"2", b"3", b"4"} - set(got)
    )


def test_a_cancelled_consumers_undelivered_messages_keep_their_position(
    each_kind: str, open_client: OpenClient, filled: TransportClient
) -> None:
    if each_kind in UNORDERED:
        pytest.skip("this backend does not preserve the order")
    tag = filled.channel.consume("q", filled.deliveries.append)
    filled.drain_until(lambda: len(filled.deliveries) == 2)
    received = [each.tag for each in filled.channel.cancel(tag)]
    assert received == [3]
    filled.channel.requeue_unseen(received)
    order = []
    while got := filled.channel.get("q", no_ack=True):
        order.append(got.delivery.message.body)
    assert order == [b"2", b"3", b"4"]


# -- a process that exits abruptly


@pytest.mark.integration
def test_a_completed_publish_survives_the_process(
    open_client: OpenClient, filled: TransportClient
) -> None:
    def publish() -> None:
        client = open_client()
        client.publish("q", b"5")
        os._exit(0)

    assert run_in_fork(publish) == ""
    assert consume_remaining(open_client, 6) == [b"0", b"1", b"2", b"3", b"4", b"5"]


@pytest.mark.sample(1)
@pytest.mark.integration
def test_a_completed_ack_survives_the_process(open_client: OpenClient) -> None:
    fill(open_client(SHORT))

    def ack() -> None:
        client = open_client(SHORT)
        client.channel.consume("q", client.deliveries.append)
        client.drain_until(lambda: len(client.deliveries) == 3)
        for delivery in client.deliveries:
            if delivery.message.body != b"2":
                client.channel.ack(delivery.tag)
        os._exit(0)

    assert run_in_fork(ack) == ""
    assert consume_remaining(open_client, 3, SHORT) == [b"2", b"3", b"4"]


def test_an_idle_producer_notices_that_its_server_was_restarted(
    each_kind: str, open_client: OpenClient, filled: TransportClient
) -> None:
    if each_kind == HOWTO_KIND:
        pytest.skip("there is no server")
    server = shared_server(each_kind)
    if not server.durable:
        pytest.skip("the emulator loses its queues on restart")
    server.restart()
    there = {b"0", b"1", b"2", b"3", b"4"}
    for body in (b"5", b"6"):
        with suppress(exceptions.RecoverableConnectionError):
            filled.publish("q", body)
            there.add(body)
    assert consume_remaining(open_client, len(there)) == sorted(there)


# -- a fork


def test_a_forked_child_cannot_use_its_parents_connection(
    open_client: OpenClient, filled: TransportClient
) -> None:
    filled.channel.consume("q", filled.deliveries.append)
    filled.drain_until(lambda: len(filled.deliveries) == 2)
    calls: list[Callable[[], object]] = [
        lambda: filled.publish("q", b"child"),
        lambda: filled.channel.ack(1),
        lambda: filled.connection.drain(0),
        lambda: filled.channel.get("q"),
        lambda: filled.channel.call(QueueDeclare("r")),
    ]

    def use() -> int:
        refused = 0
        for call in calls:
            try:
                call()
            except exceptions.RecoverableConnectionError as error:
                refused += "belongs to the parent process" in str(error)
        filled.connection.close()
        return refused

    assert run_in_fork(use) == str(len(calls))
    filled.channel.ack(2, multiple=True)
    filled.drain_until(lambda: len(filled.deliveries) == 5)
    assert [each.redelivered for each in filled.deliveries] == [False] * 5


@pytest.mark.integration
def test_a_forked_child_does_not_block_on_its_parents_locks(
    open_client: OpenClient, filled: TransportClient
) -> None:
    """Another thread uses the connection continuously, so it may hold the locks at any moment."""
    done = threading.Event()

    def publish() -> None:
        while not done.is_set():
            filled.publish("q", b"more")

    thread = threading.Thread(target=publish)
    thread.start()
    try:
        for _ in range(3):
            output = run_in_fork(lambda: filled.publish("q", b"child"))
            assert "belongs to the parent process" in output
    finally:
        done.set()
        thread.join(TIMEOUT)


# -- threads and signals


@pytest.fixture
def waiting(filled: TransportClient) -> TransportClient:
    """Return a client whose consumer has received the only message, so that draining blocks."""
    filled.channel.call(QueuePurge("q"))
    filled.publish("q", b"seen")
    filled.channel.consume("q", filled.deliveries.append)
    filled.drain_until(lambda: filled.deliveries)
    return filled


@pytest.mark.integration
def test_another_thread_closes_a_consumer_that_waits(
    open_client: OpenClient, waiting: TransportClient
) -> None:
    closing = threading.Timer(0.2, waiting.connection.close)
    closing.start()
    with pytest.raises(exceptions.RecoverableConnectionError):
        waiting.connection.drain(TIMEOUT)
    closing.join(TIMEOUT)
    assert consume_remaining(open_client, 1) == [b"seen"]


@pytest.mark.integration
def test_a_signal_handler_closes_a_consumer_that_waits(
    open_client: OpenClient, waiting: TransportClient
) -> None:
    def close(*_: Any) -> None:
        waiting.connection.close()

    before = signal.signal(signal.SIGALRM, close)
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    try:
        with pytest.raises(exceptions.RecoverableConnectionError):
            waiting.connection.drain(TIMEOUT)
    finally:
        signal.signal(signal.SIGALRM, before)
    assert consume_remaining(open_client, 1) == [b"seen"]


@pytest.mark.parametrize("each_kind", [kind for kind in KINDS if kind in CAN_LIST_LEASES])
def test_messages_interrupted_by_ctrl_c_are_requeued_on_close(
    open_client: OpenClient, filled: TransportClient
) -> None:
    driver = filled.connection.backend.driver
    lease = driver.lease

    def interrupted(*arguments: Any) -> None:
        assert lease(*arguments)
        raise KeyboardInterrupt

    driver.lease = interrupted
    with pytest.raises(KeyboardInterrupt):
        filled.channel.get("q")
    filled.connection.close()
    assert consume_remaining(open_client, 5) == [b"0", b"1", b"2", b"3", b"4"]


@pytest.mark.integration
def test_threads_publish_on_one_channel(open_client: OpenClient, filled: TransportClient) -> None:
    def publish(first: int) -> None:
        for number in range(first, first + 5):
            filled.publish("q", b"%d" % number)

    threads = [threading.Thread(target=publish, args=(5 * turn,)) for turn in range(1, 4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(TIMEOUT)
    assert sorted(map(int, consume_remaining(open_client, 20))) == list(range(20))
