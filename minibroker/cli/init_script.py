"""Runs a set-up script for `minibroker run --init`, and detects when its work is done.

A container's script does not exit: it ends by running the server in the foreground, or with `wait`
or `tail -f`, and often does its work in a background job. The script therefore gets a session of
its own, and is done once every process in that session is only waiting.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from ..server.settings import OptionError
from .process_table import Process, session_processes
from .rabbitmq_tools.launchers import SCRIPT

POLL_INTERVAL = 0.05
STABLE_POLLS = 4
"""Number of equal readings that prove a script idle. The process table is not read atomically."""
NOTICE_AFTER, TIMEOUT, STOP_TIMEOUT = 30.0, 600.0, 1.0
"""Seconds until the busy processes are named, until the script fails, and until SIGKILL."""
ENTRYPOINT = "docker-entrypoint.sh"
"""The entry script of RabbitMQ's image, to which many scripts hand over."""
_SERVER = re.compile(rf"{re.escape(SCRIPT)} rabbitmq-server(?!.*-detached)")
_WAITS_FOREVER = re.compile(
    r"(\S*/)?(tail .*(?<= )(-\w*[fF]|--follow)|sleep (inf|[0-9]{4}|[0-9]+[hd])|tee\b|cat$)"
)
_WAITS_FOR_CHILDREN = re.compile(r"(\S*/)?((a|ba|da|k|z)?sh|su|sudo|tini|dumb-init|make)( |$)")


def scripts_in(given: Collection[str]) -> Iterator[str]:
    """Yield the values of `--init`, with each directory replaced by its `*.sh` files."""
    for each in given:
        if not os.path.isdir(each):  # noqa: PTH112 -- `Path` raises for a long command
            yield each
        elif files := sorted(Path(each).glob("*.sh")):
            yield from map(str, files)
        else:
            raise OptionError(f"--init {each}: the directory has no *.sh file")


def install_entrypoint(directory: Path) -> None:
    """Write a stand-in for the image's entry script, which runs its arguments."""
    (directory / ENTRYPOINT).write_bytes(b'#!/bin/sh\nexec "$@"\n')
    (directory / ENTRYPOINT).chmod(0o755)


class InitScript:
    """A running script file or shell command. Its output goes to standard error.

    Raises:
        OptionError: The script cannot be started.
    """

    def __init__(self, script: str, environment: Mapping[str, str]) -> None:
        self._name = f"--init {script}"
        try:
            command = self._command(script)
            self._process = subprocess.Popen(
                command,
                shell=isinstance(command, str),
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=2,
                start_new_session=True,
            )
        except OSError as error:
            raise OptionError(f"{self._name}: {error.filename}: {error.strerror}") from None

    def _command(self, script: str) -> str | list[str]:
        """Return the command for a script. A Dockerfile often adds its execute permission."""
        if os.name == "nt" or not os.path.isfile(script):  # noqa: PTH113 -- as above
            return script
        path = Path(script).absolute()
        with path.open("rb") as file:
            first = file.readline(1024)
        if b"\0" in first:
            return [str(path)]
        interpreter = os.fsdecode(first[2:]).split() if first.startswith(b"#!") else []
        interpreter = interpreter or [shutil.which("bash") or "/bin/sh"]
        if first.endswith(b"\r\n") and any(each.endswith("sh") for each in interpreter):
            raise OptionError(f"{self._name}: a shell cannot run a file with CRLF line ends")
        return [*interpreter, str(path)]

    def wait(self, is_broker_ready: Callable[[], bool], report: Callable[[str], None]) -> None:
        """Block until the script's work is done. Raises `OptionError` if it fails or never ends."""
        start, stable, is_reported = time.monotonic(), 0, False
        previous: list[Process] = []
        while True:
            if status := self._process.poll():
                raise OptionError(f"{self._name} failed with status {status}")
            processes = session_processes(self._process.pid)
            busy = busy_processes(processes, is_broker_ready())
            is_idle = not busy and (bool(processes) or status == 0)
            stable = stable + 1 if is_idle and processes == previous else 0
            if stable == STABLE_POLLS:
                return
            previous, elapsed = processes, time.monotonic() - start
            # Only the programs are named, because their arguments may contain passwords.
            names = ", ".join(sorted({each.program for each in busy})) or "the script"
            if elapsed > TIMEOUT:
                raise OptionError(f"{self._name}: {names} still runs after {TIMEOUT:.0f} seconds")
            if elapsed > NOTICE_AFTER and not is_reported:
                report(f"{self._name} is not done yet; waiting for {names}")
                is_reported = True
            time.sleep(POLL_INTERVAL)

    def close(self) -> None:
        """Stop the script's processes, except `rabbitmq-server`, which exits with the broker."""
        if sys.platform == "win32":  # pragma: no cover -- Windows
            self._process.kill()
        else:
            for number in (signal.SIGTERM, signal.SIGKILL):
                deadline = time.monotonic() + STOP_TIMEOUT
                for each in self._leftovers():
                    with suppress(OSError):
                        os.kill(each.pid, number)
                while self._leftovers() and time.monotonic() < deadline:
                    time.sleep(POLL_INTERVAL)
        self._process.poll()

    def _leftovers(self) -> list[Process]:
        processes = session_processes(self._process.pid)
        return [each for each in processes if not _SERVER.search(each.command)]


def busy_processes(processes: Collection[Process], is_broker_ready: bool) -> list[Process]:
    """Return the processes of a script that may still change the broker."""
    parents = {each.parent for each in processes}

    def is_waiting(process: Process) -> bool:
        if _SERVER.search(process.command):
            return is_broker_ready
        waits = _WAITS_FOR_CHILDREN if process.pid in parents else _WAITS_FOREVER
        return waits.match(process.command) is not None

    return [each for each in processes if not (each.is_sleeping and is_waiting(each))]
