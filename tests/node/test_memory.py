"""The memory limit of `minibroker serve`, which by default applies to the whole process."""

import logging
import threading
import time
from contextlib import ExitStack

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.common.process_memory import CGROUP, Available
from minibroker.errors import PreconditionFailed, PublisherBlocked
from minibroker.node import memory
from minibroker.node.memory import MAX_INTERVAL, MemoryLimit, MemoryWatcher
from minibroker.testing import TestBroker

from ..support.invariants import check_invariants
from ..support.waiting import TIMEOUT

MB = 1_000_000
AVAILABLE, LIMIT, CEILING = 10 * MB, 6 * MB, 8 * MB


class Process:
    """A watched broker whose process size is set by the test."""

    def __init__(self, broker):
        self.broker = broker
        self.size = self.time = 0
        self.watcher = MemoryWatcher(
            broker._model, LIMIT, AVAILABLE, lambda: self.size, lambda: self.time
        )
        self.channel = broker.connect().channel()

    def blocks_at(self, size):
        self.size = size
        self.time += 1
        self.watcher.check()
        check_invariants(self.broker)
        return self.broker.blocked is not None


@pytest.fixture
def make_broker():
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(Broker(clock=ManualClock(), **options))


@pytest.fixture
def process(make_broker):
    return Process(make_broker(blocked_timeout=0, profile="rabbitmq-4.3"))


