"""The arguments of `minibroker up` in the project's record, for `restart` and a second `up`."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import chdir, contextmanager
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any

from ...admin.projects import Project, folder_name
from ...container.project.fingerprint import OPTION_VARIABLES
from ...container.setup.run_broker import serve_options
from ...node.option_table import OPTIONS
from .. import make_parser, setup_options
from .settings import Settings

KEEP_LOGIN = "--keep-login"
"""Replaces `--user`, whose users are in the data directory by the time of a restart."""


@dataclass(frozen=True, slots=True)
class StoredCommand:
    """A command line without its passwords, and the circumstances of its start."""

    words: list[str]
    omitted: list[str]
    """The options that are required to repeat the start, but may contain a password."""
    key: str
    """The hash of the whole command line."""
    directory: str
    shell_directory: str | None
    """`PWD`, which a Compose file may use."""
    variables: list[str]
    """The names of the shell's variables that may have had an effect."""
    service: str
    hashes: dict[str, Any]
    """The `Fingerprint` of the settings and files."""
    scripts: list[str | None]
    """The hashes of the scripts to which the user has consented."""

    @classmethod
    def of(cls, given: Mapping[str, Any], settings: Settings, key: str) -> StoredCommand:
        """Describe the start of this process."""
        secrets = [each for each in OPTIONS if each.secret and given[each.key]]
        scripts = [each for each in given["init"] if os.path.exists(each)]  # noqa: PTH110 -- `Path` raises for a long command
        omitted = [f"--{each.name}" for each in secrets if each.name != "user"]
        public = {**given, **{each.key: None for each in secrets}, "init": scripts}
        public["keep_login"] = given["keep_login"] or given["user"]
        container = settings.container
        prefixes = ("COMPOSE_",) if container.is_complete else ("COMPOSE_", "RABBITMQ_")
        used = {*OPTION_VARIABLES, *container.used_variables}
        return cls(
            words=to_words(public),
            omitted=omitted + ["--init COMMAND"] * (scripts != given["init"]),
            key=key,
            directory=str(Path.cwd()),
            shell_directory=os.environ.get("PWD"),
            variables=[each for each in os.environ if each in used or each.startswith(prefixes)],
            service=container.service,
            hashes=settings.fingerprint.hashes,
            scripts=[each for _, each in settings.fingerprint.scripts()],
        )

    @classmethod
    def last_of(cls, project: Project) -> StoredCommand:
        """Return the command of a project's last successful start."""
        return cls(**{each.name: project.command[each.name] for each in fields(cls)})

    @property
    def has_secrets(self) -> bool:
        """Whether the command line has parts that neither `words` nor `hashes` describe."""
        return bool(self.omitted) or KEEP_LOGIN in self.words

    def new_option_variables(self, settings: Settings) -> list[str]:
        """Return the `MINIBROKER_*` variables that were unset or had other values at the start."""
        now = settings.fingerprint.hashes["options"]
        earlier = self.hashes.get("options", {it: now.get(it) for it in self.variables})
        return [name for name in now if now[name] != earlier.get(name)]

    @contextmanager
    def repeated(self) -> Iterator[dict[str, Any]]:
        """Enter the directory of the start, and yield the parsed arguments. Raises `OSError`."""
        own = os.environ.get("PWD")
        with chdir(self.directory):
            _set_shell_directory(self.shell_directory)
            try:
                yield vars(make_parser().parse_args(["up", *self.words]))
            finally:
                _set_shell_directory(own)


def _set_shell_directory(path: str | None) -> None:
    if path is None:
        os.environ.pop("PWD", None)
    else:
        os.environ["PWD"] = path


def to_words(given: Mapping[str, Any]) -> list[str]:
    """Convert the parsed arguments of `up` back into a command line."""
    words = [*setup_options.to_words(given), *serve_options(given)]
    words += [f"--env-file={each}" for each in given["env_file"] or ()]
    words += [KEEP_LOGIN] if given["keep_login"] else []
    return words + (["--", given["rabbitmq_service"]] if given["rabbitmq_service"] else [])


def key_of(given: Mapping[str, Any]) -> str:
    """Identify a command line without storing it. The service's name alone is not an option."""
    return folder_name("", *to_words({**given, "rabbitmq_service": None}))
