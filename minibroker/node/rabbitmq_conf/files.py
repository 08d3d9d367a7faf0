"""Finds and reads the files and environment variables that make up a RabbitMQ configuration."""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import filterfalse
from pathlib import Path

from ...common.userfiles import read_text
from ..container_view import ContainerView
from ..option_error import OptionError
from . import bitnami, erlang
from .bitnami import BitnamiVariables
from .directory import Directory
from .syntax import Entry, parse, substitute

VARIABLES = {
    "RABBITMQ_DEFAULT_PASS": "default_pass",
    "RABBITMQ_DEFAULT_USER": "default_user",
    "RABBITMQ_DEFAULT_VHOST": "default_vhost",
}
"""Environment variables, and the keys that they override."""
REMOVED_VARIABLES = re.compile(
    r"RABBITMQ_(DEFAULT_(USER|PASS)_FILE"
    r"|(MANAGEMENT_)?SSL_(CACERTFILE|CERTFILE|KEYFILE|DEPTH|VERIFY|FAIL_IF_NO_PEER_CERT))"
)
"""Variables that restricted access in old RabbitMQ images. Current images do not start with one."""
ERLANG_ARGUMENTS = (
    "RABBITMQ_SERVER_ERL_ARGS", "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "RABBITMQ_SERVER_START_ARGS",
)  # fmt: skip
"""The variables that make up the Erlang command line, in its order. The last value wins."""
FILE_VARIABLES = ("RABBITMQ_CONFIG_FILE", "RABBITMQ_CONFIG_FILES", "RABBITMQ_ADVANCED_CONFIG_FILE")
BITNAMI_ADDITIONS = "custom.conf"
"""The file whose keys Bitnami's image adds to those from its variables."""
_PATH_KEY = re.compile(r"(load_definitions|local\.path|certfile|keyfile)$")
_ASSIGNMENT = re.compile(
    r"""^[ \t]*+(?:export[ \t]++)?(?:RABBITMQ_)?(\w++)=
    (?: "((?:[^"\\]++|\\.)*+)" | '([^']*+)' | (\S*+) )""",
    re.MULTILINE | re.VERBOSE | re.DOTALL,
)
"""A line of `rabbitmq-env.conf`, which is a shell script."""


@dataclass(slots=True)
class Sources:
    """The contents of a RabbitMQ configuration."""

    entries: dict[str, Entry] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The non-empty `RABBITMQ_*` variables. Without a configuration file, there are none."""
    plugins: Entry | None = None
    """The text that lists the enabled plugins, or `None` if the configuration has no list."""
    notes: list[str] = field(default_factory=list)
    """Warnings about settings that have no key."""
    directory: Directory | None = None
    bitnami: BitnamiVariables | None = None
    """The variables of Bitnami's image, if they apply."""


def read_sources(
    path: str | None, environment: Mapping[str, str], is_bitnami: bool | None = None
) -> Sources:
    """Read the configuration in a file or directory, or with `None` only the environment.

    Raises:
        OSError: A file cannot be read.
        OptionError: A file is invalid, or restricts access in a form that MiniBroker cannot read.
    """
    view = ContainerView.current(environment)
    original, local_path = view.original, view.local_path
    others = {key: it for key, it in view.variables.items() if not key.startswith("RABBITMQ_")}
    environment = {key: original(it) for key, it in {**others, **environment}.items()}
    directory = None if path is None else Directory(Path(path), local_path, view.has_scripts)
    sources = Sources(directory=directory)

    def locate(name: str) -> Path:
        return directory.locate(name) if directory else Path(local_path(name))

    def find_file(name: str) -> Path:
        return directory.use(locate(name)) if directory else locate(name)

    if bitnami.is_evident(environment) if is_bitnami is None else is_bitnami:
        sources.bitnami = BitnamiVariables(environment, find_file)
        sources.entries = sources.bitnami.entries()
    if path is not None:
        _read_files(sources, Path(path), environment, original)
    variables = {**sources.variables, **{key: each for key, each in environment.items() if each}}
    sources.plugins = _plugins(directory, variables, local_path)
    if sources.plugins is not None:
        sources.plugins.location = original(sources.plugins.location)
    for name in ERLANG_ARGUMENTS:
        settings, flags = erlang.read_arguments(variables.get(name, ""), name)
        _overlay(sources, settings, name, flags)
    if sources.directory is None:
        unread = [name for name in FILE_VARIABLES if name in variables]
        sources.notes += [f"{name} has no effect without --config DIRECTORY" for name in unread]
    _resolve_values(sources.entries, original, locate)
    _override_default_user(sources, variables, environment)
    if sources.bitnami is not None:
        _apply_bitnami(sources, sources.bitnami)
        return sources
    _reject_removed_variables(variables, has_files=path is not None)
    if is_bitnami is None:
        sources.notes += bitnami.ignored_variables(environment, sources.entries)
    return sources


