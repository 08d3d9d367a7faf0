"""Listing and cancelling jobs while they move, and in the states that a client rarely sees."""

from itertools import count, islice

import pytest

from minibroker import Broker, ManualClock
from minibroker.broker.contents.jobs.cancelling import cancel_job
from minibroker.broker.contents.jobs.listing import JobPage, Mark
from minibroker.model import dead_letter
from minibroker.wire.properties import Properties
from minibroker_client import Queue, RpcClient

DAY = 86_400


@pytest.fixture
def broker():
    with Broker(clock=ManualClock()) as broker:
        yield broker


@pytest.fixture
def rpc(broker):
    with RpcClient(broker) as rpc:
        yield rpc


@pytest.fixture
def channel(broker):
    return broker.connect().channel()


def ids(page):
    return [each.properties.message_id for each in page.messages]


def interrupted(steps, after, action):
    """Run an action between two steps. Return the result, or `None` if there are too few steps."""
    if len(list(islice(steps, after))) < after:
        return None
    action()
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value


@pytest.mark.parametrize("seconds", [1, 3])
def test_job_that_moves_during_the_search_is_cancelled(broker, rpc, seconds):
    vhost = broker.vhosts["/"]
    for after in count():
        rpc.send("jobs", 0, delay=3, message_id="a")
        steps = cancel_job(vhost, "jobs", "a")
        if (result := interrupted(steps, after, lambda: broker.clock.advance(seconds))) is None:
            break
        assert result == (1, False)
    assert after > 5
    assert vhost.queues["jobs"].listener is None
    broker._check()


def test_copy_that_a_consumer_requeues_during_the_search_is_not_missed(broker, channel):
    channel.declare_queue("jobs")

    def requeue_all():
        while channel.get("jobs"):
            pass
        channel.recover()

    for after in count():
        channel.purge_queue("jobs")
        for name in ("a", *"x" * 40, "a"):
            channel.publish("", "jobs", b"", Properties(message_id=name))
        result = interrupted(cancel_job(broker.vhosts["/"], "jobs", "a"), after, requeue_all)
        if result is None:
            break
        assert result == (2, False)


def test_job_that_moves_during_the_listing_is_listed_once(broker, rpc):
    vhost = broker.vhosts["/"]
    for after in count():
        rpc.send("jobs", 0, delay=3, message_id="a")
        due = broker.clock.now() + 3000
        steps = JobPage(vhost, Mark.parse(vhost, None), 10).read("jobs")
        if (page := interrupted(steps, after, lambda: broker.clock.advance(1))) is None:
            break
        assert [each.due_at for each in page.messages] == [due]
        broker.clock.advance(2)


def test_pages_merge_timers_and_the_stages_of_earlier_releases(tmp_path):
    with Broker(data=tmp_path, fsync="never") as broker, RpcClient(broker) as rpc:
        for days in (50, 1, 70):
            rpc.send("jobs", 0, delay=days * DAY, message_id=str(days))
        headers = {"x-delay": DAY * 1000}
        broker.connect().channel().publish(
            "jobs.delay.timer", "timer.4194304s.due", b"",
            Properties(message_id="49.5", headers=headers),
        )  # fmt: skip
        rpc.send("jobs", 0, delay=2 * DAY, message_id="2", priority=1)
        broker._model.stands_in_for_rabbitmq = True
        with RpcClient(broker.listen("127.0.0.1").url) as staged:
            staged.send("jobs", 0, delay=2**18 + 2**16, message_id="3.8")
        pages = [broker.contents.delayed_jobs("jobs", count=1)]
        while pages[-1].next:
            pages.append(broker.contents.delayed_jobs("jobs", count=1, after=pages[-1].next))
    assert [ids(page) for page in pages] == [["1"], ["2"], ["3.8"], ["49.5"], ["50"], ["70"]]


@pytest.mark.parametrize("obstacle", ["full queue", "full disk"])
def test_due_job_that_cannot_enter_its_queue_is_listed_and_cancelled(
    broker, rpc, obstacle, monkeypatch
):
    full = Queue("jobs", max_length=1, queue_arguments={"x-overflow": "reject-publish"})
    rpc.send(full, 0)
    rpc.send(full, 0, delay=1, message_id="a")
    monkeypatch.setattr(dead_letter, "has_space_to_copy", lambda *_: obstacle != "full disk")
    broker.clock.advance(1)
    assert ids(broker.contents.delayed_jobs("jobs")) == ["a"]
    assert broker.contents.cancel_job("jobs", "a")
    assert ids(broker.contents.delayed_jobs("jobs")) == []
    broker._check()


def test_unrelated_queue_with_the_name_of_a_stage_is_left_alone(broker, channel):
    for name in ("jobs.delay.2s", "jobs.retry.2s"):
        channel.declare_queue(name)
        channel.publish("", name, b"", Properties(message_id="a"))
    assert ids(broker.contents.delayed_jobs("jobs")) == []
    assert not broker.contents.cancel_job("jobs", "a")


def test_job_in_a_stream_is_not_reported_as_cancelled(broker, rpc):
    stream = Queue("jobs", queue_arguments={"x-queue-type": "stream"})
    for delay in (0, 1):
        rpc.send(stream, 0, delay=delay, message_id="a")
    assert not broker.contents.cancel_job("jobs", "a")


@pytest.mark.parametrize("arguments", [{}, {"x-max-priority": 1}, {"x-queue-type": "quorum"}])
def test_ready_jobs_are_cancelled_anywhere_in_a_paged_backlog(tmp_path, arguments):
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("jobs", durable=True, arguments=arguments)
        for number in range(1400):
            name = "ab" if number % 100 else "a"
            properties = Properties(delivery_mode=2, priority=number % 3, message_id=name)
            channel.publish("", "jobs", b"a", properties)
        broker.sync()
        channel.nack(channel.get("jobs").entry.tag)
        assert broker.contents.cancel_job("jobs", "a")
        assert channel.declare_queue("jobs", passive=True).message_count == 1400 - 14
