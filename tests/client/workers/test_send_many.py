"""`send_many`: order, batches, and the report of a failure."""

import asyncio
import os
import pickle
import signal
import sqlite3
from contextlib import closing
from dataclasses import replace
from itertools import chain

import pytest

from minibroker import Broker
from minibroker.model.profile import get_profile
from minibroker_client import JobClient, Queue, aio
from minibroker_client.exceptions import (
    ConnectionLost,
    EncodeError,
    MessageNacked,
    PreconditionFailed,
    SendManyError,
)
from minibroker_client.workers.client.sending import bulk

from ...support.waiting import TIMEOUT, wait_until
from .flavours import take_all

BATCH = 4


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch):
    monkeypatch.setattr(bulk, "BATCH_SIZE", BATCH)
    monkeypatch.setattr(bulk, "BATCH_BYTES", 1000)


def bodies(broker):
    return [each.payload for each in take_all(broker, "jobs")]


def failure(rpc, items, queue="jobs", **options):
    with pytest.raises(SendManyError) as caught:
        rpc.send_many(queue, items, **{"message_id": str} | options)
    return caught.value


def states(error):
    return {job.position: job.state for job in error.unconfirmed}


@pytest.mark.parametrize("count", [0, 1, BATCH, 2 * BATCH + 1])
@pytest.mark.parametrize("delay", [None, 3])
def test_jobs_arrive_in_order_with_their_options(broker, rpc, channel, count, delay):
    channel.declare_queue("jobs", durable=True, arguments={"x-max-priority": 2})
    options = {"headers": {"tenant": "a"}, "serializer": "msgpack", "compression": "zlib"}
    ids = rpc.send_many("jobs", iter(range(count)), delay=delay, priority=2, **options)
    assert len(broker.messages("jobs")) == (0 if delay else count)
    broker.clock.advance(3)
    broker.kill()
    broker.restart()
    messages = take_all(broker, "jobs")
    assert [each.payload for each in messages] == list(range(count))
    assert [each.properties["message_id"] for each in messages] == ids
    assert len(set(ids)) == count
    for each in messages:
        assert (each.content_type, each.properties["priority"]) == ("application/x-msgpack", 2)
        assert each.headers.items() >= {("tenant", "a"), ("compression", "application/x-gzip")}


def test_each_batch_shares_one_sync(tmp_path, flavour, monkeypatch):
    monkeypatch.setattr(bulk, "BATCH_SIZE", 100)
    with Broker(data=tmp_path) as broker, closing(flavour.rpc(broker)) as rpc:
        progress = broker.vhosts["/"].broker.journal.committer.writer.progress
        rpc.send_many("jobs", range(300))
        assert 3 <= progress.syncs < 60  # the commit thread also syncs every few milliseconds


@pytest.mark.parametrize(("size", "ahead"), [(1, BATCH - 1), (400, 2), (2000, 0)])
def test_reading_stays_within_one_batch_of_the_confirms(broker, rpc, channel, size, ahead):
    channel.declare_queue("jobs", durable=True)
    unsent = []

    def generate():
        for number in range(10):
            unsent.append(number - len(broker.messages("jobs")))
            yield bytes(size)

    rpc.send_many("jobs", generate(), compression="zlib")
    assert max(unsent) == ahead


def test_cursor_is_read_in_the_calling_thread(broker):
    with closing(sqlite3.connect(":memory:")) as database, JobClient(broker.url) as rpc:
        rows = database.execute("VALUES (1), (2)")
        assert rpc.send_many("jobs", rows, message_id=lambda row: f"#{row[0]}") == ["#1", "#2"]
    assert bodies(broker) == [[1], [2]]


@pytest.mark.parametrize("is_async", [False, True])
def test_other_tasks_run_between_batches_and_can_cancel(is_async):
    async def generate():
        for number in range(1000):
            yield number

    async def main():
        async with aio.JobClient(broker) as rpc:
            task = asyncio.create_task(
                rpc.send_many("jobs", generate() if is_async else range(1000))
            )
            queues = broker.vhosts["/"].queues
            while "jobs" not in queues or queues["jobs"].message_count < 2 * BATCH:
                await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    with Broker() as broker:
        asyncio.run(main())
        assert bodies(broker) == list(range(2 * BATCH))


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, SystemExit, asyncio.CancelledError])
def test_interrupt_has_the_report_as_its_cause(broker, interrupt):
    def generate():
        yield from range(BATCH + 1)
        raise interrupt

    with JobClient(broker.url) as rpc, pytest.raises(interrupt) as caught:
        rpc.send_many("jobs", generate(), message_id=str)
    report = caught.value.__cause__
    assert report.confirmed == list(map(str, bodies(broker))) == list(map(str, range(BATCH)))
    assert [job.body for job in report.unconfirmed] == [BATCH]


def test_deleted_queue_is_declared_again(broker, rpc):
    def generate():
        yield from range(BATCH)
        with broker.connect() as connection:
            connection.channel().delete_queue("jobs")
        yield from range(BATCH, 10)

    assert len(rpc.send_many("jobs", generate())) == 10
    assert bodies(broker) == list(range(BATCH, 10))


@pytest.mark.parametrize("fault", ["abort", "lose_publish"])
@pytest.mark.parametrize("publish", [1, 3, 6])
def test_order_survives_a_reconnect(broker, flavour, channel, fault, publish):
    channel.declare_queue("jobs", durable=True)
    getattr(broker.faults.after(publish=publish), fault)()
    ids = flavour.rpc(broker.url, transport_options={"interval_start": 0}).send_many(
        "jobs", range(10)
    )
    received = [(each.payload, each.properties["message_id"]) for each in take_all(broker, "jobs")]
    assert list(dict.fromkeys(received)) == list(enumerate(ids))
    assert len(received) <= 10 + BATCH


