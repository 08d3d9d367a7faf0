"""Celery worker processes, and an application that sends tasks to them."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

from ...support.installed import require_module
from ...support.waiting import wait_until

__all__ = ["Application"]

HERE = Path(__file__).parent


class Application:
    """An instance of `celery_app` with its own queues, files and workers."""

    def __init__(self, url: str, prefix: str, files: Path, backend: str = "rpc://") -> None:
        celery = require_module("celery")
        self.files = files
        self._environment = {
            **os.environ,
            "BROKER_URL": url,
            "QUEUE_PREFIX": prefix,
            "FILES": str(files),
            "RESULT_BACKEND": backend,
            "C_FORCE_ROOT": "1",
            "PYTHONPATH": str(HERE),
        }
        (files / "notes").touch()
        self._workers: list[subprocess.Popen[bytes]] = []
        self.celery = celery.Celery("tests", broker=url, backend=backend)
        kombu = require_module("kombu")
        queue = kombu.Queue(f"{prefix}-tasks", queue_arguments={"x-max-priority": 10})
        self.celery.conf.update(
            task_default_queue=queue.name,
            task_queues=[queue],
            control_exchange=f"{prefix}-control",
            event_exchange=f"{prefix}-event",
            event_queue_prefix=f"{prefix}-events",
        )

    def task(self, name: str, *arguments: Any) -> Any:
        """Return a task's signature."""
        return self.celery.signature(f"celery_app.{name}", args=arguments)

    def send(self, name: str, *arguments: Any, **options: Any) -> Any:
        """Call a task and return its `AsyncResult`."""
        return self.task(name, *arguments).apply_async(**options)

    def worker(self, pool: str = "prefork", concurrency: int = 2) -> subprocess.Popen[bytes]:
        """Start a worker and wait until it replies to a ping."""
        name = f"w{len(self._workers)}@localhost"
        log = (self.files / f"{name}.log").open("wb")
        command = [sys.executable, "-m", "celery", "-A", "celery_app", "worker", "-E"]
        options = ["-P", pool, "-c", str(concurrency), "-n", name, "-l", "info", "--without-mingle"]
        with log:
            process = subprocess.Popen(
                [*command, *options],
                env=self._environment,
                cwd=self.files,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        self._workers.append(process)
        wait_until(
            lambda: self.celery.control.ping(destination=[name], timeout=0.5),
            f"the start of {name}",
        )
        return process

    def notes(self) -> list[str]:
        """Return the lines that the tasks have written."""
        return (self.files / "notes").read_text().splitlines()

    def close(self) -> None:
        """Kill the workers and their child processes, and close the connections."""
        for process in self._workers:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        result_consumer = getattr(self.celery.backend, "result_consumer", None)
        if result_consumer and result_consumer._connection:  # `close` leaks this socket
            result_consumer._connection.collect()
        self.celery.close()
        require_module("kombu.pools").reset()
