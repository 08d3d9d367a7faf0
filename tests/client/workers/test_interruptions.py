"""A stop is no failure and an exit is no crash, but real failures and crashes still count."""

import asyncio
import os
import signal
import subprocess
import sys
from subprocess import CalledProcessError
from types import SimpleNamespace

import pytest

from minibroker_client import DoNotRetry, JobClient, Queue, RemoteError, Worker, aio
from minibroker_client.workers.handlers import failures
from minibroker_client.workers.stopping import causes
from minibroker_client.workers.worker import runner

from ...support.platforms import requires
from ...support.servers.process import ServerProcess
from ...support.servers.serve import environment
from ...support.waiting import TIMEOUT, wait_until
from .flavours import fail, publish, redeliver

KILLED = CalledProcessError(-signal.SIGTERM, "ffmpeg")


@pytest.mark.parametrize(
    ("error", "is_signal", "case", "fate"),
    [
        (OSError(), True, "", "jobs"),
        (OSError(), True, "no requeues allowed", "jobs"),
        (OSError(), True, "early ack", "jobs.dead"),
        (OSError(), True, "auto-delete", "jobs.dead"),
        (DoNotRetry(), True, "", "jobs.dead"),
        (OSError(), False, "", "jobs.dead"),
        (CalledProcessError(1, "ffmpeg"), False, "", "jobs.dead"),
        (CalledProcessError(255, "ffmpeg"), False, "", "jobs"),
        (ExceptionGroup("steps", [KILLED]), False, "", "jobs"),
    ],
)
def test_failure_during_a_stop(broker, error, is_signal, case, fate):
    limited = {"x-queue-type": "quorum", "x-delivery-limit": 0} if "requeues" in case else {}
    queue = Queue("jobs", auto_delete=case == "auto-delete", queue_arguments=limited)
    worker = Worker(broker)

    @worker.handler(queue, pass_message=True)
    def handle(message):
        if case == "early ack":
            message.ack()
        worker._run.request_stop(is_signal=is_signal)
        raise error

    with worker:
        publish(broker, 7)
        wait_until(lambda: not worker.running)
    sizes = {name: each.message_count for name, each in broker.vhosts["/"].queues.items()}
    assert {name: size for name, size in sizes.items() if size} == {fate: 1}


def test_killed_program_is_a_failure_if_no_stop_follows(broker, serve, monkeypatch):
    def convert(_):
        raise KILLED

    monkeypatch.setitem(failures.STOP_LAG_BY_STATUS, KILLED.returncode, 0.01)
    serve(convert)
    publish(broker, 7)
    broker.assert_queue("jobs.dead", ready=1, within=TIMEOUT)


