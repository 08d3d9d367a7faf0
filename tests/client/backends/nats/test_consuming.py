from __future__ import annotations

import signal
import threading
import time
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client.backends.core.connection import BackendConnection
from minibroker_client.backends.nats import transport
from minibroker_client.backends.nats.pulls import CONSUMER, Inbox
from minibroker_client.remote.driver import DriverError

from ....support.waiting import wait_until
from ...transport.clients import TransportClient
from ..drivers import bodies, declare, outgoing

if TYPE_CHECKING:
    from minibroker_client.backends.nats import NatsDriver
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver, PlainClient


def waiting_pulls(plain_client: PlainClient, driver: NatsDriver, queue: str = "q") -> int:
    stream = f"{driver.prefix}+{queue}"
    waiting: int = plain_client.call(
        plain_client.stream.consumer_info(stream, CONSUMER)
    ).num_waiting
    return waiting


def lease_in_thread(
    driver: NatsDriver, wanted: list[tuple[str, int]], wait: float
) -> tuple[Any, Any]:
    """Call `lease` in a new thread. Return the thread and a list for the leases or the error."""
    got: list[Any] = []

    def lease() -> None:
        try:
            got.extend(driver.lease(wanted, wait))
        except DriverError as error:
            got.append(error)

    thread = threading.Thread(target=lease)
    thread.start()
    return thread, got


def wait_for_pull(plain_client: PlainClient, driver: NatsDriver, queue: str = "q") -> None:
    wait_until(lambda: waiting_pulls(plain_client, driver, queue), "a waiting pull")


def test_ready_messages_are_leased_immediately_up_to_the_limit(driver: NatsDriver) -> None:
    driver.put([outgoing(b"%d" % number) for number in range(5)])
    assert bodies(driver.lease([("q", 2)], 60)) == [b"0", b"1"]
    assert bodies(driver.lease([("q", 9)], 60)) == [b"2", b"3", b"4"]
    assert driver.lease([("q", 9)], 0) == []
    assert driver.lease([("q", 9)], 0.01) == []


def test_a_waiting_lease_wakes_up_for_a_new_message(
    driver: NatsDriver, plain_client: PlainClient
) -> None:
    thread, got = lease_in_thread(driver, [("q", 9)], 60)
    wait_for_pull(plain_client, driver)
    driver.put([outgoing(b"1")])
    thread.join(10)
    assert bodies(got) == [b"1"]


def test_a_lease_expires_locally_before_the_server_redelivers(
    driver: NatsDriver,
) -> None:
    driver.put([outgoing(b"1")])
    [leased] = driver.lease([("q", 1)], 10)
    assert leased.token.deadline <= time.monotonic() + 0.9 * driver.lease_seconds


def leave_pull_open(driver: NatsDriver, plain_client: PlainClient) -> None:
    """End a wait on two queues through the other queue, which leaves the pull on `q` open."""
    declare(driver, "other")
    thread, got = lease_in_thread(driver, [("q", 9), ("other", 9)], 60)
    wait_for_pull(plain_client, driver, "q")
    wait_for_pull(plain_client, driver, "other")
    driver.put([outgoing(b"1", "other")])
    thread.join(10)
    assert bodies(got) == [b"1"]
    assert driver.ack(got) == []


def test_a_late_message_from_another_queue_goes_to_the_next_lease(
    driver: NatsDriver, plain_client: PlainClient
) -> None:
    leave_pull_open(driver, plain_client)
    driver.put([outgoing(b"2"), outgoing(b"3", "other")])
    leased: list[Any] = []
    while len(leased) < 2:
        leased += driver.lease([("q", 9), ("other", 9)], 60)
    assert {(each.message.body, each.deliveries) for each in leased} == {(b"2", 0), (b"3", 0)}
    assert driver.ack(leased) == []


def test_an_unclaimed_late_message_is_requeued_before_its_lease_expires(
    driver: NatsDriver, plain_client: PlainClient, open_driver: OpenDriver
) -> None:
    leave_pull_open(driver, plain_client)
    driver.put([outgoing(b"2")])
    assert bodies(open_driver().lease([("q", 9)], 4)) == [b"2"]
    driver.put([outgoing(b"3")])
    assert bodies(driver.lease([("q", 9)], 4)) == [b"3"]


