"""`minibroker run`: the command's environment, exit status, signals and terminal."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch
from urllib.parse import urlsplit

import pytest

from minibroker.cli import main
from minibroker.container.server_process import ServerProcess

from ..shared.processes import is_running
from ..support.installed import require_module
from ..support.platforms import WINDOWS
from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.integration
posix = pytest.mark.skipif(WINDOWS, reason="uses POSIX signals and terminals")
linux = pytest.mark.skipif(sys.platform != "linux", reason="uses Linux's process control")

RUN = [sys.executable, "-m", "minibroker", "run", "--port=0"]
PRINT_ENVIRONMENT = "import json, os; print(json.dumps(dict(os.environ)), flush=True)\n"
CONNECT = """
import os, pika
with pika.Connection(pika.URLParameters(os.environ["AMQP_URL"])) as connection:
    connection.channel().queue_declare("orders", durable=True)
"""
REPORT_SIGNALS = """
import signal, sys
awaited = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1}
signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
print("waiting", flush=True)
while (number := signal.sigwait(awaited)) != signal.SIGTERM:
    print(signal.Signals(number).name, flush=True)
"""


def python(program):
    return ["--", sys.executable, "-c", program]


def run(*words, command=RUN, variables=None, **options):
    return subprocess.run(
        [*command, *words],
        env=environment(**(variables or {})),
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
        **options,
    )


@contextmanager
def started(program, *options):
    with subprocess.Popen(
        [*RUN, *options, *python(program)],
        env=environment(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        # The test runner may have been started in the background, with these signals ignored.
        preexec_fn=restore_signals,  # noqa: PLW1509 -- it takes no lock
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def restore_signals():
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
        signal.signal(number, signal.SIG_DFL)


def broker_pid(variables):
    tools = Path(variables["PATH"].split(os.pathsep)[0])
    return json.loads((tools.parent / "ready.json").read_text())["pid"]


def exists(pid):
    return Path(f"/proc/{pid}").exists()


def test_the_command_gets_a_broker_and_its_status_and_streams_pass_through():
    program = CONNECT + "import sys; print(input()); print('oops', file=sys.stderr); sys.exit(7)"
    done = run(*python(program), input="hello\n")
    assert (done.returncode, done.stdout, done.stderr) == (7, "hello\n", "oops\n")


def test_the_environment_describes_every_listener_and_replaces_inherited_values():
    options = "--mqtt=0", "--stomp=0", "--web-stomp-port=0"
    done = run(*options, *python(PRINT_ENVIRONMENT), variables={"AMQP_URL": "amqp://old"})
    found = json.loads(done.stdout)
    port, http = found["RABBITMQ_PORT"], found["RABBITMQ_MANAGEMENT_PORT"]
    assert found["RABBITMQ_HOST"] == "127.0.0.1"
    assert found["AMQP_URL"] == found["RABBITMQ_URL"] == f"amqp://guest:guest@127.0.0.1:{port}"
    assert found["RABBITMQ_MANAGEMENT_URL"] == f"http://127.0.0.1:{http}"
    assert found["MINIBROKER_URL"] == f"http://guest:guest@127.0.0.1:{http}"
    assert found["RABBITMQ_MANAGEMENT_VHOST"] == "/"
    others = (found[f"RABBITMQ_{each}_PORT"] for each in ("MQTT", "METRICS", "STOMP", "WEB_STOMP"))
    assert len({port, http, *others} - {"0"}) == 6


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("options", "variables", "login", "path"),
    [
        (["--user=a b:p@ss/#"], {}, "a%20b:p%40ss%2F%23", ""),
        (
            [],
            {
                "RABBITMQ_DEFAULT_USER": "shop",
                "RABBITMQ_DEFAULT_PASS": "secret",
                "RABBITMQ_DEFAULT_VHOST": "/eu",
            },
            "shop:secret",
            "/%2Feu",
        ),
    ],
)
def test_the_url_has_the_configured_login(options, variables, login, path):
    done = run(*options, *python(CONNECT + PRINT_ENVIRONMENT), variables=variables)
    url = urlsplit(json.loads(done.stdout)["AMQP_URL"])
    assert (url.netloc.rpartition("@")[0], url.path) == (login, path)


@posix
def test_a_setup_script_can_use_rabbitmqctl_and_the_minibroker_commands():
    script = (
        'rabbitmqctl -q add_vhost shop && "$0" -m minibroker declare queue orders >/dev/null '
        "&& rabbitmqctl -s list_queues name messages"
    )
    done = run("sh", "-c", script, sys.executable)  # `--` is optional
    assert (done.returncode, done.stdout, done.stderr) == (0, "orders\t0\n", "")


@posix
def test_an_installed_rabbitmqadmin_gets_unsupported_commands_that_name_their_port(tmp_path):
    (tmp_path / "rabbitmqadmin").write_text('#!/bin/sh\necho "$@"')
    (tmp_path / "rabbitmqadmin").chmod(0o755)
    script = "rabbitmqadmin -P 1 tanzu sds && rabbitmqadmin tanzu sds"
    done = run("/bin/sh", "-c", script, variables={"PATH": str(tmp_path)})
    assert (done.returncode, done.stdout) == (1, "-P 1 tanzu sds\n")


def test_the_arguments_of_the_command_are_not_read_as_options():
    words = ["--port", "--", "--help", "a b", ""]
    done = run(*python("import sys; print(sys.argv[1:])"), *words)
    assert done.stdout == f"{words}\n"


def test_a_module_in_the_project_does_not_replace_one_of_the_broker(tmp_path):
    (tmp_path / "msgpack.py").write_text("raise SystemExit('imported')")
    command = [sys.executable, "-P", *RUN[1:]]  # as the installed script runs
    path = environment()["PYTHONPATH"].rstrip(os.pathsep)  # an empty entry is the current directory
    done = run(*python("pass"), command=command, cwd=tmp_path, variables={"PYTHONPATH": path})
    assert done.returncode == 0


def test_the_first_process_of_a_container_can_start_a_broker():
    with patch("os.getpid", return_value=1):
        server = ServerProcess()
        server.start(["--port=0"], environment())
    with server:
        assert server.wait_until_ready()["url"].startswith("amqp://")


def test_startup_warnings_are_shown_and_later_lines_only_with_a_log_level():
    rejected = CONNECT.replace("durable=True", "passive=True")
    quiet = run(*python(rejected), variables={"MINIBROKER_PROT": "1"}).stderr
    assert "did you mean MINIBROKER_PORT" in quiet
    assert "channel closed" not in quiet
    assert "channel closed" in run("--log-level=warning", *python(rejected)).stderr


def test_failed_tls_handshakes_on_freed_ports_are_summarized_after_the_command(tmp_path):
    certificate = require_module("trustme").CA().issue_cert("127.0.0.1")
    certificate.private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    (tmp_path / "rabbitmq.conf").write_text(
        "listeners.ssl.1 = 127.0.0.1:5671\nssl_options.certfile = /certs/server.pem\n"
        "web_mqtt.ssl.ip = 127.0.0.1\nweb_mqtt.ssl.certfile = /certs/server.pem\n"
    )
    program = r"""
