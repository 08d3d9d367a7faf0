"""Test the code that uses third-party libraries with the oldest versions that we support.

Usage: .ci/oldest_test.py [PYTEST_ARGUMENT...]

The old versions are installed into a directory that precedes the virtual environment on `sys.path`.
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
EXTRAS = "management", "mongodb", "nats", "postgresql", "redis", "speed", "sqs", "yaml"
"""The extras whose oldest versions are compatible with the other test dependencies."""
BACKENDS = "mongodb", "nats", "postgresql", "redis", "sqs"
TESTS = [
    *(f"tests/client/backends/{backend}" for backend in BACKENDS),
    "tests/client/serialization",
    "tests/management",
    "tests/server/amqp/test_job_replies.py",
    "tests/storage/journal",
    "--ignore=tests/management/web_ui",
    "--ignore-glob=*kombu*",  # Kombu requires newer versions
    # Resources that an old library leaks are reported without failing an unrelated test.
    "-Wdefault::pytest.PytestUnraisableExceptionWarning",
]


def oldest() -> list[str]:
    """Return the requirements pinned to their lower bounds: `>=4.3` becomes `==4.3.*`."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = [each for extra in EXTRAS for each in project["optional-dependencies"][extra]]
    return [re.sub(r">=([\d.]+)", r"==\1.*", each) for each in project["dependencies"] + extras]


def main() -> int:
    """Install the oldest versions, run the tests and return pytest's exit status."""
    with TemporaryDirectory() as libraries:
        install = ROOT / ".ci" / "uv", "pip", "install", "--python", sys.executable
        subprocess.run([*install, "--target", libraries, *oldest()], check=True)
        tests = [sys.executable, "-m", "pytest", "-q", *TESTS, *sys.argv[1:]]
        environment = {**os.environ, "PYTHONPATH": libraries}
        return subprocess.run(tests, cwd=ROOT, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
