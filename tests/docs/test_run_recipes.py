"""Runs the pytest-rabbitmq recipe of docs/testing/migrating.md with the real plugin."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from ..support.installed import require_external
from ..support.servers.serve import environment
from .test_commands import commands
from .test_python_blocks import ROOT

CLEANUP_TEST = """
def test_the_plugin_has_deleted_the_queue(second, second_proc):
    assert "orders" not in second_proc.list_queues()
"""


@pytest.mark.integration
def test_the_fixtures_and_factories_of_pytest_rabbitmq_run_on_the_stand_ins(tmp_path):
    section = (
        (ROOT / "docs/testing/migrating.md")
        .read_text(encoding="utf-8")
        .split("## pytest-rabbitmq")[1]
        .split("\n### ")[0]
    )
    (words,) = commands(section)
    (block,) = re.findall(r"^```python\n(.*?)^```$", section, re.DOTALL | re.MULTILINE)
    (tmp_path / "test_recipe.py").write_text(block + CLEANUP_TEST)
    scripts = require_external("pytest-rabbitmq", "bin/pytest").parent
    done = subprocess.run(
        [sys.executable, "-m", "minibroker", *words],
        cwd=tmp_path,
        env=environment(PATH=f"{scripts}{os.pathsep}{os.environ['PATH']}"),
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert (done.returncode, "2 passed" in done.stdout) == (0, True), done.stdout + done.stderr
