"""A container on this machine: its private files, its programs and its environment."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path

from ...node.container_view import VARIABLE, ContainerView
from ...server.protocols import STANDARD_PORTS
from ..description import CONFIG, Container, Mount
from ..rabbitmq_tools.launchers import TOOLS, install_wrappers
from ..rabbitmq_tools.nodes import NodeDirectory
from ..server_process import ServerHost
from .container_files import LOGS, STANDARD_PATHS, ContainerFiles
from .relocation import Relocation

ENTRYPOINT = "docker-entrypoint.sh"
"""The entry script of RabbitMQ's image, to which many scripts hand over."""
DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
HOST_VARIABLES = re.compile(
    r"PATH|HOME|USER|LOGNAME|SHELL|PWD|TMPDIR|TE?MP|LANG(UAGE)?|PYTHONHOME|SSL_CERT_(FILE|DIR)"
    r"|(LC|LD|DYLD|OPENSSL|_?MINIBROKER)_.*"
)
"""Matches the variables that describe a machine, so that a container's values do not apply."""
_OTHER_LANGUAGE = re.compile(r"#!(?!.*\b(a|ba|da|k|z)?sh\b)")


class LocalContainer:
    """Provides a `Container` in a private directory. Methods raise `OptionError` or `OSError`.

    Args:
        container: The description. Its scripts are not used.
        server: The broker's host, in whose temporary directory the files are.
        view_file: The new file for the container's view. Its stem names the root directory.
        report: Receives the description of each replacement in a script or variable.
    """

    def __init__(
        self,
        container: Container,
        server: ServerHost,
        view_file: Path,
        report: Callable[[str], None],
    ) -> None:
        self._container, self.server, self._view_file = container, server, view_file
        self._mounts = [each for mount in container.mounts for each in _below_root(mount)]
        self.files = ContainerFiles(server.tools.resolve().with_name(view_file.stem))
        self._bin = self.files.root.with_suffix(".bin")
        self.view = ContainerView(
            root=self.files.root.as_posix(),
            config=str(self.files.local(CONFIG)),
            paths=[*STANDARD_PATHS, *(each.target for each in self._mounts)],
            host_names=[each.lower() for each in container.host_names],
            ready_file=str(server.ready_file),
            listeners=[(port, name, 0) for name, port in STANDARD_PORTS.items()],
            variables=container.variables,
            has_scripts=bool(container.scripts),
        )
        programs = {name: server.tools / name for name in TOOLS}
        programs |= {name: self._bin / name for name in (*install_wrappers(self._bin), ENTRYPOINT)}
        self._relocation = Relocation(self.view, programs, report)
        self._relocated: set[Path] = set()

    def populate(self, config: Path | None = None) -> None:
        """Create the files, given RabbitMQ's configuration."""
        self.files.populate(self._mounts, config)
        self.files.make_folder(logs := self.files.local(LOGS))
        if not os.path.lexists(log := logs / f"{NodeDirectory('').name}.log"):
            log.touch()  # for a final `tail -f`
        (self._bin / ENTRYPOINT).write_bytes(b'#!/bin/sh\nexec "$@"\n')
        (self._bin / ENTRYPOINT).chmod(0o755)

    def publish(self) -> None:
        """Make the view, or a change of it, available to the container's programs."""
        self.view.write(self._view_file)

    def is_mentioned(self, text: str) -> bool:
        """Return whether a script has a container's path, host name or entry script."""
        relocation = self._relocation
        return ENTRYPOINT in text or relocation.has_address(text) or bool(relocation.paths_in(text))

    def relocate_argument(self, program: str, previous: str, word: str) -> str:
        """Return a program's argument for this machine, given the argument before it."""
        option = previous if re.fullmatch(r"-[\w-]+", previous) else ""
        line = self.relocate(f"{shlex.join([program, option, word])} ")
        return shlex.split(line)[-1]

    def relocate(self, text: str, is_shell: bool = True) -> str:
        """Return a command or a script's text for this machine."""
        return self._relocation.apply(text, is_shell)

    def relocate_script(self, script: Path) -> None:
        """Adapt a script in the private directory to this machine, unless that was done."""
        script = script.resolve()
        if script.is_relative_to(self.files.root) and script not in self._relocated:
            self._relocated.add(script)
            if b"\0" not in (content := script.read_bytes())[:1024]:
                text = content.decode(errors="surrogateescape")
                text = self.relocate(text, is_shell=not _OTHER_LANGUAGE.match(text))
                script.write_bytes(text.encode(errors="surrogateescape"))

    def relocate_scripts(self) -> None:
        """Adapt all copied scripts, because one script may call another."""
        for each in self.files.new_scripts():
            self.relocate_script(each)

    def folder(self, path: str) -> Path:
        """Return a private directory for a path in the container, and create it if necessary."""
        self.files.make_folder(folder := self.files.local(f"/{path.lstrip('/')}"))
        return folder

    def broker_environment(self) -> dict[str, str]:
        """Return the broker's environment. It reads the container's other variables in the view."""
        own = self._container.variables
        return self._environment({name: own[name] for name in own if name.startswith("RABBITMQ_")})

    def script_environment(self) -> dict[str, str]:
        """Return a script's environment, without the stand-in tools."""
        own = self._container.variables
        inner = f"{own.get('PATH', '')}:{DEFAULT_PATH}".split(":")
        folders = [self.files.local(each) for each in inner if each.startswith("/")]
        path = [*map(str, dict.fromkeys(filter(Path.is_dir, folders))), str(self._bin)]
        variables = {name: own[name] for name in own if not HOST_VARIABLES.fullmatch(name)}
        return self._environment(variables) | {"PATH": os.pathsep.join(path + os.get_exec_path())}

    def _environment(self, variables: Mapping[str, str]) -> dict[str, str]:
        host = dict(os.environ)
        inherited = {name: host.pop(name) for name in list(host) if name.startswith("RABBITMQ_")}
        own = {**({} if self._container.is_complete else inherited), **variables}
        for name, value in own.items():
            is_name = re.search(r"(PASS(WORD)?|USER(NAME)?|VHOSTS?|COOKIE|_ARGS)$", name)
            is_kept = is_name and name.startswith("RABBITMQ_")
            text = value if is_kept else self.relocate(f"{name}={value}", False).partition("=")[2]
            host[name] = text
        return host | {VARIABLE: str(self._view_file)}

    def find_program(self, name: str, directory: Path, path: str) -> Path | None:
        """Return the file that a container would run, given its working directory and `PATH`."""
        if "/" not in name:
            return Path(found) if (found := shutil.which(name, path=path)) else None
        return file if (file := directory / name).is_file() else None


def _below_root(mount: Mount) -> list[Mount]:
    """Split a mount at `/`, because all other paths stay on this machine."""
    if mount.target != "/" or isinstance(mount.source, bytes):
        return [mount]
    return [Mount(each, f"/{each.name}") for each in mount.source.iterdir()]
