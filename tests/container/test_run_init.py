"""`minibroker run --init`: the command starts when a container's set-up script is done."""

from __future__ import annotations

import os

import pytest

from minibroker.container.description import Container, Script
from minibroker.container.server_process import ServerProcess
from minibroker.container.setup import init_script
from minibroker.container.setup.init_script import InitScript, busy_processes
from minibroker.container.setup.local_container import LocalContainer
from minibroker.container.setup.option_values import parse_copy
from minibroker.node.option_error import OptionError
from minibroker.node.options import collect
from minibroker.processes.table import Process, session_processes

from ..cli.test_run import posix, reserved_ports, run
from ..support.waiting import wait_until

pytestmark = posix
SET_UP = "rabbitmqctl await_startup -t 100; rabbitmqctl add_vhost shop"
SCRIPTS = {
    "background job": f"({SET_UP}) &\nrabbitmq-server $@",
    "wait": f"rabbitmq-server | tee /dev/null &\n{SET_UP}\nwait",
    "job control": f"set -m\nrabbitmq-server &\n{SET_UP}\nfg %1",
    "tail": f"rabbitmq-server -detached\n{SET_UP}\ntail -f /var/log/rabbitmq/*.log",
    "restart": f"rabbitmq-server &\n{SET_UP}\nrabbitmqctl stop\nexec rabbitmq-server",
    "left stopped": f"{SET_UP}\nrabbitmqctl shutdown",
}
SERVER = "/venv/bin/python -E -P /tmp/bin/minibroker-tools.py rabbitmq-server"


@pytest.mark.sample("background job")
@pytest.mark.integration
@pytest.mark.parametrize("shape", SCRIPTS)
def test_the_command_sees_the_set_up_and_no_process_remains(tmp_path, shape):
    (tmp_path / "init 1.sh").write_text(
        f"set -e\necho $$ > '{tmp_path}/session'\n{SCRIPTS[shape]}\n"
    )
    with reserved_ports() as (port, _):  # other tests must not take them during a restart
        options = f"--port={port}", "--host=127.0.0.1", "--init=init 1.sh"
        done = run(*options, "--", "rabbitmqctl", "-s", "list_vhosts", cwd=tmp_path)
    assert (done.returncode, done.stdout) == (0, "/\nshop\n"), done.stderr
    wait_until(lambda: not session_processes(int((tmp_path / "session").read_text())))


@pytest.mark.integration
def test_scripts_run_in_order_and_the_command_gets_the_ports_that_they_open(tmp_path):
    (tmp_path / "2.sh").write_text("echo second")
    (tmp_path / "1.sh").write_text("#!/usr/bin/env sh\necho first")
    enable = "rabbitmq-plugins enable rabbitmq_web_mqtt > /dev/null"
    done = run("--init", str(tmp_path), "--init", enable, "printenv", "RABBITMQ_WEB_MQTT_PORT")
    assert (done.stderr, int(done.stdout) > 0) == ("first\nsecond\n", True)


@pytest.mark.integration
def test_the_command_does_not_run_after_a_failed_script():
    done = run("--init", "rabbitmq-server & exit 3", "echo", "ran")
    assert (done.returncode, done.stdout) == (2, "")
    assert "failed with status 3" in done.stderr


