"""Runs third-party suites in a background thread, because they spend most of their time waiting."""

from __future__ import annotations

import threading
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING

from ...support.servers.serve import MiniBrokerServer
from .runner import Outcome, prepared, run

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Iterable
    from pathlib import Path

    from .catalogue import Suite

__all__ = ["BackgroundRunner"]


class BackgroundRunner:
    """Runs suites one at a time, each with its own server, because their timeouts are short."""

    def __init__(self, suites: Iterable[Suite], directory: Path) -> None:
        """Start running the suites. Logs and reports are written to `directory`."""
        self._directory = directory
        self._lock = threading.Lock()
        self._closed = False
        self._processes: list[subprocess.Popen[str]] = []
        suites = list(suites)
        self._preparing = ThreadPoolExecutor(1)  # installs later suites in the meantime
        self._prepared = {suite.name: self._preparing.submit(prepared, suite) for suite in suites}
        self._pool = ThreadPoolExecutor(1)
        self._outcomes: dict[str, Future[Outcome]] = {
            suite.name: self._pool.submit(self._run, suite) for suite in suites
        }

    def outcome(self, suite: Suite) -> Outcome:
        """Wait for a suite and return its outcome, or raise the error that prevented its run."""
        return self._outcomes[suite.name].result()

    def _run(self, suite: Suite) -> Outcome:
        self._prepared[suite.name].result()
        directory = self._directory / suite.name
        directory.mkdir()
        with MiniBrokerServer(directory, "--log-level", "warning", "--management", "0") as server:
            api = {} if suite.management is None else {suite.management: server.management_url}
            outcome = run(suite, server.host, server.port, directory, self._started, api)
        assert "Traceback" not in server.log()
        return outcome

    def _started(self, process: subprocess.Popen[str]) -> None:
        with self._lock:
            self._processes.append(process)
            if self._closed:
                process.kill()

    def close(self) -> None:
        """Kill the running suite and cancel the pending ones."""
        with self._lock:
            self._closed = True
            for process in self._processes:
                process.kill()
        self._preparing.shutdown(cancel_futures=True)
        self._pool.shutdown(cancel_futures=True)