def _apply_bitnami(sources: Sources, variables: BitnamiVariables) -> None:
    """Apply the variables that do not become keys of `rabbitmq.conf`."""
    sources.plugins = sources.plugins or variables.plugins()
    sources.notes += variables.notes()
    if port := variables.get("NODE_PORT_NUMBER").value:
        sources.variables = {"RABBITMQ_NODE_PORT": port, **sources.variables}


def _reject_removed_variables(variables: Mapping[str, str], has_files: bool) -> None:
    for name in variables:
        # Without a configuration file, the TLS variables probably belong to a client.
        if REMOVED_VARIABLES.fullmatch(name) and (has_files or name.endswith("_FILE")):
            raise OptionError(
                f"{name} is not supported, as in RabbitMQ's container image since 3.9; unset it, "
                "and use the corresponding key in rabbitmq.conf, or pass --bitnami for Bitnami's "
                "image"
            )


def _override_default_user(
    sources: Sources, variables: Mapping[str, str], environment: Mapping[str, str]
) -> None:
    for name, key in VARIABLES.items():
        if name in variables:
            sources.entries[key] = Entry(variables[name], f"{name} in the environment")
    # RabbitMQ ignores an empty variable, but a password that is missing must not become `guest`.
    user, password = (environment.get(f"RABBITMQ_DEFAULT_{each}") for each in ("USER", "PASS"))
    if password == "" and (user != "" or "default_user" in sources.entries):
        empty = Entry("", "RABBITMQ_DEFAULT_PASS in the environment")
        sources.entries.setdefault("default_pass", empty)


def _read_files(
    sources: Sources, path: Path, environment: Mapping[str, str], shown: Callable[[str], str]
) -> None:
    """Read the settings. `shown` converts a temporary copy's path to the container's."""
    directory = sources.directory
    assert directory is not None
    sources.variables = variables = _variables(directory, environment)
    main = _main_file(directory, variables) if directory.is_complete else path
    files = _additional(directory, variables) if directory.is_complete else []
    if main is None:
        _note_missing_file(sources, "RABBITMQ_CONFIG_FILE")
    if sources.bitnami is not None:
        if main is not None and main.name != BITNAMI_ADDITIONS:
            sources.entries.clear()
            text = "replaces the settings from the variables, as in Bitnami's image"
            sources.notes.append(f"{main} {text}; name it {BITNAMI_ADDITIONS} to add to them")
        if os.path.lexists(additions := directory.path / BITNAMI_ADDITIONS):
            files.insert(0, additions)
    if main is not None and main.suffix.lower() == ".config":
        advanced = main  # as in RabbitMQ, it replaces both `rabbitmq.conf` and `advanced.config`
    else:
        advanced = _file(
            directory, variables.get("RABBITMQ_ADVANCED_CONFIG_FILE"), "advanced.config"
        )
        files = files if main is None else [main, *files]
    entries: dict[str, Entry] = {}
    for file in filterfalse(directory.skips, files):
        entries |= parse(_read(directory.use(file)), shown(str(file)))
    substitute(entries, environment)
    sources.entries |= entries
    if (advanced is main or os.path.lexists(advanced)) and not directory.skips(advanced):
        settings = erlang.read_file(_read(directory.use(advanced)), shown(str(advanced)))
        _overlay(sources, settings, shown(str(advanced)), [])
    else:
        _note_missing_file(sources, "RABBITMQ_ADVANCED_CONFIG_FILE")