@pytest.mark.parametrize(
    ("status", "is_excused"),
    [(-2, True), (130, True), (0xC000013A, True), (-15, False), (255, False), (1, False)],
)
def test_only_ctrl_c_waits_for_a_slow_main_loop(monkeypatch, status, is_excused):
    stop, waited = causes.Stop(), []

    async def sleep(seconds):
        waited.append(seconds)
        if sum(waited) >= 20:
            stop.requested.set()

    async def judge():
        failure = failures.Failure.of(CalledProcessError(status, "convert"))
        return await stop.may_have_caused(failure, started=0)

    monkeypatch.setattr(causes, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": sleep}))
    assert asyncio.run(judge()) is is_excused


def interrupted_unless_zero(status):
    if status:
        raise CalledProcessError(status, "convert")


@pytest.mark.parametrize("kind", ["test broker", "memory", "file"])
def test_interrupted_job_frees_its_slot_but_is_requeued_by_a_later_stop(
    broker, tmp_path, monkeypatch, kind
):
    monkeypatch.setattr(runner, "STOP_LAG", 0.01)
    url = {"test broker": broker, "memory": f"memory://{tmp_path.name}", "file": tmp_path.as_uri()}
    worker = Worker(url[kind])
    worker.handler("jobs")(interrupted_unless_zero)
    with JobClient(url[kind]) as client:
        with worker:
            for _ in range(3):
                client.send("jobs", 130)
            for _ in range(3):
                client.call("jobs", 0, timeout=TIMEOUT)
        counts = client.job_counts("jobs")
    assert (counts["ready"], counts["failed"]) == (3, 0)


def test_interrupted_job_without_a_slot_fails_if_no_stop_follows(broker, serve, monkeypatch):
    monkeypatch.setattr(runner, "STOP_LAG", 0.01)
    monkeypatch.setitem(failures.STOP_LAG_BY_STATUS, 130, 0.05)
    serve(interrupted_unless_zero)
    publish(broker, 130)
    broker.assert_queue("jobs.dead", ready=1, within=TIMEOUT)
    broker.assert_queue("jobs", ready=0, unacked=0, within=TIMEOUT)


def test_interrupted_call_gets_its_error_without_the_long_wait(broker, serve, monkeypatch):
    monkeypatch.setattr(runner, "STOP_LAG", 0.01)
    serve(interrupted_unless_zero)
    with JobClient(broker) as client, pytest.raises(RemoteError, match="status 130"):
        client.call("jobs", 130, timeout=failures.CTRL_C_LAG / 2)


def test_signal_does_not_excuse_a_later_run(broker, channel, monkeypatch, caplog):
    monkeypatch.setattr(causes, "STOP_LAG", 0.02)
    worker, runs = Worker(broker), []

    @worker.handler("jobs")
    def handle(body):
        worker._run._stop.ends_process = True
        runs.append(body)
        fail(body)

    redeliver(broker, channel, 7)
    with worker:
        broker.assert_queue("jobs.dead", ready=1, within=TIMEOUT)
    assert runs == [7, 7]
    assert "may have crashed" not in caplog.text


def test_closing_the_client_before_the_worker_requeues_the_job(broker, channel):
    channel.declare_queue("prices", durable=True)
    worker, client = Worker(broker), JobClient(broker)
    worker.handler("jobs")(lambda body: client.call("prices", body, timeout=None))
    with worker, client:
        client.send("jobs", 7)
        broker.assert_queue("prices", ready=1, within=TIMEOUT)
    broker.assert_queue("jobs", ready=1)


def test_call_to_the_stopping_worker_itself_requeues_the_job(broker):
    worker, client = Worker(broker, concurrency=2), JobClient(broker)
    worker.handler("prices")(str)
    worker.handler("jobs")(lambda body: worker.stop() or client.call("prices", body, timeout=0.02))
    with client, worker:
        client.send("jobs", 7)
        wait_until(lambda: not worker.running)
    broker.assert_queue("jobs", ready=1)


def test_early_acked_failure_survives_a_reset(broker, serve, gate):
    serve(lambda message: (message.ack(), fail(gate(7))), pass_message=True)
    publish(broker, 7)
    gate.wait_for(1)
    broker.assert_queue("jobs", ready=0, unacked=0, within=TIMEOUT)
    for connection in broker.connections():
        broker.close_connection(connection.name, "reset")
    gate.open()
    broker.assert_queue("jobs.dead", ready=1, within=TIMEOUT)


@pytest.mark.parametrize(("ending", "crashes"), [("return", 0), ("exit", 0), ("exit in a job", 1)])
def test_end_of_the_event_loop_is_a_crash_only_if_a_job_causes_it(broker, channel, ending, crashes):
    worker, started, tasks = aio.Worker(broker), asyncio.Event(), []

    async def leave():
        sys.exit()

    @worker.handler("jobs")
    async def handle(_):
        if ending == "exit in a job":
            tasks.append(asyncio.create_task(leave()))
        started.set()
        await asyncio.Future()

    async def main():
        await worker.start()
        await started.wait()
        if ending == "exit":
            sys.exit()

    redeliver(broker, channel, 7)
    try:
        asyncio.run(main())
    except SystemExit:
        assert all(each.exception() for each in tasks)
    broker.assert_queue("jobs.crashes", ready=crashes, unacked=0)
    broker.assert_queue("jobs", ready=1)


CONVERTER = """
import asyncio, signal, subprocess, sys, threading, time
from minibroker_client import Worker, aio
url, style = sys.argv[1:]
kind = aio.Worker if style in ("async with", "uvicorn") else Worker
worker = kind(url, processes=int(style == "child") or None)

@worker.handler("jobs")
def convert(_):
    command = ["sh", "-c", "sleep 0.1; echo started $$; exec sleep 600"]
    assert not subprocess.run(command, check=style != "uvicorn").returncode

async def lifespan(scope, receive, send):
    async with worker:
        await send({"type": (await receive())["type"] + ".complete"})
        await receive()

async def main():
    async with worker:
        await asyncio.Future()

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if style in ("run", "child"):
        worker.run()
    elif style == "async with":
        asyncio.run(main())
    elif style == "uvicorn":
        import uvicorn
        uvicorn.run(lifespan, port=0)
    elif style == "start":
        worker.start()
        while True:
            time.sleep(0.05)
    else:  # a framework handles the signal
        signalled = []
        signal.signal(signal.SIGTERM, lambda *_: signalled.append(True))
        with worker:
            while not signalled:
                time.sleep(0.2)
"""


@requires("SIGTERM")
@pytest.mark.integration
@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("style", "name"),
    [
        ("run", "SIGINT"), ("run", "SIGTERM"), ("child", "SIGTERM"), ("async with", "SIGINT"),
        ("start", "SIGINT"), ("framework", "SIGTERM"), ("uvicorn", "SIGTERM"),
    ],
)  # fmt: skip
def test_signal_that_also_ends_a_handlers_program(broker, channel, tmp_path, style, name):
    (script := tmp_path / "converter.py").write_text(CONVERTER)
    redeliver(broker, channel, 7)
    command = [sys.executable, script, broker.url, style]
    with ServerProcess(command, tmp_path / "log", environment()) as app:
        pids = [int(app.wait_for(r"started (\d+)", TIMEOUT)[1]), app.pid]
        for pid in pids[::-1] if style == "uvicorn" else pids:  # an exit status allows for a lag
            os.kill(pid, getattr(signal, name))
        app.process.wait(TIMEOUT)
    broker.assert_queue("jobs.dead", ready=0)
    broker.assert_queue("jobs", ready=1, within=TIMEOUT)
    broker.assert_queue("jobs.crashes", ready=0, unacked=0)


OWN_EXIT_HANDLER = """
import atexit, sys, threading
from minibroker_client import Worker
worker, started, exiting = Worker(sys.argv[1]), threading.Event(), threading.Event()
atexit.register(lambda: (exiting.set(), worker.stop()))
worker.handler("jobs")(lambda _: (started.set(), exiting.wait()))
worker.start()
started.wait()
"""


@pytest.mark.integration
def test_own_exit_handler_can_still_stop_the_worker_gracefully(broker, channel):
    redeliver(broker, channel, 7)
    command = [sys.executable, "-c", OWN_EXIT_HANDLER, broker.url]
    subprocess.run(command, timeout=TIMEOUT, check=True)
    broker.assert_queue("jobs", ready=0, unacked=0)
