"""The files that an image, a Dockerfile and a service's volumes put into a container."""

from __future__ import annotations

import os
import posixpath
from pathlib import Path

from ..description import CONFIG, Mount
from .text_files import MAX_LENGTH

ENABLED_PLUGINS = f"{CONFIG}/enabled_plugins"


def container_path(path: str, directory: str = "/") -> str:
    """Return the absolute, normalized form of a path in a container."""
    return "/" + posixpath.normpath(posixpath.join("/", directory, path)).lstrip("/")


def is_within(path: str, *directories: str) -> bool:
    """Return whether a container path is one of the directories, or is below one."""
    return any(f"{path}/".startswith(f"{each.rstrip('/')}/") for each in directories)


class FileSystem:
    """The sources of a container's files by their absolute paths. Methods may raise `OSError`."""

    def __init__(self) -> None:
        self.sources: dict[str, Path | bytes] = {}

    def mounts(self) -> list[Mount]:
        """Return the files, with each directory before the files that are placed in it."""
        return [Mount(self.sources[target], target) for target in sorted(self.sources)]

    def remove(self, target: str) -> None:
        """Remove the sources at and below a path."""
        self.sources = {
            path: each for path, each in self.sources.items() if not is_within(path, target)
        }

    def mount(self, source: Path | bytes, target: str) -> None:
        """Add a file or directory as a volume does, which hides the earlier content."""
        self.remove(target)
        self.sources[target] = source

    def copy(self, source: Path | bytes, target: str) -> None:
        """Add a file or directory as `COPY` does, which merges directories."""
        if isinstance(source, Path) and source.is_dir() and self.is_directory(target):
            for each in sorted(source.iterdir()):
                self.copy(each, posixpath.join(target, each.name))
        elif isinstance(source, bytes) or source.exists():
            self.mount(source, target)

    def find(self, path: str) -> Path | bytes | None:
        """Return the source of a path, which may be inside a mounted directory."""
        target = max((each for each in self.sources if is_within(path, each)), key=len, default="")
        source = self.sources.get(target)
        if not isinstance(source, Path):
            return source if target == path else None
        source /= path.removeprefix(target).lstrip("/")
        return source if os.path.exists(source) else None  # noqa: PTH110 -- `Path` may raise

    def is_directory(self, path: str) -> bool:
        """Return whether a path is known to be a directory."""
        if source := self.find(path):
            return isinstance(source, Path) and source.is_dir()
        return any(is_within(each, path) and each != path for each in self.sources)

    def read(self, path: str) -> str:
        """Return the text of a file, or an empty string if there is no such file."""
        source = self.find(path)
        if isinstance(source, Path) and source.is_file():
            with source.open("rb") as file:
                source = file.read(MAX_LENGTH)
        return source.decode(errors="replace") if isinstance(source, bytes) else ""
