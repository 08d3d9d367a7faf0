"""The projects that `minibroker up` has started, and the lookup of one from a directory.

A project is a directory. Its state is in the user's private data folder, never in the project, so
that neither another user nor a cloned repository can redirect a command.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shlex
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from ..common.userfiles import expand_home

RECORD = "project.json"


def data_home(environment: Mapping[str, str]) -> Path:
    """Return the folder for the data directories whose path the user has not chosen."""
    base = environment.get("LOCALAPPDATA" if os.name == "nt" else "XDG_DATA_HOME")
    return Path(base or expand_home("~/.local/share"), "minibroker")


def folder_name(label: str, *identity: object) -> str:
    """Return a readable file name that is unique for `identity`."""
    digest = hashlib.sha256(os.fsencode("\0".join(map(str, identity)))).hexdigest()
    return re.sub(r"[^\w-]", "", label) + f"-{digest[:8]}"


def _project_name() -> str:
    return os.environ.get("COMPOSE_PROJECT_NAME", "")


@dataclass(slots=True)
class Project:
    """A project's stored state. Only the holder of the lock on `folder` may save it."""

    directory: str
    name: str = field(default_factory=_project_name)
    """`COMPOSE_PROJECT_NAME`, which separates the projects of one directory."""
    own_data: dict[str, str] = field(default_factory=dict)
    """The data directories that `up` has chosen, which are the only ones that `down -v` deletes.

    The key is the variant: the name of the Compose file, or empty for a default name or no file.
    """
    incomplete: list[str] = field(default_factory=list)
    """The data directories on which no start has run all scripts yet."""
    logins: dict[str, str] = field(default_factory=dict)
    """For each data directory, a hash of the configured login with which it was created."""
    started_in: str = ""
    """The working directory of the last start, to which the next three fields also belong."""
    variant: str = ""
    data: str | None = None
    vhost: str | None = None
    """The default virtual host, or `None` if no start has succeeded."""
    run: dict[str, Any] = field(default_factory=dict)
    """Describes the broker from its readiness until its stop. It is stale after a kill."""

    @classmethod
    def load(cls, directory: Path) -> Project:
        """Return the project of a directory, which is new if nothing is stored for it."""
        new = cls(os.path.realpath(directory))
        return _read(new.folder / RECORD) or new

    @property
    def folder(self) -> Path:
        """The private folder with the record, the lock and the log."""
        name = folder_name(
            self.name[:40] or Path(self.directory).name[:40], self.directory, self.name
        )
        return data_home(os.environ).absolute() / "projects" / name

    def __str__(self) -> str:
        return f"{self.directory} ({self.name})" if self.name else self.directory

    def down_command(self) -> str:
        """Return the shell command that stops the broker from any directory."""
        name = f"COMPOSE_PROJECT_NAME={shlex.quote(self.name)} " * (self.name != _project_name())
        return f"{name}minibroker down --project-directory {shlex.quote(self.directory)}"

    def disown(self, data: str) -> None:
        """Remove from `own_data` the directory that is, or contains, a data directory."""
        path = Path(data).resolve()
        for key, each in list(self.own_data.items()):
            if path.is_relative_to(Path(each).resolve()):
                del self.own_data[key]

    def save(self) -> None:
        """Replace the record atomically. Raises `OSError`."""
        from ..storage.segments.windows import retry_on_windows  # noqa: PLC0415 -- slow to import

        temporary = self.folder / f"{RECORD}.new"
        with temporary.open("w", encoding="ascii") as file:
            json.dump({name: getattr(self, name) for name in self.__slots__}, file)
            file.flush()
            os.fsync(file.fileno())
        retry_on_windows(lambda: temporary.replace(self.folder / RECORD))  # `up -d` polls it


def _read(file: Path) -> Project | None:
    with suppress(OSError, ValueError, TypeError, AttributeError):
        stored = json.loads(file.read_bytes()).items()
        return Project(**{name: value for name, value in stored if name in Project.__slots__})
    return None


def all_projects() -> list[Project]:
    """Return the user's projects, including the stopped ones."""
    with suppress(OSError, RuntimeError):  # there may be no home directory
        return list(filter(None, map(_read, data_home(os.environ).glob(f"projects/*/{RECORD}"))))
    return []


def _here_and_above() -> list[Path]:
    with suppress(OSError):  # the working directory may have been deleted
        here = Path.cwd().resolve()
        return [here, *here.parents]
    return []


def find_project(directories: Iterable[Path] | None = None) -> Project | None:
    """Return the project of the first directory in which a broker has been started.

    While its broker runs, a project also belongs to the directory in which it was started, as with
    `minibroker up --compose docker/compose.yaml`.

    Args:
        directories: Resolved paths. Defaults to the working directory and its parents.

    Raises:
        ValueError: The brokers of several projects were started in the same directory.
    """
    projects = [each for each in all_projects() if each.vhost and each.name == _project_name()]
    for directory in map(str, _here_and_above() if directories is None else directories):
        own = next((each for each in projects if each.directory == directory), None)
        started = [each for each in projects if each.run and each.started_in == directory]
        if own and (own.run or not started):
            return own
        if len(started) > 1:
            names = ", ".join(sorted(each.directory for each in started))
            raise ValueError(f"several brokers were started here; run this in one of {names}")
        if started:
            return started[0]
    return None


def default_directory() -> Path:
    """Return the project directory for a start without a Compose file.

    That is the nearest started project within this Git repository, or else the working directory.
    """
    for each in _here_and_above():
        if Project.load(each).vhost:
            return each
        if (each / ".git").exists():
            break
    return Path.cwd().resolve()


def check_default_url(url: str) -> None:
    """Raise `ValueError` if `up` has failed here, and another project's broker has the URL."""
    projects, address = all_projects(), f"http://127.0.0.1:{urlsplit(url).port}"
    other = next((each for each in projects if each.run.get("management") == address), None)
    if other is None:
        return
    for own in projects:
        if own.name == _project_name() and Path(own.directory) in _here_and_above():
            raise ValueError(
                f"the broker of {own} has not started, and the default URL belongs to {other}; "
                "run `minibroker up` again, or select a broker with --url"
            )
