"""The outbox, an on-disk publish buffer that stores each message until it reaches a queue."""

from __future__ import annotations

import gc
import logging
import os
import shutil
import subprocess
import sys
import threading
import weakref
from contextlib import closing, nullcontext
from copy import copy
from functools import partial, partialmethod
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock
from minibroker_client import Connection, Exchange, Queue, pools
from minibroker_client.common import maybe_declare
from minibroker_client.exceptions import (
    BufferFull,
    MessageExpired,
    MessageNacked,
    MessageReturned,
    NotFound,
    OperationalError,
    PreconditionFailed,
)
from minibroker_client.local.model_channel import MemoryChannel
from minibroker_client.outbox.expiry import Clock, has_expired, with_remaining_ttl
from minibroker_client.outbox.sender import OutboxSender
from minibroker_client.outbox.spool import DECLARATIONS, Spool, StoredMessage

from ...support.counting import calls
from ...support.forking import FORK_MARKS, run_in_fork
from ...support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client import Producer

    from ...support.proxy import Proxy

NO_DELAYS = {"interval_start": 0, "interval_step": 0, "interval_max": 0}
RELEASED = Path(__file__).parent / "outboxes"
"""Outboxes with three messages that commit a57696d wrote, after a clean close and after a kill."""
ONE_PROTOCOL = pytest.mark.parametrize("scheme", ["amqp"])
"""Limits a test to one protocol, for behaviour that occurs before any data is sent."""


class Device:
    """A simulated program whose outbox persists across restarts."""

    def __init__(self, proxy: Proxy, directory: Path) -> None:
        self.proxy = proxy
        self.directory = directory
        self.scheme = "amqp"

    def start(self, **buffer: Any) -> Connection:
        """Return the connection for a new run of the program. Closing it ends the run."""
        kept = {"directory": str(self.directory), "fsync": "never", **buffer}
        return Connection(
            self.proxy.url(self.scheme), transport_options={"buffer": kept, **NO_DELAYS}
        )

    def publish_offline(self, use: Callable[[Producer], object]) -> None:
        """Run the program once while the broker is unreachable, calling `use` with a producer."""
        self.proxy.refusing = True
        with self.start() as connection:
            use(connection.Producer())
        self.proxy.refusing = False


@pytest.fixture
def device(proxy: Proxy, tmp_path: Path, scheme: str) -> Device:
    device = Device(proxy, tmp_path / "outbox")
    device.scheme = scheme
    return device


def bodies(broker: Broker, queue: str = "q") -> list[bytes]:
    """Remove a queue's messages and return their bodies."""
    channel = broker.connect().channel()
    found = []
    while (got := channel.get(queue, no_ack=True)) is not None:
        found.append(got.entry.message.body)
    return found


def declare(broker: Broker, queue: str = "q", **arguments: Any) -> None:
    broker.connect().channel().declare_queue(queue, durable=True, **arguments)


def flush_and_count(connection: Connection) -> int:
    """Wait for all confirms, and return the number of messages left in the outbox."""
    connection.wait_for_confirms(timeout=TIMEOUT)
    assert connection.buffer is not None
    return len(connection.buffer)


# -- declarations are sent before the messages that depend on them

WORK = Exchange("work", "topic")
BOUND = Queue("q", WORK, routing_key="a.#")


def by_declare(producer: Producer) -> None:
    producer.publish(b"1", exchange=WORK, routing_key="a.b", declare=[BOUND])


def by_maybe_declare(producer: Producer) -> None:
    maybe_declare(BOUND, producer.channel)
    producer.publish(b"1", exchange="work", routing_key="a.b")


def by_queue_declare(producer: Producer) -> None:
    Queue("q", Exchange("work", "topic"), "a.#", channel=producer.channel).declare()
    producer.exchange = WORK
    producer.publish(b"1", routing_key="a.b")


def by_simple_queue(producer: Producer) -> None:
    assert producer.connection is not None
    producer.connection.SimpleQueue("q").put(b"1")


