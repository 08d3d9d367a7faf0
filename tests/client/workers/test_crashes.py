"""Which interruptions of a handler count toward `max_crashes`. `test_every_url` kills processes."""

import asyncio
import subprocess
import sys
import time
from contextlib import suppress
from itertools import product

import pytest

from minibroker import ManualClock
from minibroker.jobs.headers import CRASH_COUNT
from minibroker_client import Queue, RemoteError
from minibroker_client.workers.jobs import crashes
from minibroker_client.workers.sessions.session import StallWatch

from ...support.waiting import TIMEOUT, wait_until
from .flavours import Gate, publish, redeliver, take_all
from .simulation import SimulatedLoop

SHUTDOWN = "broker forced connection closure with reason 'shutdown'"


@pytest.fixture(autouse=True)
def no_wait_for_other_workers(monkeypatch):
    monkeypatch.setattr(crashes, "RETRACTION_WAIT", 0)


@pytest.mark.integration
@pytest.mark.parametrize("broker", ["rabbitmq-4.2"], indirect=True)
def test_job_that_keeps_losing_its_channel_is_dead_lettered(broker, serve, gate, rpc, pool):
    broker.set_policy("timeout", "^jobs$", {"consumer-timeout": 60_000})
    serve(gate, concurrency=8, retries=5, max_crashes=2)
    call = pool.submit(rpc.call, "jobs", 7, timeout=None)
    for runs in (1, 2, 3):
        gate.wait_for(runs)
        broker.clock.advance("2m")
    with pytest.raises(RemoteError, match="WorkerCrashed"):
        call.result(TIMEOUT)
    assert gate.received == [7] * 3
    broker.settle()
    broker.assert_queue("jobs.crashes", ready=0, unacked=0)


@pytest.mark.parametrize(("reports", "records_left"), [(1, 0), (3, 0), (9, 1)])
def test_messages_of_the_application_in_the_crash_queue_are_left_alone(
    broker, serve, channel, caplog, monkeypatch, reports, records_left
):
    monkeypatch.setattr(crashes, "MAX_EVIDENCE", 4)
    channel.declare_queue("jobs.crashes", durable=True)
    publish(broker, *range(reports), routing_key="jobs.crashes")
    redeliver(broker, channel, "a", "b")
    handled = []
    serve(handled.append)
    broker.settle()
    left = take_all(broker, "jobs.crashes")
    assert (handled, len(left)) == (["a", "b"], reports + records_left)
    assert [each.payload for each in left[:reports]] == list(range(reports))
    assert caplog.text.count("not a worker's crash records") == 1


@pytest.mark.integration
@pytest.mark.parametrize("restarted", ["worker", "broker", "connection"])
def test_stops_and_resets_do_not_count(broker, serve, gate, restarted):
    worker = serve(gate, concurrency=8, max_crashes=1)
    publish(broker, 7)
    for runs in range(1, 5):
        gate.wait_for(runs)
        if restarted == "worker":
            worker.stop(0)
            worker.start()
        else:
            for connection in broker.connections():
                broker.close_connection(
                    connection.name, SHUTDOWN if restarted == "broker" else "reset"
                )
    gate.wait_for(5)
    broker.assert_queue("jobs.crashes", ready=0)
    broker.assert_queue("jobs.dead", ready=0)


@pytest.mark.integration
@pytest.mark.parametrize("broker", ["rabbitmq-4.2"], indirect=True)
def test_wait_for_a_retraction_does_not_use_up_the_consumer_timeout(
    broker, serve, gate, monkeypatch
):
    monkeypatch.setattr(crashes, "RETRACTION_WAIT", 10 * TIMEOUT)
    queue = Queue("jobs", queue_arguments={"x-consumer-timeout": 1000})
    serve(gate, queue, concurrency=8, max_crashes=1)
    publish(broker, 7)
    for runs in (1, 2):
        gate.wait_for(runs)
        broker.clock.advance(2)
    broker.assert_queue("jobs.dead", ready=1, within=TIMEOUT)


@pytest.mark.parametrize(
    ("frozen", "later", "expected"),
    [(0, 0, False), (10, 0, False), (61, 0, True), (61, 600, False)],
)
def test_only_a_long_and_recent_stall_explains_a_lost_connection(frozen, later, expected):
    async def main():
        watch = StallWatch(tolerated=60)
        await asyncio.sleep(100)
        asyncio.get_running_loop().milliseconds += 1000 * frozen
        await asyncio.sleep(later)
        return watch.has_stalled()

    with asyncio.Runner(loop_factory=lambda: SimulatedLoop(ManualClock())) as runner:
        assert runner.run(main()) == expected


def records_written(broker):
    return len(broker.published(routing_key="jobs.crashes"))


@pytest.mark.integration
@pytest.mark.sample(1)
def test_redelivered_backlog_has_records_only_at_its_front(broker, serve, channel, caplog):
    redeliver(broker, channel, *range(40))
    serve((received := []).append, concurrency=2, max_crashes=1)
    broker.settle()
    assert sorted(received) == list(range(40))
    assert records_written(broker) == 4
    broker.assert_queue("jobs.crashes", ready=0, unacked=0)
    assert "crash" not in caplog.text


def test_stop_deletes_the_records_before_the_handlers_end(broker, serve, gate, channel, pool):
    redeliver(broker, channel, 7)
    worker = serve(gate)
    gate.wait_for(1)
    broker.assert_queue("jobs.crashes", unacked=1)
    stopping = pool.submit(worker.stop)
    broker.assert_queue("jobs.crashes", ready=0, unacked=0, within=TIMEOUT)
    broker.assert_queue("jobs", unacked=1)
    gate.open()
    stopping.result(TIMEOUT)


