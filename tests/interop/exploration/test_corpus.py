"""`minibroker run --explore` finds the bug of each real program, and passes its correct twin."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ...support.hanging import disable_watchdog
from ...support.installed import require_module
from ...support.servers.serve import environment
from ..languages.languages import build_go, install_node_packages

pytestmark = pytest.mark.integration

PROGRAMS = Path(__file__).with_name("programs")
APPS = {
    "celery": "python -m celery -A on_celery worker --concurrency 1",
    "dramatiq": "python -m dramatiq on_dramatiq --processes 1 --threads 2",
    "worker": "python on_worker.py",
    "node": "node service.js",
    "go": "./service",
}
EARLY_ACK, LOST_JOB = "ack before the work", "job lost with its process"
BUGS = {"no-reconnect": "no reconnect", "early-ack": EARLY_ACK, "memory": "not idempotent"}
CAUSES = {
    ("celery", "early-ack"): EARLY_ACK,
    ("celery", "acks-late"): LOST_JOB,
    ("dramatiq", "memory"): "not idempotent",
    ("worker", "no-retry"): LOST_JOB,
    **{(name, bug): cause for name in ("node", "go") for bug, cause in BUGS.items()},
    **{(name, ""): None for name in APPS},
}
SAMPLE = ("node", "memory"), ("go", "")


@pytest.fixture
def explore(tmp_path):
    shutil.copytree(PROGRAMS, tmp_path, dirs_exist_ok=True)

    def explore(name, bug, *options):
        disable_watchdog()  # exploring Celery takes minutes
        modules = [f"on_{name}"] if name in {"celery", "dramatiq"} else []
        if modules:
            require_module(name)
        elif name == "node":
            (tmp_path / "node_modules").symlink_to(install_node_packages() / "node_modules")
        elif name == "go":
            build_go(tmp_path / "service", [PROGRAMS / "service.go"])
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        words = ["--port=0", "--no-management", "--explore", "--reset=rm -f ledger", *options]
        command = ["--app", APPS[name], "--", "python", "check.py", *modules]
        return subprocess.run(
            [sys.executable, "-m", "minibroker", "run", *words, *command],
            env=environment(BUG=bug, PATH=path),
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
            timeout=900,
        )

    return explore


def causes_in(done):
    return re.findall(r"(?m)^(?:\d+\.|Note:) (.*) \(", done.stdout)


@pytest.mark.parametrize(
    ("name", "bug"),
    [pytest.param(*each, marks=[] if each in SAMPLE else pytest.mark.full) for each in CAUSES],
)
def test_the_bug_is_found_and_the_correct_twin_passes(explore, name, bug):
    done, cause = explore(name, bug), CAUSES[name, bug]
    report = done.stdout + done.stderr
    assert (done.returncode, causes_in(done)) == ((1, [cause]) if cause else (0, [])), report
    reasons = set(re.findall(r"(?m)^  \d+ skipped: (.*)", done.stdout))
    assert cause or all(each.startswith("excluded") for each in reasons), report


def test_a_celery_task_is_lost_with_its_child_process(explore):
    done = explore("celery", "acks-late", "--case=crash-children:celery:1")
    assert causes_in(done) == [LOST_JOB], done.stdout + done.stderr
    assert "task_reject_on_worker_lost = True" in done.stdout
