"""`minibroker run --app`, with and without `--explore`."""

from __future__ import annotations

import json
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from minibroker.cli import main
from minibroker.processes.table import session_processes

from ..support.order_service import COMMAND, charged
from ..support.platforms import requires
from ..support.ports import free_ports
from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT, wait_until

integration, full = pytest.mark.integration, pytest.mark.full
pytestmark = requires("POSIX shell")

RUN = [sys.executable, "-m", "minibroker", "run", "--port=0", "--no-management"]
EXPLORE = ["--reset=rm -f ledger", "--explore-option=restart_downtime=0.05"]
GREEN = "no problem found, 0 unproven queues, 0 blind tests"
TEST = """
import os, pathlib, sys, time, urllib.request, pika
with pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare("own", exclusive=True)
    channel.basic_publish("", "own", b"transient")
    channel.basic_publish("", "orders", b"7", mandatory=True)
    ledger = pathlib.Path("ledger")
    if url := os.environ.get("MINIBROKER_TEST_CONTROL_URL"):
        headers = {"Content-Type": "application/json"}
        urllib.request.urlopen(urllib.request.Request(f"{url}/settle", b'{"timeout": 30}', headers))
    while (not url or "--wait" in sys.argv) and not (ledger.exists() and ledger.read_text()):
        time.sleep(0.01)
    assert channel.basic_get("own")[2] == b"transient"
    assert ledger.read_text() == "7\\n", ledger.read_text().split()
"""
API = """
import os, socket, sys, pika
channel = pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])).channel()
channel.confirm_delivery()
channel.queue_declare("out", durable=True)
server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while client := server.accept()[0]:
    try:
        channel.basic_publish("", "out", b"7")
        client.send(b"202")
    except pika.exceptions.AMQPError:
        client.send(sys.argv[2].encode())
"""
API_TEST = """
import os, socket, sys, uuid, pika
print("request", uuid.uuid4())
assert socket.create_connection(("127.0.0.1", sys.argv[1])).recv(3) == b"202", "the API has failed"
with pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])) as connection:
    assert connection.channel().basic_get("out")[2], "the order is lost"
"""


def service(*flags):
    return f"--app={shlex.join([*COMMAND, *flags])}"


def python(program):
    return ["--", sys.executable, "-c", program]


@pytest.fixture
def run(tmp_path):
    (tmp_path / "check.py").write_text(TEST)

    def run(*words, command=RUN):
        test = [] if "--" in words else ["--", sys.executable, "-Wignore", "check.py"]
        return subprocess.run(
            [*command, *words, *test],
            env=environment(),
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )

    return run


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["--explore"], "--explore requires --app, because"),
        (["--case=nack:orders:1"], "--explore requires --app, because"),
        (["--app=x", "--reset=y"], "--reset requires --explore"),
        (["--app=x", "--supervised"], "--supervised requires --explore"),
        (["--wait-for=orders", "--app=x"], "it must follow the --app"),
        (["--app=x", "--wait-for=:http"], "a port such as :8000"),
        (["--app= "], "a command is required"),
    ],
)
def test_a_usage_error_explains_the_options(capsys, words, text):
    with pytest.raises(SystemExit, match="2"):
        main(["run", *words, "--", "true"])
    assert text in capsys.readouterr().err


