"""Runs the Celery example of docs/testing/processes.md."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ..support.installed import require_module
from ..support.servers.serve import environment
from .test_commands import commands
from .test_python_blocks import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.full]
PAGE = (ROOT / "docs/testing/processes.md").read_text(encoding="utf-8")


@pytest.fixture
def run(tmp_path):
    require_module("celery")
    for name, code in re.findall(r"(?ms)^```python (\S+)\n(.*?)^```$", PAGE):
        (tmp_path / name).write_text(code)
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    options = {"cwd": tmp_path, "env": environment(PATH=path), "capture_output": True, "text": True}
    return lambda *words: subprocess.run([sys.executable, "-m", *words], check=False, **options)


def test_exploration_prints_the_report_of_the_page_and_the_readme(run):
    (words,) = (each for each in commands(PAGE) if "--explore" in each)
    options = "--port=0", "--case=crash-after-ack:celery:1"
    done = run("minibroker", "run", *options, *words[1:], "test_tasks.py")
    for text in PAGE, (ROOT / "README.md").read_text(encoding="utf-8"):
        (shown,) = re.findall(r"Fault: The consumer died.*?late = True", " ".join(text.split()))
        assert shown in " ".join(done.stdout.split()), done.stdout + done.stderr


def test_the_test_with_the_fixture_passes(run):
    done = run("pytest", "test_crash.py")
    assert "1 passed" in done.stdout, done.stdout