def _note_missing_file(sources: Sources, variable: str) -> None:
    """Warn if a variable is set although its file is missing. RabbitMQ starts without the file."""
    if name := sources.variables.get(variable):
        sources.notes.append(f"{variable} has no effect, because {name} does not exist")


def _main_file(directory: Directory, variables: Mapping[str, str]) -> Path | None:
    """Return `rabbitmq.config`, or else `rabbitmq.conf`, or the file that a variable names."""
    name = variables.get("RABBITMQ_CONFIG_FILE")
    suffixes = ("",) if name and name.endswith((".conf", ".config")) else (".config", ".conf")
    files = (_file(directory, name and name + each, f"rabbitmq{each}") for each in suffixes)
    return next(filterfalse(directory.skips, filter(_exists, files)), None)


def _exists(file: Path) -> bool:
    """Return whether a file exists. Raises `OSError` if its directory cannot be searched."""
    try:
        file.lstat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def _file(directory: Directory, name: str | None, default: str) -> Path:
    return directory.locate(name) if name else directory.path / default


def _overlay(
    sources: Sources, settings: list[erlang.Setting], source: str, ignored: list[str]
) -> None:
    if names := dict.fromkeys(ignored + erlang.overlay(sources.entries, settings, source)):
        sources.notes.append(f"{source}: not supported and without effect: {', '.join(names)}")


def _resolve_values(
    entries: Mapping[str, Entry], original: Callable[[str], str], locate: Callable[[str], Path]
) -> None:
    """Locate the values that are paths, and restore the others as a set-up script wrote them."""
    for key, entry in entries.items():
        entry.value = original(entry.value)
        if _PATH_KEY.search(key) and entry.value.startswith("/"):
            found = locate(entry.value)
            entry.value = entry.value if found == Path(entry.value) else str(found)


def _read(file: Path) -> str:
    try:
        return read_text(file)
    except ValueError as error:
        raise OptionError(f"{file}: {error}") from None


def _variables(directory: Directory, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the `RABBITMQ_*` variables of `rabbitmq-env.conf`, overridden by the environment."""
    file = _file(directory, environment.get("RABBITMQ_CONF_ENV_FILE"), "rabbitmq-env.conf")
    exists = os.path.lexists(file) and not directory.skips(file)
    lines = _ASSIGNMENT.findall(_read(directory.use(file))) if exists else []
    found = [
        (f"RABBITMQ_{name}", re.sub(r'\\(["\\$`])|\\\n', r"\1", double_quoted) + "".join(other))
        for name, double_quoted, *other in lines
    ]
    found += environment.items()
    return {name: value for name, value in found if value and name.startswith("RABBITMQ_")}


def _additional(directory: Directory, variables: Mapping[str, str]) -> list[Path]:
    pattern = variables.get("RABBITMQ_CONFIG_FILES")
    if pattern is None:
        # `glob` would skip a directory that cannot be read.
        folder = directory.path / "conf.d"
        found = list(folder.iterdir()) if os.path.lexists(folder) else []
        if not found:
            directory.use(folder)
        return sorted(file for file in found if file.name.endswith(".conf"))
    path = directory.locate(pattern)
    if path.is_dir():
        return sorted(filter(Path.is_file, path.iterdir()))
    if not os.path.lexists(path):
        path = directory.locate(path.parent.as_posix()) / path.name
    return sorted(map(Path, glob.glob(str(path))))  # noqa: PTH207 -- the pattern is absolute


def _plugins(
    directory: Directory | None, variables: Mapping[str, str], local_path: Callable[[str], str]
) -> Entry | None:
    location = "RABBITMQ_ENABLED_PLUGINS"
    text = variables.get(location)
    if text is None:
        name = variables.get("RABBITMQ_ENABLED_PLUGINS_FILE", "")
        if directory is not None:
            name = str(directory.use(_file(directory, name, "enabled_plugins")))
        name = local_path(name)
        if not os.path.lexists(name) or (directory and directory.skips(Path(name))):
            return None
        location, text = name, _read(Path(name))
    return None if text == "ALL" else Entry(text, location)