def test_an_unclaimed_late_message_is_requeued_on_close(
    driver: NatsDriver, plain_client: PlainClient, open_driver: OpenDriver
) -> None:
    leave_pull_open(driver, plain_client)
    driver.put([outgoing(b"2")])
    wait_until(lambda: not driver.size("q"), "the open pull to receive the message")
    driver.topology.version()  # a round trip, so that the message has reached the client
    driver.close()
    assert bodies(open_driver().lease([("q", 9)], 4)) == [b"2"]


def test_an_open_pull_is_reused(driver: NatsDriver, plain_client: PlainClient) -> None:
    leave_pull_open(driver, plain_client)
    for _ in range(20):
        driver.put([outgoing(b"1", "other")])
        leased = driver.lease([("q", 9), ("other", 9)], 60)
        assert driver.ack(leased) == []
    assert waiting_pulls(plain_client, driver) == 1
    assert waiting_pulls(plain_client, driver, "other") <= 1


def test_several_threads_may_wait_at_once(driver: NatsDriver, plain_client: PlainClient) -> None:
    one, got = lease_in_thread(driver, [("q", 1)], 60)
    wait_for_pull(plain_client, driver)
    assert driver.lease([("q", 1)], 0.01) == []
    driver.put([outgoing(b"1")])
    one.join(10)
    assert bodies(got) == [b"1"]


def test_an_interrupted_lease_call_leaves_nothing_leased(
    driver: NatsDriver, open_driver: OpenDriver, plain_client: PlainClient
) -> None:
    class Interruption(BaseException):
        pass

    def interrupt(*_: object) -> None:
        raise Interruption

    main = threading.get_ident()

    def signal_it() -> None:
        wait_for_pull(plain_client, driver)
        signal.pthread_kill(main, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, interrupt)
    thread = threading.Thread(target=signal_it)
    try:
        thread.start()
        with pytest.raises(Interruption):
            driver.lease([("q", 9)], 60)
    finally:
        signal.signal(signal.SIGUSR1, before)
        thread.join(10)
    driver.put([outgoing(b"1")])
    assert bodies(open_driver().lease([("q", 9)], 4)) == [b"1"]  # well before the lease expires
    assert driver.lease([("q", 9)], 0) == []


def test_closing_ends_a_waiting_lease_call(driver: NatsDriver, plain_client: PlainClient) -> None:
    thread, got = lease_in_thread(driver, [("q", 9)], 60)
    wait_for_pull(plain_client, driver)
    driver.close()
    thread.join(10)
    assert [type(each) for each in got] == [DriverError]


def test_deleting_a_queue_ends_the_lease_call_and_redeclaring_restores_it(
    driver: NatsDriver, open_driver: OpenDriver, plain_client: PlainClient
) -> None:
    other = open_driver()
    thread, got = lease_in_thread(driver, [("q", 9)], 60)
    wait_for_pull(plain_client, driver)
    other.delete("q")
    thread.join(10)
    assert got == []
    assert driver.lease([("q", 9)], 0.01) == []
    declare(other, "q")
    other.put([outgoing(b"1")])
    assert bodies(driver.lease([("q", 9)], 10)) == [b"1"]


def test_a_deleted_jetstream_consumer_is_recreated(
    driver: NatsDriver, plain_client: PlainClient
) -> None:
    assert driver.lease([("q", 9)], 0) == []
    plain_client.call(plain_client.stream.delete_consumer(f"{driver.prefix}+q", CONSUMER))
    driver.put([outgoing(b"1")])
    assert driver.lease([("q", 9)], 0.01) == []
    assert bodies(driver.lease([("q", 9)], 10)) == [b"1"]


def test_late_messages_are_requeued_in_their_original_position(driver: NatsDriver) -> None:
    driver.put([outgoing(b"%d" % number) for number in range(4)])
    first = driver.lease([("q", 1)], 0)

    async def come_late() -> None:
        taken: list[Any] = []
        await driver._take([("q", 2)], 0, taken)
        for each in taken:
            driver._puller._hold_late_message(each)

    driver._call(come_late())
    driver.nack([*driver.interrupt(), *first])
    assert bodies(driver.lease([("q", 4)], 1)) == [b"0", b"1", b"2", b"3"]


