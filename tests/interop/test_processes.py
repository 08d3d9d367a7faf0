"""Tests wait for the servers that they start, and those servers never outlive the test run."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ..shared.processes import is_running
from ..support.servers.process import ServerProcess
from ..support.waiting import wait_until

ROOT = Path(__file__).parents[2]

# Starts a server that has a child process, prints both PIDs, and kills itself.
KILLED = """
import os, signal, sys
from pathlib import Path
from tests.support.servers.process import ServerProcess
server = ServerProcess(["sh", "-c", "sleep 600 & echo child $!; wait"], Path(sys.argv[1]))
print(server.pid, server.wait_for(r"child (\\d+)", 10)[1], flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


def start_script(directory: Path, script: str) -> ServerProcess:
    return ServerProcess(["sh", "-c", script], directory / "errors.log")


def test_a_line_that_matches_is_waited_for(tmp_path: Path) -> None:
    server = start_script(tmp_path, "echo starting; echo ready on 7; exec sleep 600")
    assert server.wait_for(r"ready on (\d)", 10)[1] == "7"
    assert server.stop() == -signal.SIGTERM


def test_early_exit_is_an_error_with_the_servers_output(tmp_path: Path) -> None:
    server = start_script(tmp_path, "echo half; echo failed >&2")
    with pytest.raises(RuntimeError, match="(?s)ended before it was ready: half.*failed"):
        server.wait_for("ready", 10)
    assert server.kill() == 0


def test_silent_server_times_out(tmp_path: Path) -> None:
    server = start_script(tmp_path, "exec sleep 600")
    with pytest.raises(RuntimeError, match=r"not ready after 0\.01 s"):
        server.wait_for("ready", 0.01)
    server.kill()


def test_server_that_ignores_sigterm_is_killed_with_its_children(tmp_path: Path) -> None:
    server = start_script(tmp_path, "trap '' TERM; sleep 600 & echo child $!; wait; wait")
    child = int(server.wait_for(r"child (\d+)", 10)[1])
    assert server.stop(timeout=0.1) == -signal.SIGKILL
    wait_until(lambda: not is_running(child), timeout=10)


def test_servers_end_when_the_tests_are_killed(tmp_path: Path) -> None:
    killed = subprocess.run(
        [sys.executable, "-c", KILLED, str(tmp_path / "errors.log")],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    wait_until(lambda: not any(is_running(int(pid)) for pid in killed.stdout.split()), timeout=10)
