"""The tests of earlier releases pass on today's code, if they use only public names."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ..support.hanging import disable_watchdog
from ..support.releases import MANUAL, RELEASES, archive_of
from .public_tests import PublicTests

OMITTED = "bench", "checks", "docs", "external", "fuzz", "interop", "support", "tools"
"""These folders test tools, helpers or the release's own files, or run in `test_manuals`."""
TIMEOUT = 1800


@pytest.mark.full
@pytest.mark.parametrize("release", RELEASES)
def test_the_public_tests_of_a_release_pass(release, tmp_path):
    disable_watchdog()
    archive_of(release, "tests", "pyproject.toml", *MANUAL).extractall(tmp_path)
    PublicTests(tmp_path / "tests").rewrite()
    for name in ("released_run.py", "differences.toml"):
        shutil.copy(Path(__file__).with_name(name), tmp_path)
    env = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST_")}
    env.pop("MINIBROKER_REQUIRE_SERVERS", None)  # some tests need the Git history, which is absent
    if shell := shutil.which("chromium-headless-shell"):  # the releases look only for `chromium`
        (tmp_path / "bin").mkdir()
        (tmp_path / "bin/chromium").symlink_to(shell)
        env["PATH"] += f"{os.pathsep}{tmp_path / 'bin'}"
    done = subprocess.run(
        [
            sys.executable, "-m", "pytest", "-q", "-rf", "--tb=short", "-m", "not integration",
            "--dist=worksteal", "-n3", "-o", "faulthandler_exit_on_timeout=true",
            "-o", "filterwarnings=",  # a new warning is no break
            "-p", "released_run", f"--release={release}",
            *(f"--ignore=tests/{each}" for each in OMITTED),
        ],
        cwd=tmp_path, env=env,
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout[-20_000:] + done.stderr
    assert int(re.findall(r"(\d+) passed", done.stdout)[-1]) > 2000
