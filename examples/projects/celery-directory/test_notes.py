import io
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from minibroker.shared import stop_if_idle

from notes import NOTES, REPORT, app, store
from web import application

TIMEOUT = 60


@contextmanager
def celery(folder: Path, *arguments: str) -> Iterator[None]:
    """Run a `celery` command in another process."""
    settings = {
        "BROKER_URL": app.conf.broker_url,
        "PYTHONPATH": str(Path(__file__).parent),
        "REPORT_EVERY": "0.2",
    }
    command = [sys.executable, "-m", "celery", "-A", "notes", *arguments]
    with subprocess.Popen(command, cwd=folder, env=os.environ | settings) as process:
        try:
            yield
        finally:
            if "beat" in arguments:
                process.kill()  # py-amqp deadlocks if beat handles SIGTERM during a publish
            else:
                process.terminate()


def wait_for(file: Path, text: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not (file.exists() and text in file.read_text()):
        assert time.monotonic() < deadline, f"{file.name} does not contain {text!r}"
        time.sleep(0.02)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The working directory of a running worker and of beat."""
    folder = tmp_path_factory.mktemp("notes")
    app.conf.broker_url = f"minibroker+{(folder / 'queue').as_uri()}"
    with celery(folder, "worker", "--concurrency=2", "--without-mingle"), celery(folder, "beat"):
        yield folder
    app.pool.force_close_all()
    stop_if_idle(folder / "queue")


def test_posted_note_is_stored(folder: Path) -> None:
    request = {"wsgi.input": io.BytesIO(b"buy tea"), "CONTENT_LENGTH": "7"}
    application(request, lambda *_: print)
    wait_for(folder / NOTES, "buy tea")


@pytest.mark.usefixtures("folder")
def test_result_is_returned() -> None:
    assert store.delay("water the plants").get(timeout=TIMEOUT) == 3
    app.backend.result_consumer.stop()  # disconnects, so that the broker process can be stopped


def test_beat_schedules_the_report(folder: Path) -> None:
    wait_for(folder / REPORT, "notes: ")