@pytest.mark.integration
def test_the_broker_starts_with_the_variables_and_files_that_the_script_prepares(tmp_path):
    files = {
        "user.txt": "ann",
        "etc/rabbitmq.conf": "heartbeat = INVALID_UNTIL_REPLACED\n",
        "bin/vhost.sh": "echo 'default_vhost = shop' > /etc/rabbitmq/rabbitmq.conf",
        "bin/init.sh": "./vhost.sh\nexport RABBITMQ_DEFAULT_USER=$(cat /run/secrets/user)\n"
        "exec /usr/local/bin/docker-entrypoint.sh $@",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    options = "--config=etc", "--copy=user.txt:/run/secrets/user", "--init=bin/init.sh"
    check = "rabbitmqctl -s list_permissions -p shop; echo $AMQP_URL"
    done = run(*options, "sh", "-c", check, cwd=tmp_path)
    assert done.stdout.startswith("ann\t.*\t.*\t.*\namqp://ann:guest@"), done.stderr
    assert {name: (tmp_path / name).read_text() for name in files} == files


@pytest.mark.integration
def test_a_failed_start_ends_a_script_that_waits_for_the_broker():
    done = run("--init", "RABBITMQ_DEFAULT_PASS= rabbitmq-server & sleep 999", "echo", "ran")
    assert (done.returncode, done.stdout) == (2, "")
    assert "the password is empty" in done.stderr


@pytest.mark.integration
def test_a_late_variable_and_an_unknown_argument_cause_a_warning():
    done = run("sh", "-c", "RABBITMQ_DEFAULT_USER=ann rabbitmq-server -detached -noinput")
    assert "no effect: -noinput" in done.stderr
    assert "RABBITMQ_DEFAULT_USER has no effect" in done.stderr


@pytest.fixture
def files():
    with ServerProcess() as server:
        container = LocalContainer(Container(), server, server.tools / "view.json", print)
        container.populate()
        yield container


@pytest.mark.parametrize("copy", [".", ".:relative", ".:/", ".:/a/../../b", "absent:/a"])
def test_an_invalid_copy_is_an_error(copy):
    with pytest.raises(OptionError, match="--copy"):
        parse_copy(copy)


@pytest.mark.parametrize(
    ("command", "starts_server"),
    [
        ("(sleep 5; true) & rabbitmq-server $@", True),
        ("A=1 /usr/sbin/rabbitmq-server&", True),
        ("exec docker-entrypoint.sh rabbitmq-server", True),
        ("curl http://rabbitmq-server:15672; nc -z rabbitmq-server 5672", False),
        ("echo waiting for rabbitmq-server", False),
    ],
)
def test_only_a_call_of_the_server_postpones_the_start(files, command, starts_server):
    assert InitScript(Script("", command), files).starts_server is starts_server


def test_an_entry_script_starts_the_server_if_that_is_its_argument(tmp_path, files):
    (tmp_path / "start").write_text('exec "$@"')
    assert InitScript(Script("", f"{tmp_path}/start rabbitmq-server"), files).starts_server
    assert not InitScript(Script("", f"{tmp_path}/start rabbitmqctl status"), files).starts_server


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\r\n"), ("utf-8-sig", "\n")])
def test_the_copy_of_a_script_from_windows_can_run(tmp_path, files, encoding, newline):
    text = "#!/bin/sh\nrabbitmq-server\n"
    (tmp_path / "init").write_text(text, encoding, newline=newline)
    assert files.files.copy_script(tmp_path / "init").read_bytes() == text.encode()


@pytest.mark.parametrize("has_scripts", [False, True])
def test_a_file_that_a_script_may_use_is_not_reported_as_unused(tmp_path, files, has_scripts):
    (tmp_path / "template.json").touch()
    files.view.has_scripts = has_scripts
    files.publish()
    notes = collect({"config": str(tmp_path)}, files.broker_environment()).notes
    assert ("template.json" in "".join(notes)) != has_scripts


def test_a_warning_names_a_file_by_its_path_in_the_container(files):
    files.files.local("/etc/rabbitmq/rabbitmq.conf").write_text("hipe_compile = true")
    files.publish()
    given = {"config": str(files.files.local("/etc/rabbitmq"))}
    (note,) = collect(given, files.broker_environment()).notes
    assert note.startswith("/etc/rabbitmq/rabbitmq.conf, line 1")


def test_crlf_line_ends_are_named_as_the_cause(tmp_path, files):
    (tmp_path / "init.sh").write_bytes(b"#!/bin/sh\r\n")
    with pytest.raises(OptionError, match="CRLF"):
        InitScript(Script("", str(tmp_path / "init.sh")), files)


@pytest.mark.integration
def test_a_script_that_never_ends_times_out(monkeypatch, files):
    monkeypatch.setattr(init_script, "TIMEOUT", -1)
    script = InitScript(Script("", "while :; do :; done"), files)
    with script.running(os.environ), pytest.raises(OptionError, match="still runs after"):
        script.wait(lambda: True, print)


@pytest.mark.parametrize(
    ("command", "is_busy"),
    [
        (SERVER, False),
        ("tail -f /dev/null", False),
        ("/usr/bin/tail -n 0 -F a.log", False),
        ("sleep infinity", False),
        ("sleep 365d", False),
        (f"{SERVER} -detached", True),
        ("tail -n 1 log-file", True),
        ("sleep 30", True),
        ("curl localhost:15672", True),
        ("bash init.sh", True),
    ],
)
def test_only_a_process_that_waits_forever_is_idle(command, is_busy):
    processes = [Process(2, 1, "S", "/bin/bash init.sh"), Process(3, 2, "S", command)]
    assert busy_processes(processes, is_broker_ready=True) == (processes[1:] if is_busy else [])


def test_a_starting_server_and_a_parent_with_work_of_its_own_are_busy():
    server = Process(3, 2, "S", SERVER)
    assert busy_processes([server], is_broker_ready=False) == [server]
    for parent in (Process(2, 1, "R", "sh init.sh"), Process(2, 1, "S", "python3 init.py")):
        assert busy_processes([parent, server], is_broker_ready=True) == [parent]
