"""`--parent-pid`: the server stops when the watched process exits."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

from minibroker.node.options import OptionError, collect
from minibroker.node.supervision import Parent

from ..support.platforms import requires
from ..support.servers.serve import ServeProcess, environment
from ..support.waiting import TIMEOUT
from .failed_start import startup_error

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PARENT_PROGRAM = """
import os, subprocess, sys
words = [sys.executable, "-m", "minibroker", "serve", "--port", "0"]
subprocess.Popen([*words, "--parent-pid", str(os.getpid()), *sys.argv[1:]])
sys.stdin.read()
"""
"""A program that starts a broker as its child, and then waits."""


@contextmanager
def python_process(*command: str) -> Iterator[subprocess.Popen[str]]:
    """Yield a Python process, which by default exits when its standard input is closed."""
    words = command or ("-c", "import sys; sys.stdin.read()")
    with subprocess.Popen(
        [sys.executable, *words],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment(),
    ) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                process.kill()


@pytest.mark.integration
def test_a_broker_ends_cleanly_when_its_parent_is_killed(tmp_path: Path) -> None:
    ready, data = str(tmp_path / "ready.json"), str(tmp_path / "data")
    options = ("--ready-file", ready, "--data", data)
    with python_process("-c", PARENT_PROGRAM, *options) as parent:
        assert parent.stdout is not None
        assert parent.stderr is not None
        assert parent.stdout.readline().startswith("ready amqp://")
        parent.kill()
        # The broker inherited both pipes, so they close when it exits.
        log = parent.stderr.read()
        assert parent.stdout.read() == ""
    assert f"process {parent.pid} has exited: stopping" in log
    assert not (tmp_path / "ready.json").exists()
    with ServeProcess("--data", data) as served:  # the data directory is no longer locked
        assert served.shut_down()[0] == 0


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("loop", ["auto", "asyncio"])
def test_any_process_can_be_watched(loop: str) -> None:
    with (
        python_process() as other,
        ServeProcess("--parent-pid", str(other.pid), "--loop", loop) as served,
    ):
        other.kill()
        if not hasattr(os, "pidfd_open"):  # some builds lack it, and polling ignores a zombie
            other.wait()
        assert f"process {other.pid} has exited: stopping" in served.wait_for_exit()
        assert served.process.returncode == 0


@pytest.mark.integration
def test_an_exited_process_is_rejected() -> None:
    with python_process() as other:
        pass
    assert startup_error("--port", "0", "--parent-pid", str(other.pid)) == (
        f"minibroker: --parent-pid {other.pid}: the process does not exist or has exited\n"
    )


@pytest.mark.parametrize("text", ["0", "1", "-5", "x", "", "4294967296", "²"])
def test_an_invalid_process_id_is_rejected(text: str) -> None:
    with pytest.raises(OptionError) as caught:
        collect({"parent_pid": text}, {})
    assert "--parent-pid: " in str(caught.value)
    assert "expected a process ID" in str(caught.value)


def test_the_brokers_own_process_id_is_rejected() -> None:
    with pytest.raises(OptionError, match="the broker's own process ID"):
        Parent(os.getpid())


def assert_exit_is_detected(make: Callable[[], Parent], end: Callable[[], object]) -> None:
    """Watch a parent process, call `end`, and assert that the event loop is notified."""

    async def run() -> None:
        parent = make()
        notified = asyncio.Event()
        parent.watch(asyncio.get_running_loop(), notified.set)
        end()
        await asyncio.wait_for(notified.wait(), TIMEOUT)

    asyncio.run(run())


@pytest.mark.integration
@pytest.mark.parametrize("polled", [False, True])
def test_a_process_exit_is_reported_once(monkeypatch: pytest.MonkeyPatch, *, polled: bool) -> None:
    if polled:
        monkeypatch.delattr(os, "pidfd_open", raising=False)
    with python_process() as other:

        def end() -> None:
            other.kill()
            other.wait()

        assert_exit_is_detected(lambda: Parent(other.pid), end)


@pytest.mark.sample(1)
@pytest.mark.integration
@requires("zombie processes")
@pytest.mark.parametrize("polled", [False, True])
def test_the_exit_of_an_unreaped_parent_is_detected(*, polled: bool) -> None:
    program = f"""
import asyncio, os
from minibroker.node.supervision import Parent
if {polled}:
    vars(os).pop("pidfd_open", None)
async def main():
    parent, told = Parent(os.getppid()), asyncio.Event()
    assert parent.alive()
    parent.watch(asyncio.get_running_loop(), told.set)
    print("watching", flush=True)
    await told.wait()
    print("told", parent.alive(), flush=True)
asyncio.run(main())
"""
    starter = "import subprocess, sys; subprocess.run([sys.executable, '-c', sys.argv[1]])"
    with python_process("-c", starter, program) as parent:
        assert parent.stdout is not None
        assert parent.stdout.readline() == "watching\n"
        parent.kill()
        assert parent.stdout.readline() == "told False\n"
