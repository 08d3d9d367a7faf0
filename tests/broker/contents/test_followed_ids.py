"""The index on which a condition depends follows every change, and is built in small steps."""

import random

import pytest

from minibroker import Broker, ManualClock
from minibroker.core.contents.jobs import run_request
from minibroker.jobs.requests import JobRequest
from minibroker.model import job_conditions
from minibroker.model.exchanges import held_ids
from minibroker.model.queues import followed_ids, id_index, paged
from minibroker.wire.properties import Properties
from minibroker_client import JobClient

from ...support.invariants import check_invariants

IDS = [str(each) for each in range(30)]


@pytest.fixture
def broker(tmp_path):
    with Broker(data=tmp_path, clock=ManualClock(), fsync="never") as broker:
        yield broker


def index_steps(broker):
    return run_request(broker.vhosts["/"], JobRequest("index", "jobs"))


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("arguments", [{}, {"x-max-priority": 2}, {"x-queue-type": "quorum"}])
def test_index_has_exactly_the_queue_s_entries(broker, monkeypatch, arguments, seed):
    monkeypatch.setattr(paged, "PAGE_ENTRIES", 4)
    monkeypatch.setattr(paged, "IN_MEMORY_ENTRIES", 4)
    monkeypatch.setattr(followed_ids, "BATCH_SIZE", 2)
    chance, channel, held = random.Random(seed), broker.connect().channel(), []
    channel.declare_queue("jobs", durable=True, arguments=arguments)
    queue, steps = broker.vhosts["/"].queues["jobs"], index_steps(broker)

    def publish():
        fields = {"message_id": chance.choice(IDS), "priority": chance.randrange(3)}
        channel.publish("", "jobs", b"", Properties(delivery_mode=2, **fields))

    for _ in range(40):
        publish()
    for _ in range(300):
        action = chance.choices(
            ["put", "get", "ack", "nack", "cancel", "purge"], [30, 30, 10, 20, 5, 1]
        )[0]
        if action == "put":
            publish()
        elif action == "get" and (got := channel.get("jobs")):
            held.append(got.entry)
        elif action in {"ack", "nack"} and held:
            getattr(channel, action)(held.pop(chance.randrange(len(held))).tag)
        elif action == "cancel":
            broker.contents.cancel_job("jobs", chance.choice(IDS))
        elif action == "purge":
            channel.purge_queue("jobs")
        with broker.vhosts["/"].lock:
            next(steps, None)
    with broker.vhosts["/"].lock:
        for message_id in IDS:
            ready = [each.seq for each in queue.ready if id_index.id_of(each) == message_id]
            assert [each.entry.seq for each in queue.followed_ids.queued(message_id)] == ready
            unacked = {each for each in held if id_index.id_of(each) == message_id}
            assert set(queue.followed_ids.unacked(message_id)) == unacked
        assert queue.followed_ids._table.size <= queue.message_count + len(held) + 40
    check_invariants(broker)


@pytest.mark.integration
@pytest.mark.parametrize("delay", [0, 4096])
@pytest.mark.parametrize("backlog", ["before", "after"])
def test_unique_send_reads_no_backlog_under_the_lock(broker, monkeypatch, delay, backlog):
    reads, publishing = [], []
    for kind in followed_ids.FollowedIds, held_ids.HeldIds:
        monkeypatch.setattr(kind, "step", counting(kind.step, reads, publishing))
    check = job_conditions._check
    monkeypatch.setattr(
        job_conditions,
        "_check",
        lambda *args: (publishing.append(1), check(*args), publishing.pop())[1],
    )
    with JobClient(broker) as client:
        if backlog == "after":
            client.send("jobs", 0, message_id="first", unique="waiting")
        client.send_many("jobs", range(2000), message_id=str, delay=delay)
        client.send_many("jobs", range(1990, 2010), message_id=str, unique="waiting")
        assert sum(client.job_counts("jobs").values()) == 2010 + (backlog == "after")
    assert not any(reads)


def counting(step, reads, publishing):
    """Wrap `step`, and record whether it has found work during a publish."""

    def wrapper(self):
        has_more = step(self)
        reads.append(has_more and bool(publishing))
        return has_more

    return wrapper
