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
    """A suite's results."""

    passed: int = 0
    failed: list[str] = field(default_factory=list)
    skipped: int = 0
    output: str = ""


def run(
    suite: Suite,
    host: str,
    port: int,
    directory: Path,
    on_start: Callable[[subprocess.Popen[str]], object] = lambda _: None,
    extra_variables: Mapping[str, str] = MappingProxyType({}),
) -> Outcome:
    """Run a suite against a server, and write its report to `directory`.

    `on_start` receives the process, so that the caller can kill it. `extra_variables` are added to
    the suite's environment.
    """
    source, python = prepared(suite)
    arguments = [*suite.options, *suite.paths]
    return run_tests(
        python,
        source,
        arguments,
        {**suite.environment(host, port), **extra_variables},
        directory,
        on_start,
    )


def run_tests(
    python: str,
    source: Path,
    arguments: Iterable[str],
    environment: Mapping[str, str],
    directory: Path,
    on_start: Callable[[subprocess.Popen[str]], object] = lambda _: None,
) -> Outcome:
    """Run pytest in a source tree and return the results. See `run` for the other arguments."""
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
        on_start(process)
        try:
            output, _ = process.communicate(timeout=TIMEOUT)
        finally:
            process.kill()
    if not report.exists():
        raise RuntimeError(f"{source} wrote no report:\n{output[-4000:]}")
    outcome = _read(report)
    outcome.output = output[-8000:]
    return outcome


def _read(report: Path) -> Outcome:
    outcome = Outcome()
    cases = ET.parse(report).getroot().iter("testcase")
    last = {f"{case.get('classname')}::{case.get('name')}": case for case in cases}  # last rerun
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
    """Return the environment without the variables that refer to this checkout or test run."""
    dropped = ("PYTHON", "PYTEST", "MINIBROKER", "VIRTUAL_ENV")
    return {key: value for key, value in os.environ.items() if not key.startswith(dropped)}


def prepared(suite: Suite) -> tuple[Path, str]:
    """Install a suite unless it is cached. Return its patched source tree and its interpreter."""
    inputs = (
        suite.files,
        suite.requirements,
        CHANGES if suite.replaces_kombu else (),
        sys.version_info[:2],
    )
    key = hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]
    target = CACHE / f"{suite.name}-{suite.version}-{key}"
    python = target / "venv" / "bin" / "python"
    if not (target / "done").exists():
        shutil.rmtree(target, ignore_errors=True)
        target.mkdir(parents=True)
        _unpack(suite, target)
        # Installing pip into each environment would take seconds, so ours manages all of them.
        _call(sys.executable, "-m", "venv", "--without-pip", target / "venv")
        pip = [sys.executable, "-m", "pip", "--python", python, "--disable-pip-version-check"]
        _call(*pip, "install", "--quiet", "pytest", target / "source", *suite.requirements)
        if suite.replaces_kombu:  # any remaining Kombu import must fail
            _call(*pip, "uninstall", "--quiet", "--yes", "kombu", "amqp")
        (target / "done").touch()
    return target / "source", str(python)


def source_of(name: str, version: str) -> Path:
    """Return a package's unpacked source distribution. Safe to call from several processes."""
    target = CACHE / f"{name}-{version}-source"
    if not target.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as directory, suppress(OSError):
            _fetch(name, version, Path(directory)).rename(target)  # another process may be first
    return target


def _fetch(name: str, version: str, target: Path) -> Path:
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "download", "--quiet"]
    _call(*pip, "--no-deps", "--no-binary", name, "--dest", target, f"{name}=={version}")
    (archive,) = target.glob("*.tar.gz")
    with tarfile.open(archive) as packed:
        packed.extractall(target / "unpacked", filter="data")
    (source,) = (target / "unpacked").iterdir()
    return source


def _unpack(suite: Suite, target: Path) -> None:
    _fetch(suite.name, suite.version, target).rename(target / "source")
    if suite.replaces_kombu:
        change_imports(target / "source")
    for name, content in suite.files.items():
        path = target / "source" / name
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
