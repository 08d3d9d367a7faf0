"""Runs the Celery example that the README shares with docs/testing/processes.md."""

from __future__ import annotations

import os
import re
import shutil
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

pytestmark = pytest.mark.integration
PAGE = (ROOT / "docs/testing/processes.md").read_text(encoding="utf-8")
README = (ROOT / "README.md").read_text(encoding="utf-8")
EXAMPLE = README[README.index("**MiniBroker is not on PyPI") : README.index("## Replace a")]
PATH = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])


def save_files(text, folder):
    folder.mkdir(exist_ok=True)
    for name, code in re.findall(r"(?ms)^```python (\S+)\n(.*?)^```$", text):
        (folder / name).write_text(code)


@requires("POSIX shell")
def test_commands_of_the_readme_lead_from_the_installation_to_its_finding(tmp_path):
    disable_watchdog()
    ignored = shutil.ignore_patterns(".*", "__pycache__", "build", "tests")
    checkout = shutil.copytree(ROOT, tmp_path / "checkout", ignore=ignored)
    save_files(EXAMPLE, tmp_path / "shop")
    (tmp_path / "python3").symlink_to(Path(sys.executable).resolve())
    variables = environment(PATH=f"{tmp_path}:{os.defpath}", PYTHONPATH="", MINIBROKER_PORT="0")
    done = subprocess.run(
        ["sh", "-ec", "".join(SHELL.findall(EXAMPLE))],
        cwd=checkout, env=variables, capture_output=True, text=True, timeout=900, check=False,
    )  # fmt: skip
    (shown,) = re.findall(r"Fault: .*?(?=\.\.\.)", " ".join(EXAMPLE.split()))
    assert shown in " ".join(done.stdout.split()), done.stdout + done.stderr
    assert done.returncode == 1


def test_the_page_has_the_example_of_the_readme():
    _, *blocks = re.findall(r"(?ms)^```\w.*?^```$", EXAMPLE)
    assert [each in PAGE for each in blocks] == [True] * 4


@pytest.mark.full
def test_the_test_with_the_fixture_passes(tmp_path):
    require_module("celery")
    save_files(PAGE, tmp_path)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "test_crash.py"],
        cwd=tmp_path, env=environment(PATH=PATH), capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert "1 passed" in done.stdout, done.stdout
