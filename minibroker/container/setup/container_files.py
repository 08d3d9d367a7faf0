"""A private directory that takes the place of a container's file system.

Real mounts would require Linux and privileges. Instead, the files are copied, so that a script
cannot change the originals. The parts of a large directory that do not fit into a budget, such as
`node_modules`, are links until a script names a path in them.
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

from ..description import BITNAMI_CONFIGS, CONFIG, Mount

DATA, LOGS = "/var/lib/rabbitmq", "/var/log/rabbitmq"
STANDARD_PATHS = CONFIG, DATA, LOGS, "/opt/bitnami/rabbitmq", "/bitnami/rabbitmq"
BUDGET, FILE_COST = 64 << 20, 64 << 10
"""The bytes that are copied for a directory, and the bytes that each entry counts in addition."""
_SCRIPT = re.compile(r".*\.(sh|bash)(\.\w+)?")
_SETTINGS = re.compile(
    rf"{_SCRIPT.pattern}|.*\.(conf|config)(\.\w+)?|.*\.json|enabled_plugins|conf\.d"
)


class ContainerFiles:
    """The files below `root`. Every method raises `OSError`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._new_scripts: list[Path] = []
        self._sources: dict[Path, tuple[Path, int]] = {}
        """The source of each copy, with its modification time."""

    def local(self, path: str) -> Path:
        """Return the local path for an absolute path in the container."""
        return self.root / os.path.normpath(path).lstrip("/\\")

    def populate(self, mounts: Iterable[Mount], config: Path | None) -> None:
        """Create the standard directories, the files of `--config`, and the mounts."""
        for each in (CONFIG, f"{DATA}/mnesia", LOGS):
            self.local(each).mkdir(parents=True)
        if config is not None:
            self._mirror(config if config.is_dir() else config.parent, self.local(CONFIG), 0)
        sources = {each.target: each.source for each in mounts}
        for target in sorted(sources):  # directories before their files
            self._mount(sources[target], self.local(target))
        for folder in map(self.local, BITNAMI_CONFIGS if os.name != "nt" else ()):
            self.make_folder(folder)
            for entry in folder.iterdir():
                _remove(self.local(CONFIG) / entry.name)
                entry.rename(self.local(CONFIG) / entry.name)
            folder.rmdir()
            folder.symlink_to(self.local(CONFIG))

    def copy_script(self, script: Path) -> Path:
        """Return a copy of a local script, which has the same files next to it."""
        folder = Path(tempfile.mkdtemp(prefix="script-", dir=self.root))
        self._mirror(script.parent, folder, 0)
        self._copy(script, folder / script.name)
        return folder / script.name

    def new_scripts(self) -> Iterator[Path]:
        """Yield each copied script once, including those that are copied in the meantime."""
        while self._new_scripts:
            if (script := self._new_scripts.pop()).is_file() and not script.is_symlink():
                yield script

    def forget_scripts(self) -> None:
        """Mark the copied scripts as needing no changes."""
        self._new_scripts.clear()

    def make_private(self, path: str) -> None:
        """Replace the links on a container path with copies, because a script may write there."""
        local = self.root
        for part in PurePosixPath(os.path.normpath(path)).parts[1:]:
            local /= part
            if self._is_foreign(local) and (local.is_dir() or local.is_file()):
                with suppress(PermissionError):
                    self._mount(local.readlink(), local)

    def make_folder(self, folder: Path) -> None:
        """Create a directory. Links on its path are replaced, as they lead to the user's files."""
        if folder != self.root:
            self.make_folder(folder.parent)
        source = folder.readlink() if self._is_foreign(folder) else None
        if source is not None or not folder.is_dir():
            _remove(folder)
            folder.mkdir()
        if source is not None and source.is_dir():
            self._mirror(source, folder, BUDGET)

    def refresh(self) -> None:
        """Copy the files again that have changed since they were copied, such as certificates."""
        for target, (source, modified) in list(self._sources.items()):
            with suppress(FileNotFoundError):
                is_changed = source.stat().st_mtime_ns != modified
                is_private = target.parent.resolve().is_relative_to(self.root)
                if is_changed and is_private and not _is_script(source):
                    self._copy(source, target)

    def _is_foreign(self, path: Path) -> bool:
        return path.is_symlink() and not Path(os.path.realpath(path)).is_relative_to(self.root)

    def _mount(self, source: Path | bytes, target: Path) -> None:
        if isinstance(source, bytes) or not source.is_dir():
            self.make_folder(target.parent)
            self._copy(source, target)
            return
        if target.is_symlink() and target.readlink() == source.absolute():
            target.unlink()
        self.make_folder(target)
        self._mirror(source, target, BUDGET)

    def _mirror(self, source: Path, target: Path, budget: int) -> None:
        """Copy a directory's scripts and settings, and other entries while the budget lasts."""
        for each in sorted(source.absolute().iterdir(), key=lambda it: (os.path.isdir(it), it)):  # noqa: PTH112 -- `Path` raises for a link without access
            is_setting = _SETTINGS.fullmatch(each.name)
            cost = _cost(each, BUDGET if is_setting else budget)
            if self.root.is_relative_to(each) or (cost is None and os.name != "nt"):
                _remove(target / each.name)
                (target / each.name).symlink_to(each)
            else:
                budget -= 0 if is_setting else cost or 0
                self._copy_tree(each, target / each.name)

    def _copy_tree(self, source: Path, target: Path) -> None:
        if not source.is_dir():
            self._copy(source, target)
            return
        self.make_folder(target)
        for each in source.iterdir():
            self._copy_tree(each, target / each.name)

    def _copy(self, source: Path | bytes, target: Path) -> None:
        if isinstance(source, Path) and not source.is_file():  # a socket, or a broken link
            _remove(target)
            target.symlink_to(source.absolute())
            return
        incomplete = self.root / ".incomplete"
        if isinstance(source, bytes):
            incomplete.write_bytes(source)
            self._sources.pop(target, None)
        else:
            self._sources[target] = source.absolute(), source.stat().st_mtime_ns
            shutil.copyfile(source, incomplete)
        incomplete.chmod(0o755)
        _remove(target)
        incomplete.rename(target)
        if _is_script(target):
            _convert_from_windows(target)
            self._new_scripts.append(target)


def _is_script(file: Path) -> bool:
    with file.open("rb") as stream:
        start = stream.read(1024)
    return b"\0" not in start and bool(
        start.removeprefix(BOM_UTF8).startswith(b"#!") or _SCRIPT.fullmatch(file.name)
    )


def _convert_from_windows(script: Path) -> None:
    """Remove the byte order mark and the CRLF line ends with which a script could not run."""
    with script.open("rb") as stream:
        first = stream.readline(1024)
    if first.startswith(BOM_UTF8) or first.endswith(b"\r\n"):
        script.write_bytes(script.read_bytes().removeprefix(BOM_UTF8).replace(b"\r\n", b"\n"))


def _remove(path: Path) -> None:
    if not path.is_symlink() and path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _cost(path: Path, limit: int) -> int | None:
    """Return the cost of copying a file or directory, or `None` if it is too high or unreadable."""
    total, pending = FILE_COST, [path]
    try:
        while pending and total <= limit:
            if (each := pending.pop()).is_dir():
                entries = list(each.iterdir())
                total += FILE_COST * len(entries)
                pending += entries
            elif each.is_file():
                total += each.stat().st_size if os.access(each, os.R_OK) else limit
    except OSError:
        return None
    return total if total <= limit else None
