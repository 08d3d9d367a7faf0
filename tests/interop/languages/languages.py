"""The client languages: their prerequisites, and how to build and run their programs.

A language's `programs` are in the directory named after it. Build output goes to a directory that
the caller provides, never next to the sources.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from ...support.installed import missing, require_command
from ...support.waiting import TIMEOUT
from ..downloads import cached_directory

__all__ = ["LANGUAGES", "Language", "install_node_packages", "run"]

HERE = Path(__file__).parent
JVM_OPTION = "-XX:TieredStopAtLevel=1"
"""Disables the optimizing compiler, which costs short programs more time than it saves."""


class Language(NamedTuple):
    """A language with one client library."""

    name: str
    build: Callable[[Path], Sequence[str | Path]]
    """Builds the program in a directory, and returns the command that runs it."""
    unsupported_scenarios: dict[str, str] = {}  # noqa: RUF012 -- never mutated
    """The scenarios that the library has no API for, with the reasons."""
    unsupported_headers: dict[str, str] = {}  # noqa: RUF012 -- never mutated
    """The headers in the `values` scenario that the library cannot send, with the reasons."""
    volume: int = 10_000
    """The number of messages in the `volume` scenario."""


def run(command: Sequence[str | Path], directory: Path, **environment: str) -> str:
    """Run a command and return its output. Raise AssertionError with its stderr if it fails."""
    done = subprocess.run(
        [str(part) for part in command],
        cwd=directory,
        env={**os.environ, **environment},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert done.returncode == 0, f"{command} ended with {done.returncode}: {done.stderr[-3000:]}"
    return done.stdout


def install_node_packages() -> Path:
    """Install the dependencies in package.json once, and return the parent of `node_modules`."""
    require_command("node")
    manifest = HERE / "node" / "package.json"

    def install(directory: Path) -> None:
        shutil.copy(manifest, directory)
        options = "--no-audit", "--no-fund", "--no-package-lock"
        run([require_command("npm"), "install", *options], directory)

    return cached_directory("node", manifest.read_bytes(), install)


def _node(directory: Path) -> Sequence[str | Path]:
    """Copy the programs, and link their dependencies next to them."""
    shutil.copytree(HERE / "node", directory, dirs_exist_ok=True)
    (directory / "node_modules").symlink_to(install_node_packages() / "node_modules")
    return ["node", directory / "contract.js"]


def build_go(program: Path, files: Sequence[Path]) -> Path:
    """Build a program offline against Debian's amqp091-go package."""
    sources = Path("/usr/share/gocode")
    if not (sources / "src/github.com/rabbitmq/amqp091-go").exists():
        missing("Debian's package golang-github-rabbitmq-amqp091-go-dev")
    command = [require_command("go"), "build", "-o", program, *files]
    run(command, program.parent, GO111MODULE="off", GOPATH=str(sources), GOFLAGS="")
    return program


def _go(directory: Path) -> Sequence[str | Path]:
    return [build_go(directory / "contract", sorted((HERE / "go").glob("*.go")))]


def _ruby(directory: Path) -> Sequence[str | Path]:
    """Return the command for the program, which requires Debian's Bunny package."""
    ruby = require_command("ruby")
    if not _works([ruby, "-e", "require 'bunny'"]):
        missing("Debian's package ruby-bunny")
    return [ruby, HERE / "ruby" / "contract.rb"]


def _php(directory: Path) -> Sequence[str | Path]:
    """Return the command for the program, which requires Debian's php-amqplib package."""
    php = require_command("php")
    if not Path("/usr/share/php/PhpAmqpLib/autoload.php").exists():
        missing("Debian's package php-amqplib")
    return [php, HERE / "php" / "contract.php"]


def _java(directory: Path) -> Sequence[str | Path]:
    """Compile the program against Debian's Java client package."""
    jars = Path("/usr/share/java")
    if not (jars / "amqp-client.jar").exists():
        missing("Debian's package librabbitmq-client-java")
    path = ":".join(str(jars / f"{name}.jar") for name in ("amqp-client", "slf4j-api", "slf4j-nop"))
    sources = sorted((HERE / "java").glob("*.java"))
    options = f"-J{JVM_OPTION}", "-encoding", "utf-8", "-cp", path, "-d", directory
    run([require_command("javac"), *options, *sources], directory)
    return [require_command("java"), JVM_OPTION, "-cp", f"{directory}:{path}", "Contract"]


def _works(command: Sequence[str]) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


LANGUAGES = [
    Language("node", _node, {"transactions": "amqplib has no tx.select"}),
    Language("go", _go, volume=100_000),
    Language("ruby", _ruby),
    Language("php", _php, unsupported_headers={"double": "php-amqplib sends text instead"}),
    Language("java", _java, volume=100_000),
]
