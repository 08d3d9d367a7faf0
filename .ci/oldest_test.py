"""Runs the tests of what uses a library with the oldest version that pyproject.toml allows.

These are installed into a directory that comes before the virtual environment on Python's path.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[1]
EXTRAS = "management", "mongodb", "nats", "redis", "speed", "sqs", "yaml"
"""Those whose old versions go with the other packages of the tests."""
TESTS = [
    *(f"tests/client/remote/{system}" for system in ("mongodb", "nats", "redis", "sqs")),
    "tests/client/serialization",
    "tests/management",
    "tests/server/native",
    "tests/storage/journal",
    "tests/wire/native",
    "--ignore=tests/management/page",
    "--ignore-glob=*kombu*",  # Kombu wants newer ones
    # What an old library leaves to the garbage collector is shown, and fails no other test.
    "-Wdefault::pytest.PytestUnraisableExceptionWarning",
]


def oldest() -> list[str]:
    """The requirements, with `==4.3.*` for `>=4.3`."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = [each for extra in EXTRAS for each in project["optional-dependencies"][extra]]
    return [re.sub(r">=([\d.]+)", r"==\1.*", each) for each in project["dependencies"] + extras]


def main() -> int:
    """Install, and test."""
    with TemporaryDirectory() as libraries:
        install = "pip", "install", "--quiet", "--no-warn-conflicts", "--target", libraries
        subprocess.run([sys.executable, "-m", *install, *oldest()], check=True)
        tests = [sys.executable, "-m", "pytest", "-q", "-n", "auto", *TESTS]
        environment = {**os.environ, "PYTHONPATH": libraries}
        return subprocess.run(tests, cwd=ROOT, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
