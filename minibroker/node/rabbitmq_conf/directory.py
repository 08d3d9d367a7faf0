"""The directory that takes the place of `/etc/rabbitmq`, and the record of which files are used."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path, PurePosixPath

MAX_SUFFIX_PARTS = 16
"""Maximum number of trailing parts of a path that are searched for in the directory."""
STANDARD_NAMES = {"rabbitmq.conf", "rabbitmq.config", "advanced.config", "conf.d"}


class Directory:
    """The configuration directory: `path` itself, or the parent if `path` is a single file."""

    def __init__(
        self, path: Path, local_path: Callable[[str], str] = str, has_scripts: bool = False
    ) -> None:
        """Pass `local_path` if a private directory replaces the container's file system."""
        self._local_path = local_path
        self._has_scripts = has_scripts
        """Whether set-up scripts may use the files that the broker does not read."""
        self.is_complete = path.is_dir()
        """Whether the whole directory was given, so that all its files are configuration."""
        self.path = path if self.is_complete else path.parent
        self.notes: list[str] = []
        """A line for each path that was replaced or skipped."""
        self._used: set[Path] = set()

    def locate(self, name: str) -> Path:
        """Return the file for a path, which may be one inside RabbitMQ's container.

        A missing `/a/b/c.json` is searched for as `a/b/c.json`, `b/c.json` and `c.json` in this
        directory. For a path in `/etc/rabbitmq`, the part below that directory is tried first.
        """
        parts, local = PurePosixPath(name).parts[1:], self._local_path(name)
        if not name.startswith("/") or ".." in parts or os.path.lexists(local):
            return Path(local)
        suffixes = [parts[-length:] for length in range(MAX_SUFFIX_PARTS, 0, -1)]
        if parts[:2] == ("etc", "rabbitmq"):
            suffixes.insert(0, parts[2:])
        for suffix in dict.fromkeys(suffixes):
            if os.path.lexists(found := self.path.joinpath(*suffix)):
                self.notes.append(f"{name} does not exist, so {found} is used")
                return found
        return Path(local)

    def use(self, path: Path) -> Path:
        """Record that a file or directory is used, and return it."""
        self._used.add(path)
        return path

    def skips(self, path: Path) -> bool:
        """Return whether a file is the empty directory that Docker creates for a missing mount."""
        with suppress(OSError):  # reading the file reports it
            if path.is_dir() and not any(path.iterdir()):
                self.notes.append(f"{self.use(path)} is an empty directory, so it has no effect")
                return True
        return False

    def unused(self, other_paths: Iterable[str]) -> list[str]:
        """Return the names of the files that are neither used nor among `other_paths`."""
        used = {*map(_absolute, self._used), *map(_absolute, other_paths)}
        partly_used = {parent for each in used for parent in each.parents}
        root = _absolute(self.path)
        found, pending = [], [root]
        while pending:
            for file in _files_in(pending.pop()):
                if file in partly_used:
                    pending.append(file)
                elif file not in used:
                    found.append(file.relative_to(root))
        lists_all = self.is_complete and not self._has_scripts
        return sorted(each.as_posix() for each in found if lists_all or str(each) in STANDARD_NAMES)


def _absolute(path: Path | str) -> Path:
    return Path(os.path.abspath(path))  # noqa: PTH100 -- `resolve` would follow links


def _files_in(folder: Path) -> list[Path]:
    try:  # Kubernetes stores the contents of a mounted directory in `..data`.
        return [each for each in folder.iterdir() if not each.name.startswith("..")]
    except OSError:
        return []
