"""Child processes and signals, with the worker of service.py in a process group of its own."""

import os
import signal
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import PIPE, Popen

import pytest

from minibroker_client import JobClient, RemoteError, Worker

from ...support.waiting import TIMEOUT, wait_until
from .flavours import publish

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(sys.platform == "win32", reason="uses fork and process groups"),
]


@contextmanager
def service(mode, broker, directory):
    command = [sys.executable, Path(__file__).with_name("service.py"), mode, broker.url]
    pipes = {"stdin": PIPE, "stdout": PIPE, "stderr": PIPE}
    with Popen(command, cwd=directory, text=True, start_new_session=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def start(broker, tmp_path):
    with ExitStack() as stack:
        yield lambda mode: stack.enter_context(service(mode, broker, tmp_path))


def begin(broker, process, queue, body):
    broker.settle(consumed=[queue])
    publish(broker, body, routing_key=queue)
    assert process.stdout.readline() == "started\n"


def finish(process):
    """Return the error output, once the process and all of its descendants have ended."""
    return process.communicate(timeout=TIMEOUT)[1]


@pytest.fixture
def call(broker):
    with JobClient(broker.url) as rpc:
        yield lambda *args, **options: rpc.call(*args, timeout=TIMEOUT, **options)


def test_handler_in_a_child_can_stop_its_worker(start, call):
    process = start("pool")
    assert call("jobs", "stop") == "finished"
    assert (finish(process), process.returncode) == ("", 0)


def test_children_run_every_kind_of_handler(broker, start, call):
    process = start("traced")
    assert call("jobs", "pid") != process.pid
    assert call("jobs", "models") == ["model"]
    assert call("orders", {"amount": 2}) == {"amount": 4}
    assert call("messages", [1], headers={"name": "a"}) == [[1], "a", "messages"]
    assert call("jobs", "terminate_fork") == -signal.SIGTERM
    assert call("jobs", "trace_id", headers={"traceparent": f"00-{7:032x}-{1:016x}-01"}) == 7
    with pytest.raises(RemoteError, match="IndexError"):
        call("expecting", 7)
    broker.assert_queue("expecting.dead", ready=0)
    errors = {
        "decline": "Declined: code 7", "lock": "EncodeError", "generator": "yield",
        "send": "cannot reach a broker in its parent's memory",
    }  # fmt: skip
    for action, text in errors.items():
        with pytest.raises(RemoteError, match=text):
            call("jobs", action)
    dead = [each.headers for each in broker.messages("jobs.dead")]
    assert [each["x-attempts"] for each in dead] == [1, 1, 1, 2]
    assert "raise Declined(code=7)" in dead[0]["x-exception-traceback"]


def test_crash_and_timeout_fail_only_their_own_message(broker, start, call, tmp_path):
    process = start("pool")
    begin(broker, process, "hold", "go")
    with pytest.raises(RemoteError, match="WorkerCrashed.*exited with code 3"):
        call("jobs", "crash")
    assert broker.messages("jobs.dead")[0].headers["x-attempts"] == 2
    with pytest.raises(RemoteError, match="TimeLimitExceeded"):
        call("limited", 600)
    (tmp_path / "go").touch()
    process.terminate()
    log = finish(process)
    assert (log.count("replacing it"), log.count("signal 9")) == (2, 0)
    broker.assert_queue("hold", ready=0, unacked=0)
    broker.assert_queue("hold.dead", ready=0)


def test_child_is_replaced_after_its_number_of_jobs(start, call):
    process = start("replaced")
    first, second, third = (call("jobs", "pid") for _ in range(3))
    assert first == second != third
    process.terminate()
    assert finish(process) == ""


def test_messages_wait_while_no_child_can_start(broker, start, call, tmp_path):
    process = start("single")
    child = call("jobs", "pid")
    (tmp_path / "broken").touch()
    os.kill(child, signal.SIGKILL)
    assert any("cannot replace a child" in line for line in process.stderr)
    publish(broker, "pid")
    broker.assert_queue("jobs", unacked=1, within=TIMEOUT)
    (tmp_path / "broken").unlink()
    assert call("jobs", "pid") != child
    broker.assert_queue("jobs.dead", ready=0)


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("mode", "text"),
    [
        ("unguarded", "start the worker under `if __name__"),
        pytest.param("guarded_handler", "outside of `if __name__", marks=pytest.mark.full),
        ("broken", "cannot initialize a child process: OSError: no model"),
    ],
)
def test_start_fails_if_a_child_cannot_start(start, tmp_path, mode, text):
    (tmp_path / mode).touch()
    assert text in finish(start(mode)).splitlines()[-1]


@pytest.mark.parametrize(
    "number", [pytest.param(signal.SIGINT, marks=pytest.mark.full), signal.SIGTERM]
)
def test_signal_to_all_processes_is_a_graceful_stop(broker, start, call, tmp_path, number):
    process = start("single")
    child = call("jobs", "pid")
    begin(broker, process, "hold", "go")
    os.killpg(process.pid, number)
    os.kill(child, number)
    (tmp_path / "go").touch()
    assert "Traceback" not in finish(process)
    assert process.returncode == 0
    broker.assert_queue("hold", ready=0, unacked=0)
    broker.assert_queue("hold.dead", ready=0)


@pytest.mark.sample(1)
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, a child needs the GIL to exit")
@pytest.mark.parametrize("is_killed", [True, False])
def test_no_child_outlives_the_worker(broker, start, is_killed):
    process = start("never_stopped")
    begin(broker, process, "jobs", "hold_gil")
    if is_killed:
        process.kill()
    finish(process)
    broker.assert_queue("jobs.dead", ready=0)


@pytest.mark.parametrize("mode", ["blocking", "asyncio"])
def test_sigterm_ends_forks_and_stops_all_workers(broker, start, call, tmp_path, channel, mode):
    process = start(mode)
    assert call("jobs", "terminate_fork") == -signal.SIGTERM
    begin(broker, process, "hold", "go")
    process.terminate()
    wait_until(lambda: not channel.declare_queue("hold", passive=True).consumer_count)
    (tmp_path / "go").touch()
    finish(process)
    assert process.returncode == 0
    broker.assert_queue("hold", ready=0, unacked=0)


@pytest.mark.parametrize("mode", ["blocking", "asyncio"])
@pytest.mark.parametrize(
    "how", ["blocking", "to_thread", pytest.param("uncancellable", marks=pytest.mark.full)]
)
def test_second_signal_ends_a_process_with_a_stuck_coroutine(broker, start, mode, how):
    process = start(mode)
    begin(broker, process, "stuck", how)
    process.send_signal(signal.SIGINT)
    process.terminate()
    assert ("exiting at once" in finish(process)) == (mode == "asyncio")
    wait_until(lambda: not broker.connections())
    broker.assert_queue("stuck.dead", ready=0)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"processes": 0}, "processes must"),
        ({"processes": 2, "concurrency": 1}, "omit concurrency"),
        ({"initializer": print}, "requires processes"),
        ({"max_jobs_per_child": 5}, "requires processes"),
        ({"max_wait": 0}, "max_wait must"),
        ({"processes": 1, "initializer": "load"}, "must be a function"),
    ],
)
def test_invalid_option_is_explained(options, text):
    with pytest.raises(ValueError, match=text):
        Worker("memory://", **options)


def test_unpicklable_handler_fails_the_start():
    worker = Worker("memory://", processes=1)
    worker.handler("jobs")(lambda _: None)
    with pytest.raises(TypeError, match="must be picklable"):
        worker.start()