@pytest.mark.integration
@pytest.mark.parametrize("broker", ["rabbitmq-4.2"], indirect=True)
@pytest.mark.parametrize("is_released", [False, True], ids=["new queue", "released queue"])
@pytest.mark.sample(2)
def test_record_does_not_shorten_the_consumer_timeout_of_its_job(
    broker, serve, gate, channel, monkeypatch, is_released
):
    if is_released:
        monkeypatch.setattr(crashes, "INTERVAL", 0.005)
        channel.declare_queue("jobs.crashes", durable=True)
    redeliver(broker, channel, 7, arguments={"x-consumer-timeout": 7_200_000})
    serve(gate)
    gate.wait_for(1)
    for _ in range(3):
        replaced = records_written(broker) + 2 * is_released
        wait_until(lambda replaced=replaced: records_written(broker) >= replaced)
        broker.clock.advance("15m")
    gate.open()
    broker.settle()
    assert gate.received == [7]
    broker.assert_queue("jobs.crashes", ready=0, unacked=0)


@pytest.mark.integration
@pytest.mark.sample(1)
def test_only_a_crash_while_running_alone_dead_letters_a_message(
    broker, serve, channel, request, monkeypatch
):
    monkeypatch.setattr(StallWatch, "has_stalled", lambda _: True)
    gates = {"healthy": Gate(), "guilty": Gate()}
    for each in gates.values():
        request.addfinalizer(each.open)
    redeliver(broker, channel, *gates)
    serve(lambda name: gates[name](name), concurrency=8, max_crashes=1)

    def crash():
        for connection in broker.connections():
            broker.close_connection(connection.name, "lost")

    for each in gates.values():
        each.wait_for(1)
    crash()
    gates["healthy"].wait_for(2)
    gates["healthy"].open()
    gates["guilty"].wait_for(2)
    crash()
    broker.assert_queue("jobs.dead", bodies=[b"guilty"], within=TIMEOUT)


@pytest.mark.parametrize(
    ("own", "others", "is_dead"),
    [((1, 3, 2), (), True), ((3, 1), (), True), ((1, 2), (3,), False)],
)
def test_highest_count_among_the_records_of_a_message_applies(
    broker, serve, channel, monkeypatch, own, others, is_dead
):
    # On a backend, a record that is still leased at the next run is left beside that run's record.
    monkeypatch.setattr(crashes, "_fingerprint", lambda _: "own")
    channel.declare_queue("jobs.crashes", durable=True)
    for key, count in [*product(["own"], own), *product(["other"], others)]:
        options = {"headers": {CRASH_COUNT: count}, "correlation_id": key}
        publish(broker, str(int(time.time())), routing_key="jobs.crashes", **options)
    for record in [channel.get("jobs.crashes") for _ in own + others]:
        record.requeue()
    redeliver(broker, channel, 7)
    serve((received := []).append, max_crashes=3)
    broker.settle()
    assert received == ([] if is_dead else [7])
    broker.assert_queue("jobs.dead", ready=int(is_dead))


@pytest.mark.integration
def test_equal_redelivered_messages_are_not_taken_for_crashes(broker, serve, gate, channel):
    channel.declare_queue("jobs", durable=True)
    publish(broker, *["tick"] * 12)
    held = [channel.get("jobs") for _ in range(12)]
    for _ in range(4):
        serve(gate, concurrency=3)
    for message in held:
        message.requeue()
    gate.wait_for(12)
    gate.open()
    broker.settle()
    broker.assert_queue("jobs.dead", ready=0)
    broker.assert_queue("jobs.crashes", ready=0, unacked=0)


def test_message_runs_with_a_warning_if_its_crashes_cannot_be_counted(
    broker, serve, channel, caplog
):
    channel.declare_queue("jobs.crashes", exclusive=True)
    done = []
    serve(lambda each: done.append(7) if each.redelivered else each.requeue(), pass_message=True)
    publish(broker, 7)
    wait_until(lambda: done)
    assert "max_crashes has no effect" in caplog.text


EXITING = """
import asyncio, sys, time
from minibroker_client import Worker
worker = Worker(sys.argv[1], processes=int(sys.argv[2]) or None)

async def step(codes):
    if codes - {0}:
        sys.exit(*codes)

@worker.handler("jobs", max_crashes=1, body_type=set[int], pass_message=True)
async def handle(message):
    await asyncio.gather(step(message.payload))

if __name__ == "__main__":
    with worker:
        while worker.running:
            time.sleep(0.01)
"""


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("processes", ["0", "1"])
def test_exit_in_a_subtask_fails_only_its_own_message(broker, channel, tmp_path, processes):
    script = tmp_path / "exiting.py"
    script.write_text(EXITING)
    channel.declare_queue("jobs", durable=True)
    publish(broker, [2], [0])
    for _ in range(3):
        with subprocess.Popen([sys.executable, script, broker.url, processes]) as process:
            try:
                wait_until(lambda: process.poll() is not None or is_drained(broker))
            finally:
                process.kill()
    broker.assert_queue("jobs.dead", bodies=[b"[2]"])
    broker.assert_queue("jobs", ready=0, unacked=0)


def is_drained(broker):
    with suppress(AssertionError):
        broker.assert_queue("jobs", ready=0, unacked=0)
        return True
    return False