@integration
class TestApplications:
    def test_the_command_runs_once_the_applications_consume(self, run, tmp_path):
        done = run(service(), "--app=sleep 0.3; exec " + shlex.join(COMMAND), "--wait-for=orders")
        assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
        assert charged(tmp_path) == ["7"]

    def test_the_output_is_shown_if_the_command_fails(self, run):
        done = run(service(), *python("raise SystemExit(5)"))
        assert done.returncode == 5
        assert done.stderr.endswith("order_service.py`:\nconsuming\nstopped\n")

    @full
    def test_a_failed_application_fails_a_command_that_passes(self, run):
        test = "rabbitmqctl -q stop_app; until test -e gone; do sleep 0.02; done; sleep 0.1"
        done = run(f"{service('exit')}; touch gone; exit 4", "--", "sh", "-c", test)
        assert done.returncode == 1
        assert "the connection is lost" in done.stderr
        assert done.stderr.endswith("exited with status 4\n")

    @pytest.mark.parametrize("options", [[], ["--explore"]], ids=["plain", "explore"])
    def test_the_command_does_not_run_if_an_application_does_not_start(self, run, options):
        done = run(*options, "--app=echo amqp://a:secret@b; exit 7", *python("print('ran')"))
        assert (done.returncode, done.stdout) == (2, "")
        first, output = done.stderr.splitlines()
        assert "exited with status 7, and did not connect" in first
        assert ("secret" in first, output) == (False, "amqp://a:secret@b")

    @full
    def test_an_application_that_only_connects_is_ready(self, run):
        program = TEST.partition("    channel =")[0] + "    connection.sleep(1000)"
        done = run(f"--app={shlex.join(python(program)[1:])}", *python("print('ran')"))
        assert (done.returncode, done.stdout) == (0, "ran\n")

    @pytest.mark.parametrize(
        ("options", "number"),
        [
            pytest.param([], signal.SIGTERM, marks=full),
            ([], getattr(signal, "SIGKILL", None)),
            (["--explore"], signal.SIGINT),
            pytest.param(["--explore"], getattr(signal, "SIGKILL", None), marks=full),
        ],
    )
    def test_no_process_is_left_after_a_signal(self, tmp_path, options, number):
        app = f"--app=echo $$ > session; sleep 1000 & {shlex.join(COMMAND)}"
        test = "touch started; while kill -0 $PPID; do sleep 0.05; done"
        words = [*RUN, *options, app, "--", "sh", "-c", test]
        # A shell's background job ignores SIGINT, and its children inherit that.
        before = signal.signal(signal.SIGINT, signal.default_int_handler)
        process = subprocess.Popen(words, env=environment(), cwd=tmp_path)
        signal.signal(signal.SIGINT, before)
        with process:
            wait_until((tmp_path / "started").exists)
            session = int((tmp_path / "session").read_text())
            assert len(session_processes(session)) >= 2
            process.send_signal(number)
        wait_until(lambda: not session_processes(session))


