"""`minibroker run --init`: the command starts when a container's set-up script is done."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from minibroker.cli import init_script, process_table
from minibroker.cli.init_script import InitScript, busy_processes
from minibroker.cli.process_table import Process, session_processes
from minibroker.server.settings import OptionError

from ..support.waiting import wait_until
from .test_run import posix, run

pytestmark = posix
SET_UP = "rabbitmqctl await_startup; rabbitmqctl add_vhost shop"
SCRIPTS = {
    "background job": f"({SET_UP}) &\nrabbitmq-server $@",
    "wait": f"rabbitmq-server | tee /dev/null &\n{SET_UP}\nwait",
    "job control": f"set -m\nrabbitmq-server &\n{SET_UP}\nfg %1",
    "tail": f"rabbitmq-server -detached\n{SET_UP}\ntail -f /dev/null",
    "restart": f"{SET_UP}\nrabbitmqctl stop\nexec docker-entrypoint.sh rabbitmq-server",
    "left stopped": f"{SET_UP}\nrabbitmqctl shutdown",
}
SERVER = "/venv/bin/python -E -P /tmp/bin/minibroker-tools.py rabbitmq-server"


@pytest.mark.integration
@pytest.mark.parametrize("shape", SCRIPTS)
def test_the_command_sees_the_set_up_and_no_process_remains(tmp_path, shape):
    (tmp_path / "init 1.sh").write_text(f"set -e\necho $$ > session\n{SCRIPTS[shape]}\n")
    done = run("--init", "init 1.sh", "--", "rabbitmqctl", "-s", "list_vhosts", cwd=tmp_path)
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


@pytest.mark.parametrize(
    ("content", "reason"), [(b"#!/bin/sh\r\n", "CRLF"), (b"#!/no/shell\n", "/no/shell: No such")]
)
def test_a_script_that_cannot_start_is_reported_with_the_cause(tmp_path, content, reason):
    (tmp_path / "init.sh").write_bytes(content)
    with pytest.raises(OptionError, match=reason):
        InitScript(str(tmp_path / "init.sh"), os.environ)


@pytest.mark.integration
def test_a_script_that_never_ends_times_out(monkeypatch):
    monkeypatch.setattr(init_script, "TIMEOUT", -1)
    with (
        closing(InitScript("while :; do :; done", os.environ)) as script,
        pytest.raises(OptionError, match="still runs after"),
    ):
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


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux" or not Path("/bin/ps").exists(), reason="needs both")
@pytest.mark.parametrize("read", [process_table.from_proc, process_table.from_ps])
def test_both_sources_list_the_processes_of_a_session(read):
    with subprocess.Popen(["cat", "-"], stdin=subprocess.PIPE, start_new_session=True) as child:
        wait_until(lambda: list(read(child.pid)) == [Process(child.pid, os.getpid(), "S", "cat -")])
