"""Many threads that use one broker with the system clock."""

from __future__ import annotations

import gc
import sys
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.errors import ConnectionForced, NotFound, PublisherBlocked
from minibroker.events import Blocked, Unblocked
from minibroker.model.queues import Entry

from ..support.invariants import check_invariants
from ..support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel

QUORUM = {"x-queue-type": "quorum", "x-delivery-limit": 3}


@pytest.fixture(autouse=True)
def _threads_take_turns_500_times_as_often() -> Iterator[None]:
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    yield
    sys.setswitchinterval(before)


@pytest.fixture
def broker() -> Iterator[Broker]:
    """Yield a broker on the system clock."""
    with Broker() as broker:
        yield broker
        check_invariants(broker)


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    """Yield a thread pool, whose futures propagate errors to the test."""
    with ThreadPoolExecutor(24) as pool:
        yield pool


def entry_of(connection: LocalConnection) -> Entry:
    item = connection.drain(TIMEOUT)
    assert isinstance(item, Entry)
    return item


def body_of(connection: LocalConnection) -> bytes:
    return entry_of(connection).message.body


# -- work


def publish_all(broker: Broker, publisher: int, count: int) -> None:
    with broker.connect() as connection:
        channel = connection.channel()
        channel.confirm_select()
        for number in range(count):
            channel.publish("", "jobs", b"%d-%d" % (publisher, number))
        tags = []
        for _ in range(count):
            event = connection.drain(TIMEOUT)
            assert not isinstance(event, Entry)
            tags.append(getattr(event, "tag", None))
        assert tags == list(range(1, count + 1))


def work(connection: LocalConnection, done: SimpleQueue[bytes]) -> None:
    """Ack all deliveries, but requeue some on their first delivery."""
    channel = connection.channel()
    channel.qos(5)
    channel.consume("jobs")
    try:
        while True:
            entry = entry_of(connection)
            if not entry.redelivered and entry.tag % 7 == 0:
                channel.nack(entry.tag)
            else:
                channel.ack(entry.tag)
                done.put(entry.message.body)
    except ConnectionForced:
        pass


@pytest.mark.integration
@pytest.mark.parametrize("arguments", [{}, QUORUM], ids=["classic", "quorum"])
def test_eight_publishers_and_eight_consumers_lose_and_duplicate_nothing(
    broker: Broker, threads: ThreadPoolExecutor, arguments: dict[str, str | int]
) -> None:
    broker.connect().channel().declare_queue("jobs", durable=True, arguments=arguments)
    done: SimpleQueue[bytes] = SimpleQueue()
    connections = [broker.connect() for _ in range(8)]
    workers = [threads.submit(work, connection, done) for connection in connections]
    publishers = [threads.submit(publish_all, broker, number, 400) for number in range(8)]
    acked = [done.get(timeout=TIMEOUT) for _ in range(8 * 400)]
    for publisher in publishers:
        publisher.result(TIMEOUT)
    for connection in connections:
        connection.close()
    for worker in workers:
        worker.result(TIMEOUT)
    assert sorted(acked) == sorted(b"%d-%d" % (p, n) for p in range(8) for n in range(400))
    assert done.empty()
    assert broker.connect().channel().declare_queue("jobs", passive=True) == ("jobs", 0, 0)


@pytest.mark.semantics(68)
def test_one_publisher_and_one_consumer_in_two_threads_keep_the_order(
    broker: Broker, threads: ThreadPoolExecutor
) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("jobs")
    taker = broker.connect()
    taker.channel().consume("jobs", no_ack=True)
    taken = threads.submit(lambda: [body_of(taker) for _ in range(2000)])
    for number in range(2000):
        channel.publish("", "jobs", b"%d" % number)
    assert taken.result(TIMEOUT) == [b"%d" % number for number in range(2000)]


# -- waiting


def test_a_drain_that_waits_is_woken_by_a_delivery(
    broker: Broker, threads: ThreadPoolExecutor
) -> None:
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("jobs")
    channel.consume("jobs", no_ack=True)
    waiting = threads.submit(body_of, connection)
    wait_until(lambda: connection._needs_wakeup)
    channel.publish("", "jobs", b"x")
    assert waiting.result(TIMEOUT) == b"x"