import contextlib, os, socket
for name in ("RABBITMQ_TLS_PORT", "RABBITMQ_WEB_MQTT_TLS_PORT"):
    with socket.create_connection(("127.0.0.1", os.environ[name])) as sock:
        sock.sendall(b"GET / HTTP/1.1")
        with contextlib.suppress(ConnectionError):
            sock.recv(1)
"""
    last = run(f"--config={tmp_path}", *python(program)).stderr.splitlines()[-1]
    assert last == "minibroker run: TLS handshake failed reason='http request' (2 times)"


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("offset", "option"), [(0, "--port"), (10_000, "--management"), (10_020, "--metrics")]
)
def test_a_port_in_use_is_an_error_and_the_command_does_not_run(offset, option):
    with reserved_ports() as (base, sockets):
        sockets[offset].listen()
        done = run(f"--port={base}", "--host=127.0.0.1", *python("print('ran')"))
    assert (done.returncode, done.stdout) == (2, "")
    assert f"cannot listen on 127.0.0.1:{base + offset}" in done.stderr
    assert f"choose another {option}" in done.stderr


@contextmanager
def reserved_ports():
    """Yield an AMQP port and sockets that hold it and its HTTP ports, without blocking a server."""
    if sys.platform != "linux":
        pytest.skip("only Linux lets a server bind a port that is reserved in this way")
    while True:
        with socket.socket() as amqp, socket.socket() as http, socket.socket() as metrics:
            sockets = {0: amqp, 10_000: http, 10_020: metrics}
            base = 0
            try:
                for offset, each in sockets.items():
                    each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    each.bind(("127.0.0.1", base + offset))
                    base = amqp.getsockname()[1]
            except OSError, OverflowError:
                continue
            yield base, sockets
            return


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("words", "status", "text"),
    [
        (["--", "no-such-program"], 127, "no-such-program: command not found"),
        pytest.param(["--", __file__], 126, "Permission denied", marks=posix),
        (["--profile=x", "--", "true"], 2, "expected one of rabbitmq-3.10"),
        (["--definitions=absent.json", "--", "true"], 2, "absent.json"),
    ],
)
def test_a_failure_to_start_is_one_line(words, status, text):
    done = run(*words)
    assert done.returncode == status
    assert text in done.stderr
    assert done.stderr.count("\n") == 1


@pytest.mark.parametrize("words", [[], ["--"], ["--port", "0"]])
def test_a_command_is_required(words, capsys):
    with pytest.raises(SystemExit):
        main(["run", *words])
    assert "a command is required" in capsys.readouterr().err


def test_without_the_management_extra_the_command_runs_after_a_hint(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['starlette'] = None")
    path = os.pathsep.join([str(tmp_path), environment()["PYTHONPATH"]])
    done = run(*python(CONNECT), variables={"PYTHONPATH": path})
    assert done.returncode == 0
    assert "`management` extra: pip install" in done.stderr


@posix
def test_signals_are_forwarded_and_the_broker_still_serves_the_cleanup():
    with started(REPORT_SIGNALS + CONNECT + "sys.exit(5)") as process:
        assert process.stdout.readline() == "waiting\n"
        for number in (signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1):
            process.send_signal(number)
            assert process.stdout.readline() == f"{number.name}\n"
        process.terminate()
        assert process.wait(TIMEOUT) == 5


@posix
def test_a_command_that_a_signal_terminates_gives_the_status_of_a_shell():
    assert run(*python("import os; os.kill(os.getpid(), 9)")).returncode == 137


@posix
def test_the_command_owns_the_terminal_and_gets_ctrl_c_once():
    import fcntl  # noqa: PLC0415 -- not on Windows
    import termios  # noqa: PLC0415 -- not on Windows

    def attach():
        restore_signals()
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)

    program = "print(input().upper(), flush=True)" + REPORT_SIGNALS + CONNECT
    keyboard, terminal = os.openpty()
    with subprocess.Popen(
        [*RUN, *python(program)],
        env=environment(),
        stdin=terminal,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
        preexec_fn=attach,  # noqa: PLW1509 -- it takes no lock
    ) as process:
        try:
            os.write(keyboard, b"typed\n")
            assert [process.stdout.readline() for _ in range(2)] == ["TYPED\n", "waiting\n"]
            # While `run` is stopped, a forwarded SIGINT cannot merge with the terminal's own.
            process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, process.pid, os.WSTOPPED)
            os.write(keyboard, b"\x03")
            assert process.stdout.readline() == "SIGINT\n"
            process.send_signal(signal.SIGCONT)
            process.terminate()
            assert (process.stdout.read(), process.wait(TIMEOUT)) == ("", 0)
        finally:
            process.kill()
            os.close(keyboard)
            os.close(terminal)


@linux
def test_the_broker_the_background_processes_and_the_temporary_files_are_gone_afterwards():
    program = (
        PRINT_ENVIRONMENT
        + "import subprocess; script = 'sleep 1000 & echo $! $$; wait'\n"
        + "subprocess.Popen(['sh', '-c', script]); input()"
    )
    with started(program) as process:
        variables = json.loads(process.stdout.readline())
        pids = [broker_pid(variables), *map(int, process.stdout.readline().split())]
        assert all(map(exists, pids))
        process.stdin.write("\n")
        process.stdin.flush()
        assert process.wait(TIMEOUT) == 0
    assert not any(map(exists, pids))
    assert not Path(variables["PATH"].split(os.pathsep)[0]).parent.exists()


@linux
def test_killing_the_runner_stops_the_command_and_the_broker(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with started(REPORT_SIGNALS, "--log-level=info", "--init=sleep 1000") as process:
        assert process.stdout.readline() == "waiting\n"
        process.kill()
        # These processes and the script hold the pipes open until they exit.
        assert "has exited: stopping" in process.communicate(timeout=TIMEOUT)[1]


@linux
def test_a_broker_that_dies_is_reported_and_the_status_is_still_the_commands():
    with started(PRINT_ENVIRONMENT + "input()") as process:
        broker = broker_pid(json.loads(process.stdout.readline()))
        os.kill(broker, signal.SIGKILL)
        wait_until(lambda: not is_running(broker))
        errors = process.communicate("\n", timeout=TIMEOUT)[1]
    assert (process.returncode, "the broker exited early, with status -9" in errors) == (0, True)