def fill(channel, location):
    """Make the broker hold a backlog of more than a tenth of the limit."""
    retry = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 1000}
    arguments = {
        "priorities": {"x-max-priority": 5},
        "quorum": {"x-queue-type": "quorum"},
        "retrying": {"x-queue-type": "quorum", **retry},
        "stream": {"x-queue-type": "stream"},
    }
    channel.declare_queue("q", durable=True, arguments=arguments.get(location))
    channel.declare_exchange("x", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    for _ in range(20):
        properties = Properties(headers={"x-delay": 1000, "h": bytes(50_000)})
        channel.publish("x" if location == "delayed" else "", "q", b"", properties)
        if location in {"unacked", "requeued", "retrying"}:
            channel.get("q")
    if location in {"requeued", "retrying"}:
        channel.nack(0, multiple=True)


@pytest.mark.parametrize(
    "location",
    ["ready", "priorities", "quorum", "stream", "unacked", "requeued", "retrying", "delayed"],
)
def test_a_backlog_blocks_publishers_while_the_process_is_above_the_limit(process, location):
    fill(process.channel, location)
    assert not process.blocks_at(LIMIT)
    assert process.blocks_at(LIMIT + 1)
    with pytest.raises(PublisherBlocked, match="the process uses 6000001 bytes"):
        process.channel.publish("", "q", b"")
    assert not process.blocks_at(LIMIT)


def test_publishers_resume_after_a_drain_even_if_the_process_does_not_shrink(process):
    fill(process.channel, "ready")
    assert process.blocks_at(LIMIT + MB)
    process.channel.consume("q", no_ack=True)
    assert not process.blocks_at(LIMIT + MB)


@pytest.mark.integration
def test_a_backlog_on_disk_does_not_block_publishers(make_broker, tmp_path):
    process = Process(make_broker(data=tmp_path))
    process.channel.declare_queue("q", durable=True)
    for _ in range(3000):
        process.channel.publish("", "q", bytes(100), Properties(delivery_mode=2))
    assert process.blocks_at(LIMIT + MB)
    process.broker.sync()
    assert not process.blocks_at(LIMIT + MB)


def test_reserved_bytes_are_part_of_the_backlog(process):
    process.broker._model.alarm.reserve(MB)
    assert process.blocks_at(LIMIT - MB + 1)
    with process.broker._model.lock:
        process.broker._model.alarm.release(MB)
    assert process.broker.blocked is None


def test_above_the_ceiling_nothing_new_is_accepted_but_consumers_can_start(process):
    channel = process.channel
    channel.declare_queue("q", durable=True)
    channel.bind_queue("q", "amq.direct", "old")
    assert not process.blocks_at(CEILING)
    assert process.blocks_at(CEILING + 1)
    for create in (
        lambda: channel.declare_queue("new", durable=True),
        lambda: channel.declare_exchange("new"),
        lambda: channel.bind_queue("q", "amq.direct", "new"),
    ):
        with pytest.raises(PreconditionFailed, match="cannot create .*: low on memory"):
            create()
    consumer = process.broker.connect().channel()
    consumer.declare_queue("q", durable=True)
    consumer.bind_queue("q", "amq.direct", "old")
    consumer.consume("q")


def test_open_transactions_may_hold_half_of_the_limit(process):
    process.channel.tx_select()
    for _ in range(3):
        process.channel.publish("", "q", bytes(MB))
    assert not process.blocks_at(LIMIT + 1)
    with pytest.raises(PreconditionFailed, match="memory limit of 3000000 bytes"):
        process.channel.publish("", "q", b"")
    process.channel.tx_commit()
    process.channel.publish("", "q", b"")


def test_queues_do_no_work_for_the_process_limit(process):
    process.broker.add_vhost("new")
    for name in ("/", "new"):
        process.broker.connect(name).channel().declare_queue("q", durable=True)
        assert process.broker.vhosts[name].queues["q"].listener is None


def test_checks_become_more_frequent_near_the_limit(make_broker):
    sizes = [(6 << 30) - 1, 0]
    watcher = MemoryWatcher(make_broker()._model, 6 << 30, 10 << 30, sizes.pop)
    assert watcher.check() == MAX_INTERVAL
    assert watcher.check() == pytest.approx(0.25)


def test_an_injected_block_reports_memory_and_its_end_leaves_the_real_alarm():
    with TestBroker() as broker:
        process = Process(broker)
        broker.faults.block().optional()
        assert process.blocks_at(0)
        assert broker.blocked.startswith("low on memory")
        assert process.blocks_at(AVAILABLE)
        broker.faults.release()
        assert process.blocks_at(AVAILABLE)


@pytest.mark.parametrize(
    ("setting", "available", "measured", "counted", "limit", "logged"),
    [
        ("60%", 10 << 30, 1, None, 6 << 30, "6,144 MiB for the process, 60% of 10,240 MiB (cgroup"),
        ("1%", 100 << 20, 2 << 20, None, 1 << 20, "the process already uses 2 MiB"),
        ("60%", 1000, 0, 600, 600, "600 bytes for messages"),
        ("60%", None, 1, None, None, "the available memory is unknown"),
        (5000, 1000, 1, 5000, 5000, "5000 bytes for messages"),
        ("off", 1000, 1, None, None, "memory limit: off"),
    ],
)
def test_the_setting_selects_the_kind_of_limit(
    make_broker, monkeypatch, caplog, setting, available, measured, counted, limit, logged
):
    monkeypatch.setattr(
        memory, "available_memory", lambda: available and Available(available, CGROUP)
    )
    monkeypatch.setattr(memory.MemoryMeter, "read", lambda _: measured)
    caplog.set_level(logging.INFO, "minibroker.serve")
    resolved = MemoryLimit(setting)
    assert resolved.counted == counted
    model = make_broker(memory_limit=counted)._model
    with resolved.enforce(model):
        assert (model.alarm and model.alarm.limit) == limit
        resolved.log()
    assert logged in caplog.text


@pytest.mark.parametrize(("size", "sleeps"), [(0, True), (AVAILABLE, False)])
def test_idle_process_is_measured_only_during_an_alarm(process, monkeypatch, size, sleeps):
    waits, intervals = [], []
    monkeypatch.setattr(memory, "process_time", lambda: 1.0)
    monkeypatch.setattr(memory, "wait_for_cpu_time", waits.append)
    stopping = process.watcher._stopping
    monkeypatch.setattr(stopping, "wait", lambda each: intervals.append(each) or len(intervals) > 2)
    process.size = size
    process.watcher.run()
    assert waits == [pytest.approx(memory.MIN_INTERVAL)] * sleeps


def test_wait_for_cpu_time_ends_when_another_thread_computes():
    thread = threading.Thread(target=memory.wait_for_cpu_time, args=[0.001], daemon=True)
    thread.start()
    end = time.monotonic() + TIMEOUT
    while thread.is_alive():
        assert time.monotonic() < end


def test_next_block_is_reported_once_so_that_the_ready_file_is_not_polled(process):
    reasons = []
    process.broker._model.on_next_block = lambda: reasons.append(process.broker.blocked)
    for size in (0, AVAILABLE, 0, AVAILABLE):
        process.blocks_at(size)
    assert [each[:13] for each in reasons] == ["low on memory"]
