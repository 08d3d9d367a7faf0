"""Runs the Celery example of docs/testing/processes.md."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ..support.hanging import disable_watchdog
from ..support.installed import require_module
from ..support.platforms import requires
from ..support.servers.serve import environment
from .test_commands import SHELL
from .test_python_blocks import ROOT

pytestmark = pytest.mark.full
PAGE = (ROOT / "docs/testing/processes.md").read_text(encoding="utf-8")
PATH = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])


def save_files(text, folder):
    folder.mkdir(exist_ok=True)
    for name, code in re.findall(r"(?ms)^```python (\S+)\n(.*?)^```$", text):
        (folder / name).write_text(code)


@requires("POSIX shell")
def test_exploration_prints_the_finding_of_the_page(tmp_path):
    require_module("celery")
    disable_watchdog()
    save_files(PAGE, tmp_path)
    (command,) = (each for each in SHELL.findall(PAGE) if "celery -A tasks" in each)
    done = subprocess.run(
        ["sh", "-ec", command],
        cwd=tmp_path, env=environment(PATH=PATH, MINIBROKER_PORT="0"),
        capture_output=True, text=True, timeout=900, check=False,
    )  # fmt: skip
    (report,) = re.findall(r"(?ms)^```text\n(.*?)^```$", PAGE)
    for part in report.split("..."):
        assert " ".join(part.split()) in " ".join(done.stdout.split()), done.stdout + done.stderr
    assert done.returncode == 1


def test_the_test_with_the_fixture_passes(tmp_path):
    require_module("celery")
    save_files(PAGE, tmp_path)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "test_crash.py"],
        cwd=tmp_path, env=environment(PATH=PATH), capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert "1 passed" in done.stdout, done.stdout
