"""A private directory that takes the place of a container's file system for set-up scripts.

Mounts would require Linux and privileges. Instead, scripts and configuration files are copied, with
the container's paths replaced in their text. That also keeps a script away from the directories
and tools of a RabbitMQ that is installed on the machine.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import tempfile
from pathlib import Path, PurePosixPath

from ...server.settings import OptionError
from ..rabbitmq_tools.launchers import TOOLS
from ..rabbitmq_tools.nodes import NodeDirectory
from .container import Container

CONFIG, DATA, LOGS = "/etc/rabbitmq", "/var/lib/rabbitmq", "/var/log/rabbitmq"
SECRETS = "/run/secrets"
ENTRYPOINT = "docker-entrypoint.sh"
"""The entry script of RabbitMQ's image, to which many scripts hand over."""
_TOOL_FOLDERS = r"/(?:usr|usr/local|(?:opt|usr/lib)/rabbitmq)/s?bin/"
_PATH_START, _PATH_END = r"""(?<![\w./~})])(?<![\w})]["'])""", r"(?![\w.-])"
_HOST_SETTING = r"(?i:(?<!v)(?<!virtual_)host(?:name)?)(?:=|:-)"
_BEFORE_HOST = rf"""://|@|(?:{_HOST_SETTING}|--host(?:name)? | -H |nc -\w+ )["']?"""
_AFTER_HOST = r"(?![\w.@-]|:[^\s/@]*@)"
"""The contexts of a host name. The usual name, `rabbitmq`, is also a usual user name."""
_HAS_PATHS = re.compile(r".*\.(sh|bash|conf|config)(\.\w+)?")
_MAY_CHANGE = re.compile(rf"{_HAS_PATHS.pattern}|.*\.json|enabled_plugins|conf\.d")


class ContainerFiles:
    """Maps RabbitMQ's directories and the targets of `--copy` to paths below `root`.

    Every method raises `OptionError` or `OSError`.
    """

    def __init__(self, root: Path, tools: Path, container: Container) -> None:
        self._root, self._tools = root, tools
        self._copies = {each.target: each.source for each in container.mounts}
        host = "|".join(map(re.escape, container.host_names))
        paths = "|".join(map(re.escape, [*self._copies, CONFIG, DATA, LOGS]))
        # A script may build a copied file's path from its directory. A bare name may be a vhost.
        for folder in {each for path in self._copies for each in PurePosixPath(path).parents}:
            if str(folder) == SECRETS or not os.path.lexists(folder):
                paths += "|{0}(?=/)|(?<=cd ){0}".format(re.escape(str(folder)))
        self._host = host and rf"({_BEFORE_HOST})(?:{host}){_AFTER_HOST}"
        names = "|".join(map(re.escape, [*TOOLS, ENTRYPOINT]))
        self._path = re.compile(rf"{_PATH_START}(?:{paths}|{_TOOL_FOLDERS}({names})){_PATH_END}")

    def relocate(self, text: str) -> str:
        """Replace the container's paths and host name in a script, configuration or variable."""

        def local(match: re.Match[str]) -> str:
            if shlex.quote(root := self._root.as_posix()) != root:
                raise OptionError(f"a shell would split {root}; set TMPDIR to a simpler path")
            return (self._tools / match[1]).as_posix() if match[1] else root + match[0]

        if self._host:
            text = re.sub(self._host, r"\1localhost", text)
        return self._path.sub(local, text)

    def populate(self, config: Path | None) -> Path:
        """Create the files, given RabbitMQ's configuration, and return the new `--config`."""
        for each in (CONFIG, f"{DATA}/mnesia", LOGS):
            self._local(each).mkdir(parents=True)
        self._local(f"{LOGS}/{NodeDirectory('').name}.log").touch()  # for a final `tail -f`
        (self._tools / ENTRYPOINT).write_bytes(b'#!/bin/sh\nexec "$@"\n')
        (self._tools / ENTRYPOINT).chmod(0o755)
        if config is not None:
            self._mirror(config if config.is_dir() else config.parent, self._local(CONFIG))
        for target, source in sorted(self._copies.items()):  # directories before their files
            self._copy(source, self._local(target))
        return self._local(CONFIG) / ("" if config is None or config.is_dir() else config.name)

    def copy_script(self, script: Path) -> Path:
        """Return a relocated copy of a script, which has the same files next to it."""
        if script.is_relative_to(self._root):
            return script
        folder = Path(tempfile.mkdtemp(prefix="script-", dir=self._root))
        self._mirror(script.parent, folder)
        self._copy(script, folder / script.name, is_script=True)
        return folder / script.name

    def _local(self, path: str) -> Path:
        return self._root / path.lstrip("/")

    def _mirror(self, source: Path, target: Path) -> None:
        """Copy the scripts and settings in a directory, and link the rest, which may be large."""
        for each in source.absolute().iterdir():
            if os.name == "nt" or (_MAY_CHANGE.fullmatch(each.name) and os.access(each, os.R_OK)):
                self._copy(each, target / each.name)
            else:
                (target / each.name).symlink_to(each)

    def _copy(self, source: Path | bytes, target: Path, is_script: bool = False) -> None:
        if isinstance(source, bytes):
            content, source = source, self._root.with_name("content")
            source.write_bytes(content)
        self._make_folder(target if source.is_dir() else target.parent)
        if source.is_dir():
            for each in source.iterdir():
                self._copy(each, target / each.name)
            return
        target.unlink(missing_ok=True)
        shutil.copyfile(source, target)
        with target.open("rb") as file:
            start = file.read(1024)
        is_text = is_script or start.startswith(b"#!") or _HAS_PATHS.fullmatch(target.name)
        if is_text and b"\0" not in start:
            text = self.relocate(target.read_bytes().decode(errors="surrogateescape"))
            target.write_bytes(text.encode(errors="surrogateescape"))
        target.chmod(0o755)

    def _make_folder(self, folder: Path) -> None:
        """Create a directory. Links on its path are replaced, as they lead to the user's files."""
        if folder != self._root:
            self._make_folder(folder.parent)
        if folder.is_symlink():
            source = folder.readlink()
            folder.unlink()
            folder.mkdir()
            self._mirror(source, folder)
        folder.mkdir(exist_ok=True)
