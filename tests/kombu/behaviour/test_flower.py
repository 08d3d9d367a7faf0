"""Flower, in its own process, monitors this process's workers through a broker over TCP."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from .conftest import Application

pytestmark = pytest.mark.integration
pytest.importorskip("flower")
httpx: Any = pytest.importorskip("httpx")

TIMEOUT = 100

pytestmark = pytest.mark.filterwarnings("default")  # theirs


@pytest.fixture
def flower(application: Application, tmp_path: Path) -> Iterator[Any]:
    """A client of its HTTP API."""
    socket = tmp_path / "flower.sock"
    celery = [sys.executable, "-m", "celery", "-b", application.broker.url]
    program = [*celery, "flower", f"--unix_socket={socket}"]
    environment = {**os.environ, "FLOWER_UNAUTHENTICATED_API": "true"}
    with (tmp_path / "log").open("w+") as log:
        process = subprocess.Popen(
            program, env=environment, cwd=tmp_path, stdout=log, stderr=subprocess.STDOUT
        )
        transport = httpx.HTTPTransport(uds=str(socket))
        try:
            with httpx.Client(transport=transport, base_url="http://flower", timeout=30) as client:
                until(socket.exists, "its start")
                yield client
        finally:
            process.terminate()
            process.wait(TIMEOUT)
            log.seek(0)
            print(log.read())  # noqa: T201 -- what pytest shows when the test fails


def until(ready: Any, what: str) -> Any:
    """Ask again and again, until the answer is true; give it."""
    pause = threading.Event()
    for _ in range(TIMEOUT * 20):
        if answer := ready():
            return answer
        pause.wait(0.05)
    raise AssertionError(f"{what} did not happen within {TIMEOUT} seconds")


def test_flower_knows_workers_and_their_tasks_and_controls_them(
    application: Application, inspect: Callable[..., Any], flower: Any
) -> None:
    with application.worker("threads", hostname="one@test", task_events=True):
        worker = until(lambda: known_worker(flower).get("registered"), "asking a worker")
        assert "add" in worker
        result = application.add.delay(1, 1)
        assert result.get(timeout=TIMEOUT) == 2
        task = until(lambda: flower.get("/api/tasks").json().get(result.id), "seeing a task")
        assert (task["name"], task["worker"]) == ("add", "one@test")
        later = application.note.apply_async(("never",), countdown=600)
        flower.post(f"/api/task/revoke/{later.id}").raise_for_status()
        until(lambda: later.id in inspect().revoked()["one@test"], "revoking a task")


def known_worker(flower: Any) -> dict[str, Any]:
    """What Flower knows of one worker, asking it anew."""
    workers = flower.get("/api/workers", params={"refresh": "1"}).json()
    found: dict[str, Any] = workers.get("one@test", {})
    return found
