"""Hashes of the settings, files and scripts with which a broker starts.

The record stores these instead of the settings, which may contain passwords.
"""

from __future__ import annotations

import hashlib
import os
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from ...common.userfiles import absolute_path
from ...node.config import ServeConfig
from ...node.option_table import OPTIONS
from ...node.options import PREFIX
from ...node.rabbitmq_conf.files import read_sources
from ...version import __version__
from ..compose.text_files import shown
from ..description import Container, Mount, Script

MAX_ENTRIES, MAX_BYTES = 2000, 64 << 20
"""The part of a directory that is hashed, starting with its top level."""
SETTINGS_SUFFIXES = {".conf", ".config", ".json", ".pem", ".crt", ".key"}
"""A change to such a file requires no new consent to the scripts that can read it."""
OPTION_VARIABLES = [PREFIX + each.upper() for each in ("config", *(it.key for it in OPTIONS))]


class Fingerprint:
    """The hashes for one start.

    Args:
        options: The command-line values, with those that the Compose file adds.
        config: The user's own settings, which may name further files.
        container: The Compose file's service.
    """

    def __init__(
        self, options: Mapping[str, Any], config: ServeConfig, container: Container
    ) -> None:
        self._container, self._files_in = container, cache(_files_in)
        mounts = [*container.mounts, *(it for each in container.scripts for it in each.mounts)]
        named = [options["config"] or os.environ.get(f"{PREFIX}CONFIG"), config.definitions]
        for tls in filter(None, (each.tls for each in config.listeners)):
            named += tls.cert, tls.key, tls.ca
        files = [absolute_path(each) for each in named if each]
        files += [each.source for each in mounts if isinstance(each.source, Path)]
        files += filter(None, map(_file_of, container.scripts))
        self.hashes: dict[str, Any] = {
            "version": __version__,
            "settings": _hash(
                [options.get(each.key) for each in OPTIONS if not each.secret],
                _shell_settings(container),
                sorted(container.variables.items()),
                container.host_names,
                mounts,
                [
                    (x.command, sorted(x.variables.items()))
                    for x in container.scripts
                    if _is_stored(x)
                ],
            ),
            "options": {it: _hash(os.environ[it]) for it in OPTION_VARIABLES if os.environ.get(it)},
            "origins": self._hash_each(container.origins),
            "files": self._hash_each(files),
        }
        """The values to store for a later call of `changes_since`."""

    def _hash_each(self, paths: Iterable[Path]) -> dict[str, str]:
        return {str(each): _hash(self._files_in(each)) for each in paths}

    def changes_since(self, earlier: Mapping[str, Any]) -> list[str]:
        """Name the parts that have changed. An edit that leaves the settings equal is none."""
        now, changes = self.hashes, []
        if earlier["version"] != now["version"]:
            changes.append("MiniBroker's version")
        if earlier["settings"] != now["settings"]:
            changes += _differing(earlier["origins"], now["origins"]) or ["the environment"]
        return [*dict.fromkeys(changes + _differing(earlier["files"], now["files"]))]

    def scripts(self) -> list[tuple[str, str | None]]:
        """Return the name and hash of each script. The hash is `None` beyond the size limit.

        A script can run any file in its container, so the hash includes all of them.
        """
        return [(each.name, self._hash_script(each)) for each in self._container.scripts]

    def _hash_script(self, script: Script) -> str | None:
        owner = script if script.role == "client" else self._container
        mounts = [*owner.mounts, *(Mount(each, "") for each in [_file_of(script)] if each)]
        code: list[object] = []
        for mount in mounts:
            if isinstance(mount.source, bytes):
                code += [] if _is_settings_file(mount.target) else [mount]
                continue
            files, is_complete = self._files_in(mount.source)
            if not is_complete:
                return None
            mounted = [(mount.target + path, digest) for path, digest in files]
            code += [each for each in mounted if not _is_settings_file(each[0])]
        variables = [
            each for each in owner.variables.items() if not each[0].startswith("RABBITMQ_")
        ]
        return _hash(script.command, script.directory, sorted(variables), code)


def _is_stored(script: Script) -> bool:
    """Return whether the record can repeat a script. It does not store an `--init COMMAND`."""
    return not isinstance(script.command, str) or script.role != "init" or bool(_file_of(script))


def _file_of(script: Script) -> Path | None:
    """Return the file of `--init FILE`."""
    is_file = isinstance(script.command, str) and os.path.isfile(script.command)  # noqa: PTH113 -- `Path` raises for a long command
    return Path(str(script.command)).absolute() if is_file else None


def _is_settings_file(path: str) -> bool:
    return Path(path).suffix in SETTINGS_SUFFIXES or Path(path).name == "enabled_plugins"


def _shell_settings(container: Container) -> list[object]:
    settings: list[object] = [os.environ.get(each) for each in OPTION_VARIABLES]
    if not container.is_complete:
        sources = read_sources(None, os.environ)
        settings += sorted((key, each.value) for key, each in sources.entries.items())
        settings.append(sources.plugins and sources.plugins.value)
    return settings


def _differing(earlier: Mapping[str, str], now: Mapping[str, str]) -> list[str]:
    """Name the files that have changed, or are in only one of the two mappings."""
    return [
        shown(Path(each)) for each in sorted({*earlier, *now}) if earlier.get(each) != now.get(each)
    ]


def _files_in(path: Path) -> tuple[list[tuple[str, str]], bool]:
    """Return the relative path and hash of each file, and whether they are all of them."""
    found, size = list[tuple[str, str]](), 0
    for count, each in enumerate(_top_down(path)):
        if count >= MAX_ENTRIES:
            return found, False
        with suppress(OSError):  # the broker and its scripts cannot read it either
            if each.is_file():
                if (size := size + each.stat().st_size) > MAX_BYTES:
                    return found, False
                with each.open("rb") as file:
                    digest = hashlib.file_digest(file, "sha256").hexdigest()
                found.append((str(each).removeprefix(str(path)), digest))
    return found, True


def _top_down(path: Path) -> Iterator[Path]:
    pending = deque([path])
    while pending:
        yield (each := pending.popleft())
        with suppress(OSError):
            pending += sorted(each.iterdir())


def _hash(*values: object) -> str:
    return hashlib.sha256(ascii(values).encode()).hexdigest()