def test_messages_requeued_after_a_cancelled_pull_keep_their_order(
    driver: NatsDriver, plain_client: PlainClient
) -> None:
    driver.put([outgoing(b"%d" % number) for number in range(4)])
    leased = driver.lease([("q", 4)], 0)
    thread, _ = lease_in_thread(driver, [("q", 9)], 60)
    wait_for_pull(plain_client, driver)
    driver.interrupt()
    thread.join(10)
    driver.nack(leased)
    assert bodies([*driver.lease([("q", 1)], 1), *driver.lease([("q", 9)], 1)]) == [
        b"0",
        b"1",
        b"2",
        b"3",
    ]


def hold_in_transit(driver: NatsDriver, body: bytes) -> threading.Event:
    """Hold back a message until the next one, so that a PONG overtakes it, as a server's may."""
    process, in_transit, sent = driver._client._process_msg, [], threading.Event()

    async def hold_back(*parts: Any) -> None:
        if not sent.is_set() and parts[3] == body:
            in_transit.append(parts)
            sent.set()
            return
        while in_transit:
            await process(*in_transit.pop())
        await process(*parts)

    driver._client._process_msg = hold_back
    return sent


@pytest.mark.parametrize("queues", [["q"], ["q", "other"]])
def test_a_message_in_transit_during_a_cancelled_pull_is_not_stranded(
    driver: NatsDriver, open_driver: OpenDriver, plain_client: PlainClient, queues: list[str]
) -> None:
    declare(driver, "other")
    thread, got = lease_in_thread(driver, [(queue, 1) for queue in queues], 60)
    wait_for_pull(plain_client, driver)
    sent = hold_in_transit(driver, b"1")
    open_driver().put([outgoing(b"1")])
    assert sent.wait(10)
    late = driver.interrupt()
    thread.join(10)
    assert bodies([*got, *late]) == [b"1"]


def test_a_message_in_transit_during_close_is_requeued_immediately(
    driver: NatsDriver, open_driver: OpenDriver, plain_client: PlainClient
) -> None:
    declare(driver, "other")
    connection, publisher = BackendConnection(driver, "/"), open_driver()
    thread, _ = lease_in_thread(driver, [("q", 1), ("other", 1)], 60)
    wait_for_pull(plain_client, driver)
    publisher.put([outgoing(b"ends the wait", "other")])
    thread.join(10)  # the pull of q stays open
    sent = hold_in_transit(driver, b"1")
    publisher.put([outgoing(b"1")])
    assert sent.wait(10)
    connection.close()
    assert bodies(publisher.lease([("q", 1)], 0)) == [b"1"]


def test_a_closed_channels_pull_does_not_take_its_requeued_messages(
    driver: NatsDriver, address: Address, plain_client: PlainClient
) -> None:
    declare(driver, "other")
    client = TransportClient(transport, address)
    for queue in ("q", "other"):
        client.channel.call(QueueDeclare(queue))
        client.channel.consume(queue, client.deliveries.append)
    driver.put([outgoing(b"1")])
    client.drain_until(lambda: client.deliveries)
    client.connection.backend.fetcher.fetch(0)  # a fetch blocks only once all queues are idle
    thread = threading.Thread(target=client.connection.backend.fetcher.fetch, args=(60,))
    thread.start()
    wait_for_pull(plain_client, driver)
    driver.put([outgoing(b"ends the wait", "other")])
    thread.join(10)  # the pull of q stays open
    client.channel.close()
    try:
        assert waiting_pulls(plain_client, driver) == 0
        assert bodies(driver.lease([("q", 1)], 0)) == [b"1"]
    finally:
        client.connection.close()


@pytest.mark.parametrize("queues", [["q"], ["q", "other"]])
def test_an_interrupt_just_before_a_lease_ends_one_wait(driver, monkeypatch, queues) -> None:
    declare(driver, "other")
    waits, pull = [], Inbox.pull

    async def pull_at_once(inbox, wanted, wait):
        waits.append(wait)
        return await pull(inbox, wanted, 0.0)

    monkeypatch.setattr(Inbox, "pull", pull_at_once)
    driver.interrupt()
    for wait in (0, 1, 2):
        assert driver.lease([(queue, 1) for queue in queues], wait) == []
    assert [each for each in waits if each] == [2]