def test_threads_draining_one_connection_receive_distinct_items(
    broker: Broker, threads: ThreadPoolExecutor
) -> None:
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("jobs")
    waiting = [threads.submit(body_of, connection) for _ in range(4)]
    wait_until(lambda: connection._needs_wakeup)
    for number in range(4):
        channel.publish("", "jobs", b"%d" % number)
    channel.consume("jobs", no_ack=True)
    assert sorted(each.result(TIMEOUT) for each in waiting) == [b"0", b"1", b"2", b"3"]


@pytest.mark.parametrize("closes", ["connection", "broker"])
def test_a_drain_that_waits_ends_when_its_connection_is_closed(
    broker: Broker, threads: ThreadPoolExecutor, closes: str
) -> None:
    connection = broker.connect()
    waiting = [threads.submit(connection.drain) for _ in range(2)]
    wait_until(lambda: connection._needs_wakeup)
    (connection if closes == "connection" else broker).close()
    for each in waiting:
        with pytest.raises(ConnectionForced, match="the connection is closed"):
            each.result(TIMEOUT)


@pytest.mark.integration
def test_closing_a_channel_disturbs_no_thread_that_drains_the_connection(
    broker: Broker, threads: ThreadPoolExecutor
) -> None:
    connection = broker.connect()
    channel = connection.channel()
    for name in ("jobs", "other"):
        channel.declare_queue(name)
    channel.consume("jobs", no_ack=True)
    channel.publish("", "other", b"other")

    def take() -> list[bytes]:
        taken: list[bytes] = []
        while len(taken) < 2000:
            entry = entry_of(connection)
            if entry.queue.name == "jobs":
                taken.append(entry.message.body)
        return taken

    taken = threads.submit(take)
    passing = connection.channel()
    for number in range(2000):
        if number % 10 == 0:
            passing = connection.channel()
            passing.consume("other")
        channel.publish("", "jobs", b"%d" % number)
        if number % 10 == 9:
            passing.close()
    assert taken.result(TIMEOUT) == [b"%d" % number for number in range(2000)]


# -- memory


def publishers_waiting(broker: Broker) -> bool:
    """Return whether a thread is blocked by the memory alarm."""
    return bool(broker._model.flow_control._unblocked._waiters)  # type: ignore[attr-defined]  # of the Condition


@pytest.fixture
def full() -> Iterator[tuple[Broker, Channel, int]]:
    """Yield a broker over its memory limit, a consumer's channel, and an unacked tag."""
    with Broker(memory_limit=500) as broker:
        connection = broker.connect()
        channel = connection.channel()
        channel.declare_queue("jobs")
        channel.consume("jobs")
        channel.publish("", "jobs", bytes(200))
        assert connection.drain(0) == Blocked("low on memory")
        yield broker, channel, entry_of(connection).tag
        check_invariants(broker)


def test_a_publisher_that_waits_for_memory_is_woken_by_an_ack(
    full: tuple[Broker, Channel, int], threads: ThreadPoolExecutor
) -> None:
    broker, consumer, tag = full
    publisher = broker.connect()
    channel = publisher.channel()
    waiting = threads.submit(channel.publish, "", "jobs", b"next")
    wait_until(lambda: publishers_waiting(broker))
    assert not waiting.done()
    consumer.ack(tag)
    assert waiting.result(TIMEOUT) == 0
    assert isinstance(consumer.connection.delivery_queue.popleft(), Unblocked)
    assert consumer.connection.delivery_queue.popleft().message.body == b"next"  # type: ignore[union-attr]  # an entry


def test_publisher_blocked_by_memory_raises_after_its_timeout(
    full: tuple[Broker, Channel, int],
) -> None:
    broker, _, _ = full
    channel = broker.connect().channel()
    with pytest.raises(
        PublisherBlocked,
        match=r"low on memory: the queues hold 600 bytes, the limit is 500; "
        r"publishing was still blocked after 0\.01 seconds",
    ):
        channel.publish("", "jobs", b"next", timeout=0.01)
    assert channel.declare_queue("jobs", passive=True).message_count == 0


