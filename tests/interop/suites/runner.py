"""Downloads a client's source, runs its tests against a server, and reports the results.

Sources and environments are cached in the user's cache directory, keyed by content.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tarfile
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from xml.etree import ElementTree as ET

from ..downloads import cached_directory
from .importing import CHANGES, change_imports

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from .catalogue import Suite

__all__ = ["Outcome", "clean_environment", "prepared", "run_tests", "source_of"]

UV = Path(__file__).parents[3] / ".ci" / "uv"
BUILD_BACKENDS = ("hatchling", "pbr", "setuptools", "uv_build")
"""The backends of all source distributions. `pip download` runs them to read the metadata."""
TIMEOUT = 1200


@dataclass(slots=True)
class Outcome:
    """A suite's results."""

    passed: int = 0
    failed: dict[str, str] = field(default_factory=dict)
    """The end of each failed test's traceback, which `output` may omit."""
    skipped: int = 0
    output: str = ""


def run_tests(
    python: str,
    source: Path,
    arguments: Iterable[str],
    environment: Mapping[str, str],
    directory: Path,
) -> Outcome:
    """Run pytest in a source tree and return the results. The report is stored in `directory`."""
    report = directory / "report.xml"
    command = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--junitxml={report}"]
    output = subprocess.run(
        [*command, *arguments],
        cwd=source,
        env=clean_environment() | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT,
        check=False,
    ).stdout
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
            outcome.failed[name] = "".join(case.itertext())[-2000:]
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
        suite.appended,
        suite.requirements,
        CHANGES if suite.replaces_kombu else (),
        sys.version_info[:2],
    )
    target = cached_directory(f"{suite.name}-{suite.version}", inputs, partial(_install, suite))
    return target / "source", str(target / "venv" / "bin" / "python")


def source_of(name: str, version: str) -> Path:
    """Return a package's unpacked source distribution. Safe to call from several processes."""
    target = cached_directory(f"{name}-source", version, partial(_download, name, version))
    (source,) = (target / "unpacked").iterdir()
    return source


def _download(name: str, version: str, target: Path) -> None:
    # uv has no download command. Build isolation would make pip install a backend per package.
    tools = cached_directory(
        "build-backends",
        (BUILD_BACKENDS, sys.version_info[:2]),
        lambda directory: _create_venv(directory, "pip", *BUILD_BACKENDS),
    )
    scripts = tools / "venv" / "bin"
    _call(
        *(scripts / "python", "-m", "pip", "--disable-pip-version-check", "download", "--quiet"),
        *("--no-build-isolation", "--no-deps", "--no-binary", name),
        *("--dest", target, f"{name}=={version}"),
        PATH=f"{scripts}{os.pathsep}{os.environ['PATH']}",  # uv_build is an executable
    )
    (archive,) = target.glob("*.tar.gz")
    with tarfile.open(archive) as packed:
        packed.extractall(target / "unpacked", filter="data")


def _install(suite: Suite, target: Path) -> None:
    source = shutil.copytree(source_of(suite.name, suite.version), target / "source")
    if suite.replaces_kombu:
        change_imports(source)
        _create_venv(target, "pytest", source, *suite.requirements)
        # Any remaining Kombu import must fail.
        _call(UV, "pip", "uninstall", "--python", target / "venv", "kombu", "amqp")
    else:
        _create_venv(target, "pytest", f"{suite.name}=={suite.version}", *suite.requirements)
    for name, content in suite.files.items():
        path = source / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content, encoding="utf-8")
    for name, content in suite.appended.items():
        with (source / name).open("a", encoding="utf-8") as file:
            file.write(content)


def _create_venv(parent: Path, *requirements: str | Path) -> None:
    _call(UV, "venv", "--python", sys.executable, parent / "venv")
    _call(UV, "pip", "install", "--python", parent / "venv", *requirements)


def _call(*command: str | Path, **environment: str) -> None:
    done = subprocess.run(
        [str(part) for part in command],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env=clean_environment() | environment,
        timeout=TIMEOUT,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"{command} ended with {done.returncode}:\n{done.stdout[-4000:]}")
