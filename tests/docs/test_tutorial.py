"""The files and commands in docs/tutorial.md work as described."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from minibroker import Broker

from ..support.waiting import TIMEOUT, wait_until

PAGE = (Path(__file__).resolve().parents[2] / "docs/tutorial.md").read_text(encoding="utf-8")
FILES = re.compile(r"^```python (\S+)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
COMMANDS = re.compile(r"^```sh\n(.*?)^```$", re.DOTALL | re.MULTILINE)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Return a folder that contains the tutorial's files."""
    for name, content in FILES.findall(PAGE):
        (tmp_path / name).write_text(content, encoding="utf-8")
    return tmp_path


def command(program: str) -> list[str]:
    """Return the tutorial's command that starts with `program`, adapted to this interpreter."""
    (line,) = [each for each in COMMANDS.findall(PAGE) if each.startswith(program)]
    name, *arguments = shlex.split(line)
    return [sys.executable, *([] if name == "python" else ["-m", name]), *arguments]


@pytest.mark.integration
def test_the_tutorials_test_passes(folder: Path) -> None:
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    done = subprocess.run(
        [*command("pytest"), "-pminibroker.testing.plugin", "-pno:cacheprovider"],
        cwd=folder,
        env={**os.environ, **plugins},
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert "1 passed" in done.stdout, f"{done.stdout}\n{done.stderr}"


@pytest.mark.integration
def test_a_separate_worker_process_charges_an_order(folder: Path) -> None:
    with Broker() as broker, broker.listen(port=0) as server:
        settings = {**os.environ, "BROKER_URL": server.url, "PYTHONUNBUFFERED": "1"}
        out = folder / "worker.txt"
        with out.open("w") as file:
            worker = subprocess.Popen(
                command("celery"), cwd=folder, env=settings, stdout=file, stderr=file
            )
        try:
            subprocess.run(
                command("python -c"), cwd=folder, env=settings, timeout=TIMEOUT, check=True
            )
            wait_until(lambda: "charged A1" in out.read_text() or worker.poll() is not None)
        finally:
            worker.terminate()
            worker.wait(TIMEOUT)
    assert "charged A1" in out.read_text()