@pytest.mark.parametrize("closes", ["broker", "connection", "channel"])
def test_publisher_blocked_by_memory_wakes_when_its_channel_closes(
    full: tuple[Broker, Channel, int], threads: ThreadPoolExecutor, closes: str
) -> None:
    broker, _, _ = full
    connection = broker.connect()
    channel = connection.channel()
    waiting = threads.submit(channel.publish, "", "jobs", b"next", timeout=TIMEOUT)
    wait_until(lambda: publishers_waiting(broker))
    ends = {"broker": broker.close, "connection": connection.close, "channel": channel.close}
    ends[closes]()
    with pytest.raises(Exception, match="the channel is closed"):
        waiting.result(TIMEOUT)


# -- time


def ladder(channel: Channel) -> None:
    """Declare a queue with a short TTL, and consume from its dead-letter queue."""
    channel.declare_queue("dead")
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("waiting", arguments={**arguments, "x-message-ttl": 20})
    channel.consume("dead", no_ack=True)


@pytest.mark.semantics(89, 101)
def test_messages_expire_on_time_in_an_idle_broker(broker: Broker) -> None:
    connection = broker.connect()
    channel = connection.channel()
    ladder(channel)
    for body in (b"1", b"2"):
        channel.publish("", "waiting", body)
        assert body_of(connection) == body


def test_no_thread_is_started_before_there_is_a_deadline(broker: Broker) -> None:
    assert broker._ticker is not None
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("jobs")
    channel.consume("jobs", no_ack=True)
    channel.publish("", "jobs", b"x")
    assert not broker._ticker.running
    ladder(channel)
    assert not broker._ticker.running
    channel.publish("", "waiting", b"x")
    assert broker._ticker.running


def test_closing_a_broker_ends_its_thread(broker: Broker) -> None:
    assert broker._ticker is not None
    channel = broker.connect().channel()
    ladder(channel)
    channel.publish("", "waiting", b"x")
    broker.close()
    assert not broker._ticker.running


def test_timer_thread_exits_when_an_unclosed_broker_is_collected() -> None:
    broker = Broker()
    assert broker._ticker is not None
    channel = broker.connect().channel()
    channel.declare_queue("idle", arguments={"x-expires": 3_600_000})
    thread = broker._ticker._thread
    assert thread is not None
    assert thread.is_alive()
    del broker, channel

    def ended() -> bool:
        gc.collect()  # repeated, because the timer thread may hold a temporary reference
        return not thread.is_alive()

    wait_until(ended)


def test_connection_keeps_its_broker_and_timers_alive() -> None:
    connection = Broker().connect()
    gc.collect()
    channel = connection.channel()
    ladder(channel)
    channel.publish("", "waiting", b"x")
    assert body_of(connection) == b"x"


# -- everything at once


def churn(broker: Broker, name: str, rounds: int) -> None:
    """Declare and delete a queue and an exchange repeatedly."""
    with broker.connect() as connection:
        channel = connection.channel()
        for _ in range(rounds):
            channel.declare_queue(name, arguments={"x-max-length": 5, "x-message-ttl": 1})
            channel.bind_queue(name, "amq.fanout")
            channel.declare_exchange(name, "topic", auto_delete=True)
            channel.bind_queue(name, name, "#")
            channel.bind_exchange(name, "amq.fanout")
            channel.consume(name, tag="c", no_ack=True)
            channel.cancel("c")
            channel.unbind_queue(name, name, "#")
            channel.delete_queue(name)


def flood(broker: Broker, name: str, rounds: int) -> None:
    """Publish to queues and exchanges that may or may not exist."""
    with broker.connect() as connection:
        channel = connection.channel()
        for _ in range(rounds):
            channel.publish("amq.fanout", "a.b", b"x", mandatory=True)
            channel.publish("", name, b"y")
            try:
                channel.publish(name, "a.b", b"z")
            except NotFound:
                continue


@pytest.mark.integration
def test_concurrent_declare_delete_and_publish_keep_the_broker_consistent(
    broker: Broker, threads: ThreadPoolExecutor
) -> None:
    jobs = [threads.submit(churn, broker, f"q{number % 3}-{number}", 100) for number in range(4)]
    jobs += [threads.submit(flood, broker, f"q{number % 3}-{number}", 200) for number in range(4)]
    for job in jobs:
        job.result(TIMEOUT)
    check_invariants(broker)
    assert not broker.vhosts["/"].queues
    assert not broker.vhosts["/"].connections
