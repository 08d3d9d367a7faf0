"""The checks for a `minibroker://` URL that is used as if it could reach other processes."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

import minibroker.kombu
from minibroker import Broker
from minibroker.kombu import kombu_channel, misuse
from minibroker.kombu.brokers import brokers

kombu: Any = import_module("kombu")

ADVICE = "minibroker+file://"
APP = """
from celery import Celery
app = Celery("shop", broker="minibroker://")
"""


@pytest.fixture
def detector(monkeypatch: pytest.MonkeyPatch) -> Iterator[misuse.MisuseDetector]:
    """Yield a new detector that behaves as it does outside pytest."""
    instance = misuse.MisuseDetector()
    monkeypatch.setattr(misuse, "_is_test_run", lambda: False)
    monkeypatch.setattr(brokers, "_exposed", set[str]())
    monkeypatch.setattr(kombu_channel, "detector", instance)
    yield instance
    if instance._timer is not None:
        instance._timer.cancel()
        instance._timer.join()


def put(queue: str, **options: Any) -> None:
    with kombu.Connection("minibroker://") as connection:
        connection.SimpleQueue(queue).put("hello", **options)


def test_unconsumed_messages_are_reported_once(
    detector: misuse.MisuseDetector, caplog: pytest.LogCaptureFixture
) -> None:
    put("jobs")
    detector.check_unconsumed()
    detector.check_unconsumed()
    (message,) = caplog.messages
    assert "'jobs'" in message
    assert ADVICE in message


def test_unconsumed_task_is_reported_while_the_process_runs(
    detector: misuse.MisuseDetector,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(misuse, "GRACE_PERIOD", 0)
    put("celery")
    assert detector._timer is None, "a Kombu program may consume at any later time"
    put("celery", headers={"task": "shop.charge"})
    timer: Any = detector._timer
    timer.join()
    assert ADVICE in caplog.text


@pytest.mark.parametrize("no_ack", [False, True])
@pytest.mark.parametrize("block", [False, True])
def test_program_that_has_received_a_message_is_not_reported(
    detector: misuse.MisuseDetector, caplog: pytest.LogCaptureFixture, no_ack: bool, block: bool
) -> None:
    put("jobs")
    put("audit")
    with kombu.Connection("minibroker://") as connection:
        connection.SimpleQueue("jobs", no_ack=no_ack).get(block, timeout=10)
    detector.check_unconsumed()
    assert not caplog.messages


def test_program_with_access_to_the_broker_is_not_reported(
    detector: misuse.MisuseDetector,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(misuse, "_is_celery_command", lambda: True)
    with Broker() as own, minibroker.kombu.use(own):
        put("jobs")
        detector.check_unconsumed()
    minibroker.kombu.broker()
    put("jobs")
    detector.check_unconsumed()
    assert not caplog.messages


def test_nothing_is_reported_under_pytest(caplog: pytest.LogCaptureFixture) -> None:
    put("celery", headers={"task": "shop.charge"})
    misuse.detector.check_unconsumed()
    assert not caplog.messages
    assert misuse.detector._timer is None


@pytest.mark.integration
def test_script_is_warned_at_exit_and_still_succeeds_with_warnings_as_errors() -> None:
    pytest.importorskip("celery")
    done = subprocess.run(
        [sys.executable, "-Werror::UserWarning", "-c", APP + "app.send_task('charge')"],
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert done.stderr.count(ADVICE) == 1


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize(
    "program",
    [
        ["-m", "celery", "-A", "shop", "worker", "-P", "solo"],
        ["-c", "from celery.__main__ import main; main()", "-A", "shop", "beat"],
        ["-m", "celery", "-A", "shop", "call", "charge"],
    ],
    ids=["worker", "beat", "call"],
)
def test_celery_command_does_not_start(program: list[str], tmp_path: Path) -> None:
    pytest.importorskip("celery")
    (tmp_path / "shop.py").write_text(APP)
    done = subprocess.run(
        [sys.executable, *program],
        cwd=tmp_path,
        env={**os.environ, "C_FORCE_ROOT": "1"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 1
    assert ADVICE in done.stderr
