"""Downloads a client's source, runs its tests against a server, and reports the results.

Sources and environments are cached in the user's cache directory, keyed by content.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING
from xml.etree import ElementTree as ET

from .importing import CHANGES, change_imports

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from .catalogue import Suite

__all__ = ["Outcome", "clean_environment", "prepared", "run", "run_tests", "source_of"]

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "minibroker-interop"
TIMEOUT = 1200


@dataclass(slots=True)
class Outcome:
    """What a suite said."""

    passed: int = 0
    failed: list[str] = field(default_factory=list)
    skipped: int = 0
    output: str = ""


def run(
    suite: Suite,
    host: str,
    port: int,
    directory: Path,
    started: Callable[[subprocess.Popen[str]], object] = lambda _: None,
    more: Mapping[str, str] = MappingProxyType({}),
) -> Outcome:
    """Run a suite against a server; `directory` is for its report.

    `started` is told of the process, in case that it has to end early; `more` are variables besides
    those of the suite.
    """
    source, python = prepared(suite)
    arguments = [*suite.options, *suite.paths]
    return run_tests(
        python, source, arguments, {**suite.environment(host, port), **more}, directory, started
    )


def run_tests(
    python: str,
    source: Path,
    arguments: Iterable[str],
    environment: Mapping[str, str],
    directory: Path,
    started: Callable[[subprocess.Popen[str]], object] = lambda _: None,
) -> Outcome:
    """Run tests in a directory of sources, and say what came of them; the rest as `run`."""
    report = directory / "report.xml"
    command = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--junitxml={report}"]
    with subprocess.Popen(
        [*command, *arguments],
        cwd=source,
        env=clean_environment() | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        started(process)
        try:
            said, _ = process.communicate(timeout=TIMEOUT)
        finally:
            process.kill()
    if not report.exists():
        raise RuntimeError(f"{source} wrote no report:\n{said[-4000:]}")
    outcome = _read(report)
    outcome.output = said[-8000:]
    return outcome


def _read(report: Path) -> Outcome:
    outcome = Outcome()
    cases = ET.parse(report).getroot().iter("testcase")
    last = {f"{case.get('classname')}::{case.get('name')}": case for case in cases}  # of each try
    for name, case in last.items():
        kinds = {child.tag for child in case}
        if kinds & {"failure", "error"}:
            outcome.failed.append(name)
        elif "skipped" in kinds:
            outcome.skipped += 1
        else:
            outcome.passed += 1
    return outcome


def clean_environment() -> dict[str, str]:
    """The variables of this process, without what leads Python back to this checkout."""
    dropped = ("PYTHON", "PYTEST", "MINIBROKER", "VIRTUAL_ENV")
    return {key: value for key, value in os.environ.items() if not key.startswith(dropped)}


def prepared(suite: Suite) -> tuple[Path, str]:
    """The unpacked source, with our files in it, and a Python that has what it needs."""
    made_of = (
        suite.files,
        suite.requirements,
        CHANGES if suite.moved else (),
        sys.version_info[:2],
    )
    key = hashlib.sha256(repr(made_of).encode()).hexdigest()[:12]
    place = CACHE / f"{suite.name}-{suite.version}-{key}"
    python = place / "venv" / "bin" / "python"
    if not (place / "done").exists():
        shutil.rmtree(place, ignore_errors=True)
        place.mkdir(parents=True)
        _unpack(suite, place)
        # Installing pip into each environment would take seconds, so ours manages all of them.
        _call(sys.executable, "-m", "venv", "--without-pip", place / "venv")
        pip = [sys.executable, "-m", "pip", "--python", python, "--disable-pip-version-check"]
        _call(*pip, "install", "--quiet", "pytest", place / "source", *suite.requirements)
        if suite.moved:  # what still imports it is to fail
            _call(*pip, "uninstall", "--quiet", "--yes", "kombu", "amqp")
        (place / "done").touch()
    return place / "source", str(python)


def source_of(name: str, version: str) -> Path:
    """The published source of a package, unpacked. Several processes may ask at once."""
    place = CACHE / f"{name}-{version}-source"
    if not place.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as directory, suppress(OSError):
            _fetch(name, version, Path(directory)).rename(place)  # unless another process has
    return place


def _fetch(name: str, version: str, place: Path) -> Path:
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "download", "--quiet"]
    _call(*pip, "--no-deps", "--no-binary", name, "--dest", place, f"{name}=={version}")
    (archive,) = place.glob("*.tar.gz")
    with tarfile.open(archive) as packed:
        packed.extractall(place / "unpacked", filter="data")
    (source,) = (place / "unpacked").iterdir()
    return source


def _unpack(suite: Suite, place: Path) -> None:
    _fetch(suite.name, suite.version, place).rename(place / "source")
    if suite.moved:
        change_imports(place / "source")
    for name, content in suite.files.items():
        path = place / "source" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content, encoding="utf-8")


def _call(*command: str | Path) -> None:
    done = subprocess.run(
        [str(part) for part in command],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env=clean_environment(),
        timeout=TIMEOUT,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"{command} ended with {done.returncode}:\n{done.stdout[-4000:]}")
