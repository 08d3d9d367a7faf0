"""Repeated searches for message IDs use an index, which never changes their results."""

import random

import pytest

from minibroker import Broker, ManualClock
from minibroker.jobs.requests import JobRequest
from minibroker.model.queues import id_index, id_table, paged
from minibroker.wire.properties import Properties

from ...support.invariants import check_invariants

QUEUES = {"classic": {}, "priority": {"x-max-priority": 2}, "quorum": {"x-queue-type": "quorum"}}


@pytest.fixture(params=["memory", "paged"])
def broker(request, tmp_path, monkeypatch):
    monkeypatch.setattr(paged, "IN_MEMORY_ENTRIES", 8)
    monkeypatch.setattr(paged, "PAGE_ENTRIES", 4)
    monkeypatch.setattr(id_index, "BATCH_SIZE", 3)
    storage = {"data": tmp_path, "fsync": "never"} if request.param == "paged" else {}
    with Broker(clock=ManualClock(), **storage) as broker:
        yield broker


def put(channel, queue, names):
    for number, name in enumerate(names):
        properties = Properties(delivery_mode=2, message_id=name, priority=number % 3)
        channel.publish("", queue, b"", properties)


def request(broker, operation, message_id):
    states = ("ready", "failed") if operation == "list" else ()
    return broker.contents._run_job_request(
        JobRequest(operation, "jobs", message_id, states, 1), "/"
    )


@pytest.fixture
def reads(monkeypatch):
    """Return a list with an item for each step of a scan."""
    steps, read = [], id_index.IdIndex._read

    def record(*arguments):
        if step := read(*arguments):
            steps.append(step)
        return step

    monkeypatch.setattr(id_index.IdIndex, "_read", record)
    return steps


@pytest.mark.parametrize("kind", QUEUES)
@pytest.mark.parametrize(
    ("operation", "queue"),
    [("cancel", "jobs"), ("list", "jobs"), ("retry", "jobs.dead"), ("discard", "jobs.dead")],
)
def test_only_repeated_searches_build_an_index_and_the_tenth_scans_nothing(
    broker, reads, kind, operation, queue
):
    channel = broker.connect().channel()
    for name in ("jobs", "jobs.dead"):
        channel.declare_queue(name, durable=True, arguments=QUEUES[kind])
    put(channel, queue, map(str, range(120)))
    broker.sync()
    sizes = []
    for number in range(117, 84, -3):  # at the end of the queue
        reads.clear()
        assert request(broker, operation, str(number))
        sizes.append(broker.vhosts["/"].queues[queue].id_index.size)
        assert len(sizes) < 10 or not reads
    assert sizes[:3] == [0, 0, 0] < sizes[3:4] < [60]


def test_searches_in_a_backlog_that_is_replaced_each_time_build_no_index(broker):
    channel = broker.connect().channel()
    channel.declare_queue("jobs", durable=True)
    for _ in range(10):
        channel.purge_queue("jobs")
        put(channel, "jobs", "abcdefgh" * 5)
        assert request(broker, "cancel", "h") == 5
        assert broker.vhosts["/"].queues["jobs"].id_index.size == 0


@pytest.mark.parametrize("kind", QUEUES)
@pytest.mark.parametrize("fingerprints", [1, 1 << 16])
def test_searches_agree_with_the_queue_while_it_changes(broker, kind, fingerprints, monkeypatch):
    monkeypatch.setattr(id_table, "FINGERPRINTS", fingerprints)
    monkeypatch.setattr(id_table, "BUCKETS", 2)
    chance, names = random.Random(7), [*map(str, range(40))]
    channel, held = broker.connect().channel(), []
    channel.declare_queue("jobs", durable=True, arguments=QUEUES[kind])
    queue, largest = broker.vhosts["/"].queues["jobs"], 0
    for step in range(300):
        put(channel, "jobs", chance.choices(names, k=chance.randrange(8)))
        broker.sync()
        held += filter(None, (channel.get("jobs") for _ in range(chance.randrange(3))))
        while held and chance.random() < 0.6:
            settle = chance.choice([channel.ack, channel.nack])
            settle(held.pop(chance.randrange(len(held))).entry.tag)
        if step % 100 == 99:
            channel.purge_queue("jobs")
        name = chance.choice(names)
        before = [each.message.properties.message_id for each in queue.ready]
        request(broker, "cancel", name)
        after = [each.message.properties.message_id for each in queue.ready]
        assert after == [each for each in before if each != name]
        assert queue.id_index.size <= 2 * len(before) + 10
        largest = max(largest, queue.id_index.size)
    assert largest > 20
    check_invariants(broker)