@integration
class TestExploration:
    def test_a_finding_fails_until_the_baseline_accepts_it(self, run, tmp_path):
        options = [*EXPLORE, "--explore-option=exclude_faults=['crash', 'restart']"]
        done = run(*options, "--explore", service("exit"))
        assert done.returncode == 1
        assert "1. no reconnect (orders)" in done.stdout
        assert "pass --supervised" in " ".join(done.stdout.split())
        assert run(*options, "--update-baseline", service("exit")).returncode == 0
        (entry,) = json.loads((tmp_path / "minibroker-baseline.json").read_text())["findings"]
        assert (entry["cause"], entry["subject"]) == ("no reconnect", "orders")

    @full
    def test_the_baseline_accepts_a_finding_and_reports_its_fix(self, run):
        options = [*EXPLORE, "--baseline=known.json", "--explore"]
        assert "does not exist: create it with" in run(*options, service("memory")).stderr
        assert run(*options, "--update-baseline", service("memory")).returncode == 0
        accepted, fixed = run(*options, service("memory")), run(*options, service())
        assert (accepted.returncode, fixed.returncode) == (0, 0)
        assert "no problem found, 1 accepted" in accepted.stdout
        assert "with --update-baseline:\n  not idempotent (orders)" in fixed.stdout

    @full
    def test_the_rerun_command_reproduces_a_finding(self, run):
        done = run(*EXPLORE, "--explore", service("memory"), "--wait-for=orders")
        (line,) = (each for each in done.stdout.splitlines() if "Rerun: " in each)
        again = run(*shlex.split(line)[3:], command=RUN[:4])
        assert again.returncode == 1
        assert "1 point explored" in again.stdout
        assert "consuming\nconsuming" in again.stderr

    def test_a_test_that_sees_the_state_of_an_earlier_run_leaves_its_queue_unproven(self, run):
        options = "--explore-option=exclude_faults=['crash', 'restart']", service()
        done = run("--explore", *options)
        assert done.returncode == 1
        assert "To fix: pass --reset COMMAND" in done.stdout
        assert "no problem found, 1 unproven queue, 1 blind test" in done.stdout
        (line,) = (each for each in done.stdout.splitlines() if "Rerun: " in each)
        again = run(*EXPLORE, *shlex.split(line)[3:], command=RUN[:4])
        assert (again.returncode, GREEN in again.stdout) == (0, True)

    @full
    def test_the_baseline_accepts_an_unproven_queue(self, run):
        options = "--explore-option=exclude_faults=['crash', 'restart']", service()
        assert run("--update-baseline", *options).returncode == 0
        done = run("--explore", *options)
        assert (done.returncode, "1 accepted, 1 unproven queue" in done.stdout) == (0, True)

    def test_the_connections_and_messages_of_the_test_survive_a_restart(self, run):
        done = run(*EXPLORE, "--case=restart-before-delivery:orders:1", service())
        assert (done.returncode, done.stdout.splitlines()) == (
            0,
            [f"1 point explored (3 reruns), 0 skipped: {GREEN}"],
        )

    @full
    def test_a_supervised_application_may_exit(self, run):
        done = run(*EXPLORE, "--explore", "--supervised", service("exit", "slow"))
        assert done.stdout == f"5 points explored (7 reruns), 0 skipped: {GREEN}\n"

    @full
    @pytest.mark.parametrize(
        ("answer", "fault", "status", "title"),
        [
            ("503", "nack", 0, "Note: error in the caller"),
            ("503", "lose-confirm", 0, "Note: error in the caller"),
            ("202", "nack", 1, "1. ignored nack"),
        ],
    )
    def test_a_failed_publish_is_a_problem_unless_the_caller_is_told(
        self, run, answer, fault, status, title
    ):
        port = str(*free_ports(1))
        app = f"--app={shlex.join([*python(API)[1:], port, answer])}", f"--wait-for=:{port}"
        done = run(*EXPLORE, f"--case={fault}:out:1", *app, *python(API_TEST), port)
        assert (done.returncode, done.stdout.partition(" (")[0]) == (status, title), done.stdout
        assert ("not connected again" in " ".join(done.stdout.split())) == (fault != "nack")

    @full
    @pytest.mark.parametrize(
        ("answer", "status", "title"),
        [("503", 0, "Note: error in the caller"), ("202", 1, "1. dropped in an outage")],
    )
    def test_outages_are_explored(self, run, answer, status, title):
        port = str(*free_ports(1))
        app = f"--app={shlex.join([*python(API)[1:], port, answer])}", f"--wait-for=:{port}"
        options = [*EXPLORE, "--explore", "--explore-option=exclude_faults=['[lnr]*']", *app]
        done = run(*options, *python(API_TEST), port)
        assert (done.returncode, done.stdout.partition(" (")[0]) == (status, title), done.stdout
        assert "Same cause: outage-in-publish:out:1" in done.stdout

    @full
    def test_a_test_that_waits_forever_is_ended(self, run):
        options = "--case=crash-after-ack:orders:1", "--explore-option=rerun_timeout=8"
        done = run(*EXPLORE, *options, service("early-ack"), *python(TEST), "--wait")
        assert "1. ack before the work (orders)" in done.stdout
        assert "the test did not finish within 8 seconds" in done.stdout

    @full
    def test_each_run_has_a_fresh_broker_that_the_scripts_set_up(self, run, tmp_path):
        script = "rabbitmq-server & rabbitmqctl await_startup && rabbitmqctl add_vhost shop; wait"
        test = f"rabbitmqctl -q list_vhosts >> vhosts && {shlex.quote(sys.executable)} check.py"
        options = "--case=lose-ack:orders:1", f"--init={script}", service()
        done = run(*EXPLORE, *options, "--", "sh", "-c", test)
        assert done.returncode == 0, done.stderr
        assert (tmp_path / "vhosts").read_text().split().count("shop") == 4

    @pytest.mark.parametrize(
        ("words", "status", "text"),
        [
            (python("raise SystemExit(5)"), 5, "exited with status 5 without a fault"),
            pytest.param(python("pass"), 1, "no --app published or received", marks=full),
            pytest.param(["--", "no-such-program"], 127, "command not found", marks=full),
            pytest.param(
                ["--", "sh", "-c", f"test ! -e ledger && {Path(sys.executable)} check.py"],
                1,
                "--reset COMMAND clears",
                marks=full,
            ),
            (["--reset=echo no database; false"], 2, "status 1. Its output:\nno database"),
            pytest.param(["--case=nack:x:1"], 1, "cases are:\n  lose-ack:orders:1", marks=full),
            (["--data=queues"], 2, "omit --data"),
            (["--explore-option=supervise=True"], 2, "did you mean 'supervised'"),
        ],
    )
    def test_a_run_that_explores_nothing_fails_with_the_reason(self, run, words, status, text):
        done = run("--explore", service(), *words)
        assert done.returncode == status
        assert text in done.stdout + done.stderr


INJECTS = """
import json, os, sys, urllib.request
fault = json.dumps({"at": "publish", "do": "nack", "optional": sys.argv[1] == "optional"})
url, headers = os.environ["MINIBROKER_TEST_CONTROL_URL"], {"Content-Type": "application/json"}
urllib.request.urlopen(urllib.request.Request(f"{url}/faults", fault.encode(), headers))
"""


@integration
@pytest.mark.parametrize(("kind", "status"), [("required", 1), ("optional", 0)])
def test_fault_that_never_fires_fails_the_run(run, kind, status):
    done = run("--test", *python(INJECTS), kind)
    assert (done.returncode, "never fired" in done.stderr) == (status, bool(status)), done.stderr