@pytest.mark.integration
@pytest.mark.parametrize("use", [by_declare, by_maybe_declare, by_queue_declare, by_simple_queue])
def test_stored_declarations_are_replayed_before_stored_messages(
    device: Device, real_broker: Broker, use: Callable[[Producer], None]
) -> None:
    device.publish_offline(use)
    with device.start() as connection:
        assert flush_and_count(connection) == 0
    assert bodies(real_broker) == [b"1"]


@pytest.mark.integration
def test_messages_of_several_runs_arrive_in_order(device: Device, real_broker: Broker) -> None:
    for run in range(3):
        device.publish_offline(
            lambda producer, run=run: [
                producer.publish(b"%d-%d" % (run, number), routing_key="q", declare=[Queue("q")])
                for number in range(5)
            ]
        )
    with device.start() as connection:
        connection.Producer().publish(b"now", routing_key="q")
        assert flush_and_count(connection) == 0
    kept = [b"%d-%d" % (run, number) for run in range(3) for number in range(5)]
    assert bodies(real_broker) == [*kept, b"now"]


def test_a_message_may_wait_longer_than_a_broker_waits_for_an_ack(
    device: Device, real_broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = ManualClock()
    monkeypatch.setattr(Broker, "__init__", partialmethod(Broker.__init__, clock=clock))
    declare(real_broker)
    device.proxy.refusing = True
    with device.start() as connection:
        connection.Producer().publish(b"before", routing_key="q")
        for _ in range(100):
            clock.advance("1m")
        connection.Producer().publish(b"after", routing_key="q")
        device.proxy.refusing = False
        assert flush_and_count(connection) == 0
    assert bodies(real_broker) == [b"before", b"after"]


@pytest.mark.integration
def test_a_declaration_is_stored_once_and_deleted_with_the_messages(device: Device) -> None:
    def declarations() -> int:
        with Broker(data=device.directory) as broker:
            return broker.vhosts["/"].queues[DECLARATIONS].message_count

    def publish(producer: Producer) -> None:
        for _ in range(10):
            producer.publish(b"x", exchange=WORK, routing_key="a.b", declare=[BOUND])

    device.publish_offline(publish)
    device.publish_offline(publish)
    assert declarations() == 3  # exchange, queue, binding
    with device.start() as connection:
        assert flush_and_count(connection) == 0
    assert declarations() == 0


@pytest.mark.integration
@ONE_PROTOCOL
def test_storing_a_declaration_costs_no_more_among_many(device: Device) -> None:
    costs: list[int] = []

    def publish(producer: Producer) -> None:
        for number in range(30):
            queue = Queue(f"q{number}", WORK, "a")
            called = calls(partial(producer.publish, b"", declare=[queue]))
            costs.append(called.count("_fields"))

    device.publish_offline(publish)
    assert costs[-1] == costs[1] > 0


@ONE_PROTOCOL
def test_the_latest_declarations_are_replayed_by_the_next_process(
    device: Device, real_broker: Broker
) -> None:
    def publish(producer: Producer) -> None:
        channel = producer.channel
        for step in (
            partial(channel.declare_queue, "own", exclusive=True),
            partial(channel.bind_queue, "own", "amq.direct"),
            *(partial(channel.declare_queue, "q", durable=each) for each in (True, False, True)),
        ):
            step()
            producer.publish(b"", routing_key="q")

    declare(real_broker, "own")
    device.publish_offline(publish)
    with device.start() as connection:
        assert flush_and_count(connection) == 0
        connection.Producer().publish(b"", exchange="amq.direct", mandatory=True)
        with pytest.raises(MessageReturned):
            flush_and_count(connection)
    assert list(real_broker.vhosts["/"].queues) == ["own", "q"]
    declare(real_broker)  # as a durable queue


@pytest.mark.parametrize("how", ["closed", "killed"])
def test_a_version_1_outbox_is_sent_completely(
    device: Device, real_broker: Broker, how: str
) -> None:
    shutil.copytree(RELEASED / how, device.directory)
    with device.start() as connection:
        connection.Producer().publish(b"new", exchange=WORK, routing_key="a", declare=[BOUND])
        assert flush_and_count(connection) == 3  # their queue does not exist
        jobs = Queue("jobs", WORK, routing_key="jobs.#")
        connection.Producer().publish(b"fourth", routing_key="jobs", declare=[jobs])
        assert flush_and_count(connection) == 0
    channel = real_broker.connect().channel()
    found = [channel.get("jobs", no_ack=True) for _ in range(4)]
    messages = [got.entry.message for got in found if got is not None]
    assert [message.body for message in messages] == [
        b'{"order": 1}', b"\x00\xff", b"third", b"fourth",
    ]  # fmt: skip
    first = messages[0].properties
    assert (first.message_id, first.priority, first.headers) == (
        "first",
        3,
        {"a": [1, {"b": None}]},
    )
    assert first.timestamp is not None


@pytest.mark.parametrize(
    ("then", "now", "arrives"),
    [(2e9, 2e9 + 30, True), (2e9, 2e9 + 90, False), (100, 2e9, True), (2e9, 100, True)],
)
def test_time_in_the_outbox_counts_toward_expiration_if_clocks_were_right(
    device: Device, real_broker: Broker, then: float, now: float, arrives: bool
) -> None:
    declare(real_broker)
    device.proxy.refusing = True
    with device.start() as connection:
        assert connection.buffer is not None
        connection.buffer.clock.time = lambda: then
        connection.Producer().publish(b"1", routing_key="q", expiration=60)
        connection.Producer().publish(b"2", routing_key="q")
    device.proxy.refusing = False
    with device.start() as connection:
        assert connection.buffer is not None
        connection.buffer.clock.time = lambda: now
        with nullcontext() if arrives else pytest.raises(MessageExpired):
            flush_and_count(connection)
        assert flush_and_count(connection) == 0
    assert bodies(real_broker) == ([b"1", b"2"] if arrives else [b"2"])


@pytest.mark.parametrize(
    ("ttl", "seconds", "has_waited", "remaining", "is_expired"),
    [
        ("2000", 1.999, True, "1", False),
        ("2000", 2, False, "0", True),
        ("0", 0.01, False, "0", False),
        ("5", 0.01, False, "0", False),
        ("0", 0.01, True, "0", True),
        ("0", 5, False, "0", True),
    ],
)
def test_a_short_ttl_ends_only_if_the_message_is_held_up(
    ttl, seconds, has_waited, remaining, is_expired
):
    """A TTL of 0 asks the broker to deliver the message only to a waiting consumer."""
    message = StoredMessage("", "q", b"", {"expiration": ttl}, False, 1.0, 0.0)
    clock = Clock(monotonic=lambda: seconds)
    assert with_remaining_ttl(message, clock) == {"expiration": remaining}
    assert has_expired(message, clock, has_waited) == is_expired


# -- rejected messages stay in the outbox


@pytest.mark.integration
def test_an_unroutable_message_stays_blocks_nothing_and_is_reported_once(
    device: Device, real_broker: Broker, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)

    def publish(producer: Producer) -> None:
        for number in range(3):
            producer.publish(b"%d" % number, routing_key="nowhere")
        producer.publish(b"good", routing_key="q", declare=[Queue("q")])

    device.publish_offline(publish)
    for _ in range(2):
        with device.start() as connection:
            assert flush_and_count(connection) == 3
            assert connection.buffer is not None
            assert [each.body for each in connection.buffer.refused] == [b"0", b"1", b"2"]
            assert "NO_ROUTE" in connection.buffer.refused[0].reason
            assert flush_and_count(connection) == 3
        [output] = [each for each in caplog.messages if "stays in the outbox" in each]
        assert "exchange '' with routing key 'nowhere'" in output
        caplog.clear()
    assert bodies(real_broker) == [b"good"]
    declare(real_broker, "nowhere")
    with device.start() as connection:
        assert flush_and_count(connection) == 0
    assert bodies(real_broker, "nowhere") == [b"0", b"1", b"2"]


@ONE_PROTOCOL
@pytest.mark.parametrize(
    ("answer", "stored", "reasons"),
    [
        (True, 0, []),
        (None, 1, []),
        (False, 1, ["the broker rejected the message (basic.nack)"]),
        (ValueError("cannot be encoded"), 1, ["cannot be encoded"]),
    ],
)
def test_only_an_ack_deletes_a_message(device, real_broker, monkeypatch, answer, stored, reasons):
    def settle_with_answer(sender, channel):
        scripted = copy(channel)
        scripted.raw = SimpleNamespace(answer=lambda _: answer)
        settle(sender, scripted)

    settle = OutboxSender._settle
    declare(real_broker)
    with device.start() as connection, monkeypatch.context() as patch:
        connection.connect()
        patch.setattr(OutboxSender, "_settle", settle_with_answer)
        connection.Producer().publish(b"1", routing_key="q")
        assert [each.reason for each in connection.buffer.refused] == reasons
        assert len(connection.buffer) == stored
        for each in connection.buffer.refused:
            connection.buffer.discard(each)


def test_refused_messages_keep_their_order_when_confirms_are_read_out_of_order(
    device, real_broker, monkeypatch
):
    settle = OutboxSender._settle

    def settle_in_reverse(sender, channel):
        channel.attempts = dict(sorted(channel.attempts.items(), reverse=True))
        settle(sender, channel)

    def publish(producer):
        for body in (b"0", b"1", b"2"):
            producer.publish(body, routing_key="later")

    device.publish_offline(publish)
    monkeypatch.setattr(OutboxSender, "_settle", settle_in_reverse)
    with device.start() as connection:
        assert flush_and_count(connection) == 3
        assert [each.body for each in connection.buffer.refused] == [b"0", b"1", b"2"]
        Queue("later", channel=connection).declare()
        assert flush_and_count(connection) == 0
    assert bodies(real_broker, "later") == [b"0", b"1", b"2"]


def test_a_rejected_message_is_retried_when_its_queue_is_declared(
    device: Device, real_broker: Broker
) -> None:
    with device.start() as connection:
        producer = connection.Producer()
        producer.publish(b"early", routing_key="q", mandatory=False)
        assert flush_and_count(connection) == 1
        Queue("q", channel=connection).declare()
        producer.publish(b"late", routing_key="q")
        assert flush_and_count(connection) == 0
        assert bodies(real_broker) == [b"early", b"late"]
        producer.publish(b"other", routing_key="p", mandatory=False)
        assert flush_and_count(connection) == 1
        declare(real_broker, "p")  # on another connection
        assert flush_and_count(connection) == 1
        assert connection.buffer is not None
        now = connection.buffer.clock.monotonic()
        connection.buffer.clock.monotonic = lambda: now + 11
        assert flush_and_count(connection) == 0
        assert bodies(real_broker, "p") == [b"other"]


@pytest.mark.integration
def test_only_messages_for_a_missing_exchange_stay_in_the_outbox(
    device: Device, real_broker: Broker
) -> None:
    def publish(producer: Producer) -> None:
        for number in range(20):
            exchange = "gone" if number % 2 else ""
            producer.publish(b"%d" % number, exchange=exchange, routing_key="q")

    declare(real_broker)
    device.publish_offline(publish)
    for _ in range(2):
        with device.start() as connection:
            assert flush_and_count(connection) == 10
            connection.Producer().publish(b"next", routing_key="q")
            assert flush_and_count(connection) == 10
            assert connection.buffer is not None
            assert "no exchange 'gone'" in connection.buffer.refused[0].reason
    even = [b"%d" % number for number in range(0, 20, 2)]
    assert bodies(real_broker) == [*even, b"next", b"next"]
    channel = real_broker.connect().channel()
    channel.declare_exchange("gone", "fanout", durable=True)
    channel.bind_queue("q", "gone")
    with device.start() as connection:
        assert flush_and_count(connection) == 0
    assert bodies(real_broker) == [b"%d" % number for number in range(1, 20, 2)]


@pytest.mark.integration
@pytest.mark.parametrize("is_offline", [False, True])
def test_one_more_message_that_closes_the_channel_does_not_send_the_earlier_ones_again(
    device: Device, real_broker: Broker, monkeypatch: pytest.MonkeyPatch, is_offline: bool
) -> None:
    opened: list[None] = []
    open_channel = OutboxSender._open_channel
    monkeypatch.setattr(
        OutboxSender,
        "_open_channel",
        lambda sender, **options: opened.append(None) or open_channel(sender, **options),
    )
    declare(real_broker)
    device.proxy.refusing = is_offline
    with device.start() as connection:
        connection.buffer.clock.monotonic = lambda: 0.0
        for _ in range(30):
            connection.Producer().publish(b"", routing_key="q", user_id="another")
        device.proxy.refusing = False
        with pytest.raises(PreconditionFailed):
            flush_and_count(connection)
        assert connection.buffer is not None
        assert len(connection.buffer.refused) == 30
    assert len(opened) < 5 * 30


@pytest.mark.integration
def test_a_rejection_is_raised_once_by_a_wait_and_the_message_stays(
    device: Device, real_broker: Broker
) -> None:
    declare(real_broker, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    with device.start() as connection:
        producer = connection.Producer()
        wrong: tuple[tuple[dict[str, Any], type[Exception]], ...] = (
            ({"routing_key": "q"}, MessageNacked),
            ({"routing_key": "q", "exchange": "gone"}, NotFound),
            ({"routing_key": "nowhere", "mandatory": True}, MessageReturned),
        )
        producer.publish(b"1", routing_key="q")
        for number, (where, error) in enumerate(wrong):
            producer.publish(b"2", **where)
            with pytest.raises(error):
                flush_and_count(connection)
            assert flush_and_count(connection) == number + 1
        bodies(real_broker)
        assert connection.buffer is not None
        connection.buffer.discard(connection.buffer.refused[-1])
    with device.start() as connection:
        assert flush_and_count(connection) == 1
    assert bodies(real_broker) == [b"2"]


def test_a_declaration_that_differs_now_does_not_hold_up_its_messages(
    device: Device, real_broker: Broker
) -> None:
    device.publish_offline(by_declare)
    declare(real_broker, arguments={"x-max-priority": 5})
    with device.start() as connection:
        assert flush_and_count(connection) == 0
    assert bodies(real_broker) == [b"1"]


# -- limits


def test_a_full_outbox_drops_only_optional_messages_and_then_raises(
    device: Device, caplog: pytest.LogCaptureFixture
) -> None:
    device.publish_offline(lambda it: [it.publish(b"", exchange="amq.topic") for _ in range(3)])
    with device.start(max_messages=3) as connection:
        producer = connection.Producer()
        assert flush_and_count(connection) == 3
        for _ in range(3):
            producer.publish(b"job", routing_key="nowhere", mandatory=False)
        assert flush_and_count(connection) == 3
        assert "dropped an unroutable message" in caplog.text
        with pytest.raises(BufferFull, match="3 rejected by the broker or unroutable"):
            producer.publish(b"job", routing_key="nowhere")
        assert connection.buffer is not None
        assert [each.body for each in connection.buffer.refused] == [b"job"] * 3


FULL_DISK = """
import resource, signal, sys
from minibroker_client import Connection
from minibroker_client.exceptions import BufferFull
from minibroker_client.outbox import spool
spool.DISK_FULL_TIMEOUT = 0.05
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
options = {"buffer": {"directory": sys.argv[2]}}
connection = Connection(sys.argv[1], transport_options=options)
producer = connection.Producer()
producer.publish(bytes(5000), routing_key="q")
resource.setrlimit(resource.RLIMIT_FSIZE, (300_000, resource.RLIM_INFINITY))
kept = 1
try:
    while True:
        producer.publish(bytes(5000), routing_key="q")
        kept += 1
except BufferFull as error:
    print(kept, len(connection.buffer), error)
"""


@pytest.mark.integration
@ONE_PROTOCOL
def test_a_full_disk_is_raised_and_nothing_is_lost(device: Device, real_broker: Broker) -> None:
    declare(real_broker)
    device.proxy.refusing = True
    program = [sys.executable, "-c", FULL_DISK, device.proxy.url(), str(device.directory)]
    done = subprocess.run(program, capture_output=True, text=True, check=False, timeout=TIMEOUT)
    kept, buffered, output = done.stdout.split(maxsplit=2)
    assert kept == buffered
    assert "cannot be written" in output
    device.proxy.refusing = False
    with device.start() as connection:
        assert flush_and_count(connection) == 0
    assert len(bodies(real_broker)) == int(kept) > 10


# -- processes and threads


def test_confirmed_messages_are_removed_in_the_background(
    device: Device, real_broker: Broker
) -> None:
    declare(real_broker)
    with device.start() as connection:
        for number in range(20):
            connection.Producer().publish(b"%d" % number, routing_key="q")
        assert connection.buffer is not None
        wait_until(lambda: len(connection.buffer) == 0)  # `len` does not read from the socket
        assert len(connection.buffer) == 0


OTHER = """
import sys
from minibroker_client import Connection
options = {"buffer": {"directory": sys.argv[2]}}
Connection(sys.argv[1], transport_options=options).Producer().publish("x", routing_key="q")
"""


@pytest.mark.integration
@ONE_PROTOCOL
def test_another_process_gets_a_clear_error_that_the_outbox_is_in_use(device: Device) -> None:
    with device.start() as connection:
        connection.connect()
        program = [sys.executable, "-c", OTHER, device.proxy.url(), str(device.directory)]
        done = subprocess.run(program, capture_output=True, text=True, check=False, timeout=TIMEOUT)
    assert f"is open in process {os.getpid()}: use a separate directory" in done.stderr


@pytest.mark.integration
@pytest.mark.parametrize("mark", [pytest.param(0, marks=FORK_MARKS)])
@pytest.mark.parametrize("spooled", [True, False])
def test_a_forked_child_neither_sends_nor_deletes_its_parents_messages(
    device: Device, real_broker: Broker, spooled: bool, mark: int
) -> None:
    declare(real_broker)
    device.proxy.refusing = True
    options: dict[str, Any] = {"buffer": {"directory": str(device.directory)} if spooled else True}
    with Connection(
        device.proxy.url(device.scheme), transport_options={**options, **NO_DELAYS}
    ) as connection:
        producer = connection.Producer()
        producer.publish(b"parent's", routing_key="q")
        device.proxy.refusing = False

        def child() -> str:
            producer.publish(b"child's", routing_key="q")
            connection.close()
            return "published"

        output = run_in_fork(child)
        if spooled:
            assert output.startswith("OperationalError")
            assert "use a separate directory for each process" in output
        else:
            assert output == "published"
        connection.wait_for_confirms(timeout=TIMEOUT)
    found = sorted(bodies(real_broker))
    assert found == ([b"parent's"] if spooled else [b"child's", b"parent's"])


@pytest.mark.integration
def test_connections_of_one_process_share_an_outbox(device: Device, real_broker: Broker) -> None:
    declare(real_broker)
    with device.start() as first, device.start() as second:
        group = [connection.Producer() for connection in (first, second)]
        for number in range(20):
            group[number % 2].publish(b"%d" % number, routing_key="q")
        assert flush_and_count(first) == flush_and_count(second) == 0
    assert sorted(bodies(real_broker), key=int) == [b"%d" % number for number in range(20)]
    with device.start() as connection:
        with pools.producers[connection].acquire(block=True) as producer:
            producer.publish(b"pooled", routing_key="q")
        pools.reset()
        assert flush_and_count(connection) == 0
    assert bodies(real_broker) == [b"pooled"]


def test_different_paths_to_one_directory_share_an_outbox(
    proxy: Proxy, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(tmp_path))
    proxy.refusing = True

    def named(directory: object) -> Connection:
        return Connection(proxy.url(), transport_options={"buffer": {"directory": directory}})

    with named(tmp_path / "outbox") as first:
        first.Producer().publish(b"1", routing_key="q")
        with named("~/outbox") as second:
            second.Producer().publish(b"2", routing_key="q")
        with named(str(tmp_path / "outbox")) as third:
            assert len(third.buffer or ()) == 1


def test_an_unusable_directory_is_an_error_that_names_the_fix(proxy: Proxy, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    options = {"buffer": {"directory": tmp_path / "file" / "outbox"}}
    with (
        pytest.raises(OperationalError, match="give the buffer a writable directory"),
        Connection(proxy.url(), transport_options=options) as connection,
    ):
        connection.Producer().publish(b"1", routing_key="q")


@pytest.mark.integration
def test_the_messages_of_a_closed_and_a_forgotten_connection_are_sent(
    device: Device, real_broker: Broker
) -> None:
    declare(real_broker)
    device.proxy.refusing = True
    with device.start().Pool().acquire() as pooled:  # closed when it is released
        pooled.Producer().publish(b"pooled", routing_key="q")
    forgotten = device.start()
    forgotten.Producer().publish(b"forgotten", routing_key="q")
    reference = weakref.ref(forgotten)
    del forgotten
    gc.collect()
    device.proxy.refusing = False
    with reference() as connection:
        wait_until(lambda: not len(connection.buffer))
    assert bodies(real_broker) == [b"pooled", b"forgotten"]


@pytest.mark.integration
def test_any_thread_may_publish(device: Device, real_broker: Broker) -> None:
    declare(real_broker)
    with device.start() as connection:
        channel = connection.default_channel

        def publish(thread: int) -> None:
            for number in range(50):
                channel.publish("", "q", b"%d-%d" % (thread, number))

        threads = [threading.Thread(target=publish, args=(each,)) for each in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert flush_and_count(connection) == 0
    found = bodies(real_broker)
    assert len(found) == len(set(found)) == 200


@pytest.mark.integration
def test_an_outbox_of_a_newer_version_is_left_alone(device: Device) -> None:
    device.publish_offline(lambda producer: producer.publish(b"1", routing_key="q"))
    with Broker(data=device.directory) as broker:
        channel = broker.connect().channel()
        got = channel.get("unconfirmed")
        assert got is not None
        old = got.entry.message.properties
        assert old.headers is not None
        changed = type(old)(headers={**old.headers, "version": 99}, delivery_mode=2)
        channel.publish("", "unconfirmed", b"2", changed)
        channel.ack(got.entry.tag)
    with device.start() as connection, pytest.raises(OperationalError, match="newer version"):
        connection.connect()


def test_an_outbox_still_works_after_an_interrupted_publish(
    device: Device, real_broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with device.start() as connection:
        publish = partial(connection.Producer().publish, routing_key="q", declare=[Queue("q")])
        publish(b"1")
        with monkeypatch.context() as patch:
            patch.setattr(MemoryChannel, "confirmed", interrupt)
            with pytest.raises(KeyboardInterrupt):
                publish(b"2")
        publish(b"3")
        connection.wait_for_confirms(timeout=TIMEOUT)
    with device.start() as connection:
        connection.wait_for_confirms(timeout=TIMEOUT)
    assert bodies(real_broker) == [b"1", b"3"]


def test_a_batch_after_an_interrupted_publish_is_stored_completely(tmp_path, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    first, *batch = (StoredMessage("", "q", body, {}, False) for body in (b"1", b"2", b"3"))
    with closing(Spool(str(tmp_path), "never")) as spool:
        with monkeypatch.context() as patch:
            patch.setattr(MemoryChannel, "confirmed", interrupt)
            with pytest.raises(KeyboardInterrupt):
                spool.add([first])
        spool.add(batch)
    with closing(Spool(str(tmp_path), "never")) as spool:
        assert list(spool.unowned.values()) == batch


def test_a_rejection_is_removed_with_its_message(device: Device) -> None:
    full = Queue("q", queue_arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    with device.start() as connection:
        connection.Producer().publish(b"1", routing_key="q", declare=[full])
        connection.Producer().publish(b"2", routing_key="nowhere", mandatory=True)
        buffer = connection.buffer
        wait_until(lambda: len(buffer.refused) == 2)
        connection.Producer().publish(b"3", routing_key="r", declare=[Queue("r")])
        wait_until(lambda: not buffer._sender.expects_confirms)
        for refused in buffer.refused:
            buffer.discard(refused)
        connection.wait_for_confirms(timeout=TIMEOUT)