def test_error_lists_the_rejected_jobs_so_that_the_caller_can_resume(broker, rpc):
    queue = Queue("jobs", max_length=6, queue_arguments={"x-overflow": "reject-publish"})
    rest = iter(range(10))
    error = pickle.loads(pickle.dumps(caught := failure(rpc, rest, queue)))
    assert isinstance(caught.__cause__, MessageNacked)
    assert "6 confirmed and 2 unconfirmed messages: MessageNacked" in str(error)
    assert error.confirmed == list("012345")
    assert error.unconfirmed == [(6, "6", 6, "rejected"), (7, "7", 7, "rejected")]
    first = bodies(broker)
    rpc.send_many(queue, chain((job.body for job in error.unconfirmed), rest))
    assert first + bodies(broker) == list(range(10))


def test_confirms_after_a_nack_are_reported(broker, rpc, channel):
    channel.declare_queue("jobs", durable=True)
    broker.faults.after(publish=6).nack()
    error = failure(rpc, range(10))
    assert (error.confirmed, states(error)) == (list("0123467"), {5: "rejected"})


def test_timeout_leaves_published_jobs_in_doubt(broker, rpc):
    rpc.send("jobs", "first")
    broker.faults.after(publish=4).lose_confirm()
    error = failure(rpc, range(10), timeout=0.3)
    assert isinstance(error.__cause__, TimeoutError)
    assert (error.confirmed, states(error)) == (list("012"), {3: "unknown"})


def test_jobs_for_an_unreachable_broker_are_unsent(broker, rpc):
    broker.kill()
    error = failure(rpc, range(2), timeout=0.01)
    assert (error.confirmed, states(error)) == ([], {0: "unsent", 1: "unsent"})


def test_oversized_job_leaves_no_other_in_doubt(flavour):
    profile = replace(get_profile("rabbitmq-4.2"), max_message_size=2000)
    with Broker(profile=profile) as broker, closing(flavour.rpc(broker)) as rpc:
        error = failure(rpc, [0, 1, bytes(3000), 3], message_id=None)
    assert isinstance(error.__cause__, PreconditionFailed)
    assert (len(error.confirmed), list(states(error))) == (2, [2])


@pytest.mark.parametrize("state", ["unknown", "unsent"], ids=["in a batch", "between batches"])
def test_close_ends_the_call(broker, rpc, pool, channel, gate, state):
    channel.declare_queue("jobs", durable=True)
    if state == "unknown":
        broker.faults.after(publish=BATCH + 1).lose_confirm()
        call = pool.submit(failure, rpc, range(BATCH + 1))
        wait_until(lambda: len(broker.messages("jobs")) > BATCH)
    else:

        async def generate():
            for number in range(BATCH):
                yield number
            yield await asyncio.to_thread(gate, BATCH)

        is_async = hasattr(rpc, "target")
        items = generate() if is_async else chain(range(BATCH), map(gate, [BATCH]))
        call = pool.submit(failure, rpc, items)
        gate.wait_for(1)
    rpc.close()
    gate.open()
    error = call.result(TIMEOUT)
    assert isinstance(error.__cause__, ConnectionLost)
    assert (error.confirmed, states(error)) == (list("0123"), {BATCH: state})


def broken(error):
    yield from range(5)
    raise error


@pytest.mark.parametrize(
    ("items", "id_of", "cause", "unconfirmed"),
    [
        (lambda: broken(OSError()), str, OSError, {}),
        (lambda: [*range(5), object(), 6], str, EncodeError, {5: "unsent"}),
        (lambda: range(7), lambda each: str(each) if each < 5 else None, TypeError, {5: "unsent"}),
    ],
    ids=["generator", "body", "message ID"],
)
def test_jobs_before_an_unreadable_one_are_sent(broker, rpc, items, id_of, cause, unconfirmed):
    error = failure(rpc, items(), message_id=id_of)
    assert isinstance(error.__cause__, cause)
    assert (error.confirmed, states(error)) == (list("01234"), unconfirmed)
    assert bodies(broker) == list(range(5))


def test_failure_to_send_does_not_hide_the_generators_error(rpc):
    queue = Queue("jobs", max_length=4, queue_arguments={"x-overflow": "reject-publish"})
    causes = failure(rpc, broken(OSError()), queue).__cause__.exceptions
    assert list(map(type, causes)) == [OSError, MessageNacked]


def test_handler_is_not_retried_for_a_body_that_cannot_be_encoded(broker, serve):
    with JobClient(broker.url) as rpc:
        serve(lambda _: rpc.send_many("parts", [1, object()]), retries=3)
        rpc.send("jobs", 1)
        wait_until(
            lambda: "jobs.dead" in broker.vhosts["/"].queues and broker.messages("jobs.dead")
        )
    assert len(broker.messages("parts")) == 1


@pytest.mark.skipif(os.name == "nt", reason="requires SIGUSR1")
@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeoutError])
def test_exception_of_a_signal_handler_propagates(broker, kind):
    def interrupt(*_):
        raise kind

    previous = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with JobClient(broker.url) as rpc, pytest.raises(kind):
            rpc.send_many("jobs", map(signal.raise_signal, [signal.SIGUSR1]))
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_invalid_arguments_are_rejected(broker, rpc):
    for name, value in [
        ("bodies", "text"), ("bodies", b"data"), ("bodies", {"order": 7}), ("message_id", "one"),
        ("delay", "5s"), ("timeout", 0), ("priority", 256), ("queue", ""),
    ]:  # fmt: skip
        with pytest.raises((TypeError, ValueError), match=f"{name} must be"):
            rpc.send_many(**{"queue": "jobs", "bodies": [1], name: value})
    assert not broker.vhosts["/"].queues
