"""Runs the Qt and Tk programs of docs/embedding/gui.md with the real toolkits."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.shared import take_over
from minibroker_client import JobClient

from ..support.installed import missing, require_command
from .test_python_blocks import ROOT, blocks_of

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.integration

Toolkit = tuple[str, dict[str, str]]
"""A toolkit's module name, and the environment in which it runs."""

WATCHER_URL = "file:///var/tmp/notes?shared=true"
COUNT = 250
"""More than the recipes' prefetch limit."""
PUBLISH = f"""
from minibroker_client import Connection
with Connection(url) as publisher:
    queue = publisher.SimpleQueue("notes")
    for number in range({COUNT}):
        queue.put(f"note {{number}}")
"""
WATCHER_DRIVER = f"""
import subprocess, sys, threading

def publish():
    if url.startswith("memory"):
        exec({PUBLISH!r}, {{"url": url}})
    else:
        subprocess.run([sys.executable, "-c", f"url = {{url!r}}" + {PUBLISH!r}], check=True)

def watch_widget(shown, stop):
    global on_message
    original = on_message

    def on_message(body, message):
        assert threading.current_thread() is threading.main_thread()
        original(body, message)
        if len(shown()) == {COUNT}:
            print(*shown(), sep="\\n")
            stop()

publisher = threading.Thread(target=publish)
"""
"""Publishes once the event loop runs, and ends the loop when the widget shows every message."""
WATCHER_HOOKS = {
    "PySide6": """
from PySide6.QtCore import QTimer
watch_widget(lambda: [notes.item(row).text() for row in range(notes.count())], app.quit)
QTimer.singleShot(0, publisher.start)
""",
    "tkinter": """
watch_widget(lambda: notes.get(0, "end"), root.destroy)
root.after_idle(publisher.start)
""",
}

WORKER_URL = "file:~/exporter/queues"
PAGES = 10
"""The number of steps in the recipes' job."""
WORKER_DRIVER = """
import json, threading, types

shown, threads, steps = [], set(), 0
changed, closed, continued = threading.Condition(), threading.Event(), threading.Event()

def on_progress(value):
    threads.add(threading.current_thread().name)
    with changed:
        if value not in shown:
            shown.append(value)
        changed.notify_all()

def step(_seconds):
    global steps
    steps += 1
    if scenario == "watch":
        with changed:
            changed.wait_for(lambda: percent in shown)
    elif scenario == "fail" and steps == 4:
        raise OSError("the printer is offline")
    elif scenario == "quit" and steps == 4:
        closed.wait()
    elif scenario == "quit" and steps == 5:
        continued.set()
        threading.Event().wait()

def close_when_due():
    global closed_at
    counts = client.job_counts("exports")
    is_idle = counts["ready"] + counts["running"] == 0 and percent in shown
    if (30 in shown) if scenario == "quit" else is_idle:
        closed_at = clock()
        close_window()
    else:
        later(close_when_due)

def stop_after_another_step(*args, stop=worker.stop, **options):
    closed.set()
    assert scenario != "quit" or continued.wait(20), "the handler needs the window"
    stop(*args, **options)

def begin():
    if clicks:
        click()
    close_when_due()

clock, time = time.time, types.SimpleNamespace(sleep=step)
worker.stop = stop_after_another_step
"""
"""Replaces the job's `sleep`, and acts as the user.

The scenario `quit` closes the window in the fourth step, and lets the handler report its progress
once more before the worker stops. The other scenarios close it when no job is left to run.
"""
WORKER_HOOKS = {
    "PySide6": """
from PySide6.QtCore import Qt
bar.valueChanged.connect(on_progress, Qt.ConnectionType.DirectConnection)
click, close_window = button.click, window.close
later = lambda function: QTimer.singleShot(10, function)
""",
    "tkinter": """
def configure(*args, original=bar.configure, **options):
    original(*args, **options)
    on_progress(int(bar["value"]))

bar.configure = configure
click, close_window = button.invoke, lambda: root.tk.call(root.protocol("WM_DELETE_WINDOW"))
later = lambda function: root.after(10, function)
""",
}
WORKER_REPORT = """
print(json.dumps([shown, sorted(threads), steps, closed_at]))
"""


@dataclass(slots=True)
class Launch:
    """The observations from one start of a worker recipe."""

    shown: list[int]
    threads: list[str]
    """The names of the threads that have updated the progress bar."""
    steps: int
    seconds_to_quit: float
    stderr: str


def recipe(toolkit: str, page_url: str, url: str, driver: str) -> str:
    """Return the guide's program for a toolkit and URL, with a driver before its `with` block."""
    page = (ROOT / "docs/embedding/gui.md").read_text(encoding="utf-8")
    programs = ["\n".join(group[0].code) for group in blocks_of("gui.md", page)]
    (program,) = [each for each in programs if toolkit in each and page_url in each]
    setup, rest = program.replace(page_url, url).split("\nwith ")
    return f"{setup}{driver}\nwith {rest}\n"


