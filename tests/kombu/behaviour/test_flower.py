"""Flower, in its own process, monitors this process's workers through a broker over TCP."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pytest

from ...support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from .conftest import Application

pytest.importorskip("flower")
httpx: Any = pytest.importorskip("httpx")


# Warnings from Flower are not errors.
pytestmark = [pytest.mark.integration, pytest.mark.filterwarnings("default")]


@pytest.fixture
def flower(application: Application, short_tmp_path: Path) -> Iterator[Any]:
    """Start Flower and yield a client for its HTTP API."""
    socket = short_tmp_path / "flower.sock"
    celery = [sys.executable, "-m", "celery", "-b", application.broker.url]
    program = [*celery, "flower", f"--unix_socket={socket}"]
    environment = {**os.environ, "FLOWER_UNAUTHENTICATED_API": "true"}
    with (short_tmp_path / "log").open("w+") as log:
        process = subprocess.Popen(
            program, env=environment, cwd=short_tmp_path, stdout=log, stderr=subprocess.STDOUT
        )
        transport = httpx.HTTPTransport(uds=str(socket))
        try:
            with httpx.Client(transport=transport, base_url="http://flower", timeout=30) as client:
                wait_until(socket.exists, "Flower to start")
                yield client
        finally:
            process.terminate()
            process.wait(TIMEOUT)
            log.seek(0)
            print(log.read())  # noqa: T201 -- pytest shows it if the test fails


def test_flower_knows_workers_and_their_tasks_and_controls_them(
    application: Application, inspect: Callable[..., Any], flower: Any
) -> None:
    with application.worker("threads", hostname="one@test", task_events=True):
        worker = wait_until(lambda: known_worker(flower).get("registered"), "the worker's tasks")
        assert "add" in worker
        result = application.add.delay(1, 1)
        assert result.get(timeout=TIMEOUT) == 2
        task = wait_until(lambda: flower.get("/api/tasks").json().get(result.id), "the task event")
        assert (task["name"], task["worker"]) == ("add", "one@test")
        later = application.note.apply_async(("never",), countdown=600)
        flower.post(f"/api/task/revoke/{later.id}").raise_for_status()
        wait_until(lambda: later.id in inspect().revoked()["one@test"], "the revocation")


def known_worker(flower: Any) -> dict[str, Any]:
    """Return Flower's refreshed data for the worker."""
    workers = flower.get("/api/workers", params={"refresh": "1"}).json()
    found: dict[str, Any] = workers.get("one@test", {})
    return found
