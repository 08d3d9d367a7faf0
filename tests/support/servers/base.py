"""The life cycle that all test servers have in common."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Any, ClassVar, Self

from .process import ServerProcess

START_TIMEOUT = 180
"""Seconds for a server to become ready. A server that exits fails the wait at once."""


class Server:
    """A server process with its own directory, and a loopback port that survives a restart.

    As a context manager, it starts on entry and is closed on exit.
    """

    kind: ClassVar[str]
    """The name that tests are parametrized with."""
    host = "127.0.0.1"

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port = 0
        self.running: ServerProcess | None = None
        self._ready = False

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getstate__(self) -> dict[str, Any]:
        """Omit the processes, so that a copy in a pytest-xdist worker cannot stop the server."""
        return {
            name: None if isinstance(value, ServerProcess) else value
            for name, value in vars(self).items()
        }

    @property
    def pid(self) -> int:
        """The ID of the running process."""
        return self._process().pid

    def launch(self) -> None:
        """Start the process without waiting for it to become ready."""
        self._ready = False
        self.running = self._spawn()

    def wait_ready(self) -> None:
        """Wait until the server accepts connections. Raise RuntimeError if it fails to start."""
        if not self._ready:
            self._await_ready(self._process())
            self._ready = True

    def start(self) -> None:
        """Start the process and wait until it accepts connections."""
        self.launch()
        self.wait_ready()

    def request_stop(self) -> None:
        """Begin a graceful shutdown without waiting for it."""
        self._process().terminate()

    def stop(self) -> int:
        """Shut the server down gracefully and return its exit status."""
        running, self.running = self._process(), None
        return running.stop()

    def kill(self) -> None:
        """Kill the server, as in a crash, and wait for it to exit."""
        running, self.running = self._process(), None
        running.kill()

    def restart(self) -> None:
        """Kill the server and start it again on the same port."""
        self.kill()
        self.start()

    def pause(self) -> None:
        """Freeze the server with SIGSTOP. Its sockets accept data, but it does not reply."""
        os.killpg(self.pid, signal.SIGSTOP)
        # The signal is asynchronous. WNOWAIT leaves an exit status for `Popen` to collect.
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        """Resume a paused server."""
        os.killpg(self.pid, signal.SIGCONT)

    def close(self) -> None:
        """Kill the server if it is running or paused."""
        if self.running is not None:
            self.kill()

    def log(self) -> str:
        """Return the server's standard error output since its first start."""
        path = self.directory / "errors.log"
        return path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""

    def _spawn(self) -> ServerProcess:
        raise NotImplementedError

    def _await_ready(self, running: ServerProcess) -> None:
        raise NotImplementedError

    def _process(self) -> ServerProcess:
        if self.running is None:
            raise RuntimeError(f"{self.kind} is not running, or is shared with other processes")
        return self.running


class AmqpServer(Server):
    """RabbitMQ in a given version, or MiniBroker with that version's profile."""

    def __init__(self, directory: Path, version: str) -> None:
        super().__init__(directory)
        self.version = version

    @property
    def url(self) -> str:
        """The AMQP URL, with the default user's credentials."""
        return f"amqp://guest:guest@{self.host}:{self.port}"
