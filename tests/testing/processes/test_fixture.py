"""`broker_process` and the handle that it returns."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from ...support.order_service import COMMAND, charged
from ...support.platforms import needs_socket_owners, requires
from ...support.ports import free_ports
from ...support.waiting import TIMEOUT, wait_until

pytest_plugins = ["pytester"]
pytestmark = [pytest.mark.integration, needs_socket_owners]


@pytest.fixture
def start(broker, tmp_path):
    with broker.consumers() as run:
        yield lambda line, **options: run.process(
            line, **{"cwd": tmp_path, "timeout": TIMEOUT, **options}
        )


def python(program):
    return [sys.executable, "-S", "-c", program]


def test_a_killed_application_leaves_its_job_in_the_queue(broker, channel, start, tmp_path):
    process = start(COMMAND)
    first = process.pid
    broker.faults.after(ack=1).lose_ack()
    channel.publish("", "orders", b"7")
    wait_until(lambda: broker.faults.happened)
    process.kill()
    assert not process.is_alive()
    broker.assert_queue("orders", bodies=[b"7"])
    process.restart()
    broker.settle(TIMEOUT)
    assert charged(tmp_path) == ["7"]
    assert process.is_alive()
    assert process.pid != first


@requires("parent IDs in a job object")
def test_killing_the_children_spares_the_connected_process(broker, channel, start, tmp_path):
    process = start([*COMMAND, "pool", "requeue"])
    process.kill_children()
    channel.publish("", "orders", b"7")
    broker.settle(TIMEOUT)
    assert charged(tmp_path) == ["7"]
    assert process.output.count("consuming") == 1
    assert "requeued 1 time" in broker._summary()


def test_a_wrapper_is_not_a_parent_whose_children_can_be_killed(start):
    wrapper = python("import subprocess, sys; subprocess.run(sys.argv[1:])")
    with pytest.raises(LookupError, match="have no child processes"):
        start([*wrapper, *COMMAND]).kill_children()


@requires("SIGTERM")
def test_stop_lets_the_application_clean_up(start):
    process = start(COMMAND)
    process.stop()
    assert process.output.split() == ["consuming", "stopped"]


@pytest.mark.parametrize("is_expected", [False, True])
def test_an_exit_is_an_error_unless_the_test_waits_for_it(broker, start, is_expected):
    process = start([*COMMAND, "exit"])
    broker.faults.now().abort()
    wait_until(lambda: not process.is_alive())
    if is_expected:
        assert process.wait() == 3
        process.stop()
    else:
        with pytest.raises(
            RuntimeError, match=r"status 3\. Its output:\nconsuming\nthe connection"
        ):
            process.stop()


def test_the_environment_has_the_address_of_the_broker(broker, start):
    program = "import json, os; print(json.dumps(dict(os.environ)))"
    process = start(python(program), env={"OWN": "1"}, consumes=False)
    assert process.wait(TIMEOUT) == 0
    expected = {"OWN": "1", "AMQP_URL": f"amqp://guest:guest@127.0.0.1:{broker.port}"}
    assert json.loads(process.output).items() >= expected.items()


@pytest.mark.parametrize(
    ("line", "options", "text"),
    [
        (python("raise SystemExit('no database')"), {}, "status 1, and did not connect.*\nno data"),
        (python("pass"), {}, "it must stay in the foreground, and wrote no output"),
        (python("input"), {"port": 1}, "did not listen on port 1"),
        (COMMAND, {"consumes": ["mail"], "timeout": 0.1}, "from queue 'mail'.* within 0.1 s"),
    ],
)
def test_a_failed_start_names_the_cause(start, line, options, text):
    with pytest.raises(RuntimeError, match=text):
        start(line, **options)


def test_the_consumer_of_another_client_does_not_count(start):
    start(COMMAND)
    with pytest.raises(RuntimeError, match="did not connect to the broker"):
        start(python("import time; time.sleep(1000)"), timeout=0.3)


def test_an_application_with_a_port_need_not_connect(start):
    (port,) = free_ports(1)
    program = f"""
import socket, time
time.sleep(0.1)
print("opening")
socket.create_server(("127.0.0.1", {port})).accept()
"""
    assert start(python(program), port=port).output == "opening"


def test_the_output_is_in_the_report_of_a_failed_test(project):
    tests = f"""
        def test_failed(broker_process):
            broker_process({COMMAND}, timeout={TIMEOUT})
            assert False
    """
    result = project.run(tests)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*Captured output of*order_service.py*", "consuming"])


@pytest.mark.parametrize("is_supervised", [True, False])
def test_heartbeats_do_not_keep_a_read_of_another_process_from_timing_out(
    broker, start, is_supervised
):
    """Celery's start-up waits for such a timeout."""
    program = f"""
import amqp, contextlib
with amqp.Connection("127.0.0.1:{broker.port}", heartbeat=120) as connection:
    with contextlib.suppress(TimeoutError):
        connection.drain_events(timeout=0.3)
"""
    line = [sys.executable, "-c", program]
    if is_supervised:
        assert start(line, consumes=False).wait(TIMEOUT) == 0
    else:
        subprocess.run(line, timeout=TIMEOUT, check=True)
