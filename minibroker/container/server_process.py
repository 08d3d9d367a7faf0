"""`minibroker serve` as a child process, for `minibroker run` and the container class."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

from ..processes.stopping import stop_child
from ..server.node_name import node_name
from .rabbitmq_tools.launchers import install, tool_command
from .rabbitmq_tools.nodes import NodeDirectory

POLL_INTERVAL = 0.005
"""Seconds between checks for the ready file."""
STOP_TIMEOUT = 30.0
"""Seconds that the server gets to shut down before it is killed."""
SCRIPT_TIMEOUT = 1.0
"""Seconds that a script's `rabbitmq-server` gets to exit after the broker."""
_CREATE_NEW_PROCESS_GROUP = 0x200


class StartupError(RuntimeError):
    """The broker exited before it accepted connections. The message is its log."""


class ServerHost(ABC):
    """Runs `minibroker serve`, with a private directory for the stand-ins of RabbitMQ's tools."""

    def __init__(self) -> None:
        """Install the tools. The broker starts with `start`."""
        self._directory = Path(tempfile.mkdtemp(prefix="minibroker-"))
        self.ready_file = self._directory / "ready.json"
        self._log_file = self._directory / "broker.log"
        self.tools = self._directory / "bin"
        """The directory that contains `rabbitmqctl` and the other stand-ins."""
        self._cleanup = ExitStack()
        self._cleanup.callback(shutil.rmtree, self._directory, ignore_errors=True)
        self.scripts: list[subprocess.Popen[bytes]] = []
        """The processes that may be waiting for the broker's exit. `close` waits for them."""
        self._cleanup.callback(self._end_scripts)
        try:
            install(self.tools, os.getpid())
        except BaseException:
            self.close()
            raise

    @abstractmethod
    def start(
        self, options: Sequence[str], environment: Mapping[str, str], *, capture_log: bool = True
    ) -> None:
        """Start the broker with these options, without waiting for it.

        Unless `capture_log` is set, the broker logs to this process's standard error.
        """

    @abstractmethod
    def status(self) -> int | None:
        """Return the broker's exit status, or `None` while it is running."""

    @abstractmethod
    def ensure_running(self) -> None:
        """Start the broker again if `rabbitmqctl` has stopped it. Raises `StartupError`."""

    @abstractmethod
    def log(self) -> str:
        """Return the log that has been captured so far."""

    def wait_until_ready(self) -> dict[str, Any]:
        """Return the content of the broker's ready file. Raises `StartupError`."""
        while (ready := self.ready()) is None:
            if self.status() is not None:
                raise StartupError(self.log().strip())
            time.sleep(POLL_INTERVAL)
        return ready

    def ready(self) -> dict[str, Any] | None:
        """Return the content of the ready file, or `None` while the broker accepts no clients."""
        # Windows denies access to the file while it is being renamed.
        with suppress(FileNotFoundError, PermissionError):
            return dict(json.loads(self.ready_file.read_bytes()))
        return None

    def with_tools(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Return a copy of `environment` in which the stand-ins are first on the `PATH`."""
        path = os.pathsep.join([str(self.tools), environment.get("PATH") or os.defpath])
        return {**environment, "PATH": path}

    def _end_scripts(self) -> None:
        for each in self.scripts:
            with suppress(subprocess.TimeoutExpired):
                each.wait(SCRIPT_TIMEOUT)
            stop_child(each, 0)

    def close(self) -> None:
        """Stop the broker, wait until it has exited, and remove the directory."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class ServerProcess(ServerHost):
    """A broker in a child process.

    The process does not receive the terminal's signals, so that a test suite can still clean up
    after Ctrl+C. It exits on `close`, and at the latest when this process exits.
    """

    is_started = False

    def start(
        self, options: Sequence[str], environment: Mapping[str, str], *, capture_log: bool = True
    ) -> None:
        """Start `minibroker serve` with these options, without waiting for it."""
        self._environment = environment
        self.node = NodeDirectory(str(self.tools), node_name(environment=environment))
        # -P: a module in the project's directory must not shadow one that the broker imports.
        command = [
            sys.executable, "-P", "-m", "minibroker", "serve", *options,
            f"--ready-file={self.ready_file}", f"--ctl-dir={self.tools}",
            f"--parent-pid={os.getpid()}",
        ]  # fmt: skip
        with self._log_file.open("ab") as log:
            self.process = subprocess.Popen(
                command,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=log if capture_log else None,
                start_new_session=True,
                creationflags=_CREATE_NEW_PROCESS_GROUP if os.name == "nt" else 0,
            )
        self._cleanup.callback(self._stop)
        self.is_started = True

    def status(self) -> int | None:
        """Return the broker's exit status, or `None` while it is running."""
        return self.process.poll()

    def ensure_running(self) -> None:
        """Start the broker again if `rabbitmqctl` has stopped it. Raises `StartupError`."""
        if self.process.poll() is not None or self.ready() is None:
            done = self._run_tool("rabbitmq-server", "-detached")
            if done.returncode:
                raise StartupError(done.stderr.decode(errors="replace").strip())

    def unused_faults(self) -> list[str]:
        """Describe the faults that were injected with `--test`, and have never fired."""
        if not (url := (self.ready() or {}).get("control")):
            return []
        try:
            with closing(HTTPConnection(urlsplit(url).netloc, timeout=STOP_TIMEOUT)) as connection:
                connection.request("GET", "/faults")
                return list(json.load(connection.getresponse())["not_happened"])
        except OSError:  # the broker has exited, which `run` reports
            return []

    def _run_tool(self, tool: str, *arguments: str) -> subprocess.CompletedProcess[bytes]:
        command = [*tool_command(self.tools, tool), *arguments]
        return subprocess.run(command, env=self._environment, capture_output=True, check=False)

    def log(self) -> str:
        """Return the log that has been captured so far, including that of a detached restart."""
        files = filter(Path.exists, (self._log_file, self.node.log))
        return "".join(file.read_text(errors="replace") for file in files)

    def _stop(self) -> None:
        process, timeout = self.process, 0.0  # an exception kills the process at once
        try:
            with suppress(FileNotFoundError):
                self.node.options.unlink()  # the broker need not save its state for a restart
                # `rabbitmq-server` may have replaced the process. Windows has no SIGTERM.
                if process.poll() is not None or os.name == "nt":
                    self._run_tool("rabbitmqctl", "stop", f"--timeout={STOP_TIMEOUT:.0f}")
            timeout = STOP_TIMEOUT
        finally:
            stop_child(process, timeout)