def run(program: str, environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Run a program, and check its exit status."""
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=environment, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done


def launch(toolkit: Toolkit, directory: Path, scenario: str, *, clicks: bool) -> Launch:
    """Run a worker recipe until the scenario closes its window."""
    name, environment = toolkit
    settings = f"\nscenario, clicks = {scenario!r}, {clicks}"
    driver = f"{settings}{WORKER_DRIVER}{WORKER_HOOKS[name]}later(begin)\n"
    done = run(recipe(name, WORKER_URL, directory.as_uri(), driver) + WORKER_REPORT, environment)
    shown, threads, steps, closed_at = json.loads(done.stdout)
    return Launch(shown, threads, steps, time.time() - closed_at, done.stderr)


def stored_jobs(directory: Path) -> list[tuple[str, int]]:
    """Return each job's state and failed attempts, and check that no crash is recorded."""
    with Broker(data=directory) as broker, JobClient(broker) as client:
        assert not any(client.job_counts("exports.crashes").values())
        return [(job.state, job.attempts) for job in client.jobs("exports")]


@pytest.fixture(scope="module")
def display() -> Iterator[dict[str, str]]:
    """Yield the environment variables that give Tk a display."""
    if sys.platform != "linux":
        yield {}
        return
    command = [require_command("Xvfb"), "-displayfd", "1", "-nolisten", "tcp", "-noreset"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            yield {"DISPLAY": f":{int(server.stdout.readline())}"}
        finally:
            server.terminate()


@pytest.fixture(scope="module", params=WATCHER_HOOKS)
def toolkit(request: pytest.FixtureRequest) -> Toolkit:
    """Return a toolkit's name and environment, without importing it in this process."""
    is_qt = request.param == "PySide6"
    module = "PySide6.QtWidgets" if is_qt else "tkinter"
    probe = subprocess.run(
        [sys.executable, "-c", f"import {module}"], capture_output=True, text=True, check=False
    )
    if probe.returncode:
        missing(f"the module {module} ({probe.stderr.splitlines()[-1]})")
    variables = {"QT_QPA_PLATFORM": "offscreen"} if is_qt else request.getfixturevalue("display")
    return request.param, {**os.environ, **variables}


@pytest.fixture(params=["memory", "shared"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Yield the broker URL. With a shared directory, another process publishes."""
    if request.param == "memory":
        yield "memory://"
    else:
        yield f"{tmp_path.as_uri()}?shared=true"
        take_over(tmp_path).release()  # ends the broker process


@pytest.mark.sample(1)
def test_the_watcher_shows_every_message(toolkit: Toolkit, url: str) -> None:
    name, environment = toolkit
    program = recipe(name, WATCHER_URL, url, WATCHER_DRIVER + WATCHER_HOOKS[name])
    done = run(f"{program}publisher.join()\n", environment)
    assert "Traceback" not in done.stderr
    assert "QSocketNotifier" not in done.stderr
    assert done.stdout.splitlines() == [f"note {number}" for number in range(COUNT)]


def test_progress_is_shown_in_the_gui_thread(toolkit: Toolkit, tmp_path: Path) -> None:
    watched = launch(toolkit, tmp_path, "watch", clicks=True)
    assert watched.shown == list(range(0, 101, 100 // PAGES))
    assert watched.threads == ["MainThread"]
    assert "Traceback" not in watched.stderr


def test_an_interrupted_job_runs_once_at_the_next_start(toolkit: Toolkit, tmp_path: Path) -> None:
    for clicks in (True, False):  # only a redelivered job can be counted as a crash
        interrupted = launch(toolkit, tmp_path, "quit", clicks=clicks)
        assert interrupted.seconds_to_quit < 15  # the default stop timeout is 25 seconds
        assert "Traceback" not in interrupted.stderr
        assert stored_jobs(tmp_path) == [("ready", 0)]

    restarted = launch(toolkit, tmp_path, "finish", clicks=False)
    assert restarted.steps == PAGES
    assert restarted.shown[-1] == 100
    assert "Traceback" not in restarted.stderr
    assert stored_jobs(tmp_path) == []


def test_a_finished_job_does_not_run_again(toolkit: Toolkit, tmp_path: Path) -> None:
    assert launch(toolkit, tmp_path, "finish", clicks=True).steps == PAGES
    assert launch(toolkit, tmp_path, "finish", clicks=False).steps == 0
    assert stored_jobs(tmp_path) == []


def test_a_failing_job_is_dead_lettered(toolkit: Toolkit, tmp_path: Path) -> None:
    failed = launch(toolkit, tmp_path, "fail", clicks=True)
    assert "OSError: the printer is offline" in failed.stderr
    assert stored_jobs(tmp_path) == [("failed", 1)]
