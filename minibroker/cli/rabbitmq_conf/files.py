"""Finds and reads the files and environment variables that make up a RabbitMQ configuration."""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from ...common.userfiles import read_text
from ...server.settings import OptionError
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
    "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "RABBITMQ_SERVER_ERL_ARGS", "RABBITMQ_SERVER_START_ARGS",
)  # fmt: skip
ERLANG_RESTRICTION = re.compile(
    r"auth_(backends|mechanisms)|anonymous|loopback|default_(user|pass|perm)|definitions|listener"
    r"|^(ssl|tcp)_(options|config)|ssl_cert|credential_validator|proxy_protocol|connection_max"
    r"|max_connections|default_limits|basic_auth|^authentication|restrictions|^rabbitmq_trust_store"
)
"""Matches the names of the Erlang application settings that can restrict access."""
_ERLANG_SETTING = re.compile(
    r"""%.*+ | "(?:[^"\\]++|\\.)*+"? | \{\s*+loopback_users\s*+,\s*+\[\s*+\]
    | \{\s*+'?(\w++)'?\s*+,""",
    re.VERBOSE,
)
"""Captures the name in `{name, Value}`. Skips comments, strings and empty `loopback_users`."""
_ERLANG_ARGUMENT = re.compile(r"(?<!\S)-rabbit\w*+\s++(?!loopback_users\s++\[\])(\w++)")
_ASSIGNMENT = re.compile(
    r"""^[ \t]*+(?:export[ \t]++)?(?:RABBITMQ_)?(\w++)=(?:"([^"\n]*+)"|'([^'\n]*+)'|(\S*+))""",
    re.MULTILINE,
)
"""A line of `rabbitmq-env.conf`, which is a shell script."""


@dataclass(slots=True)
class Sources:
    """The contents of a RabbitMQ configuration."""

    entries: dict[str, Entry] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The non-empty `RABBITMQ_*` variables. Without a configuration file, there are none."""
    plugins: Entry | None = None
    """The enabled plugins, separated by spaces, or `None` if the configuration has no list."""
    notes: list[str] = field(default_factory=list)
    """Warnings about files that are not read."""


def read_sources(path: str | None, environment: Mapping[str, str]) -> Sources:
    """Read the configuration in a file or directory, or with `None` only the environment.

    Raises:
        OSError: A file cannot be read.
        OptionError: A file is invalid, or restricts access in a form that MiniBroker cannot read.
    """
    sources = Sources() if path is None else _read_files(Path(path), environment)
    variables = {**sources.variables, **{key: each for key, each in environment.items() if each}}
    for name in variables:
        # Without a configuration file, the TLS variables probably belong to a client.
        if REMOVED_VARIABLES.fullmatch(name) and (path is not None or name.endswith("_FILE")):
            raise OptionError(
                f"{name} is not supported, as in RabbitMQ's container image; unset it, and use "
                "the corresponding key in rabbitmq.conf"
            )
    for name, key in VARIABLES.items():
        if name in variables:
            sources.entries[key] = Entry(variables[name], f"{name} in the environment")
    # RabbitMQ ignores an empty variable, but a password that is missing must not become `guest`.
    user, password = (environment.get(f"RABBITMQ_DEFAULT_{each}") for each in ("USER", "PASS"))
    if password == "" and (user != "" or "default_user" in sources.entries):
        empty = Entry("", "RABBITMQ_DEFAULT_PASS in the environment")
        sources.entries.setdefault("default_pass", empty)
    return sources


def _read_files(path: Path, environment: Mapping[str, str]) -> Sources:
    folder = path if path.is_dir() else path.parent
    variables = _variables(folder, environment)
    sources = Sources(variables=variables, plugins=_plugins(folder, variables))
    main = variables.get("RABBITMQ_CONFIG_FILE", str(folder / "rabbitmq"))
    main = main.removesuffix(".conf").removesuffix(".config")
    erlang = [Path(variables.get("RABBITMQ_ADVANCED_CONFIG_FILE", folder / "advanced.config"))]
    if path.is_dir():
        erlang.append(Path(f"{main}.config"))
        is_required = "RABBITMQ_CONFIG_FILE" in variables and not erlang[-1].exists()
        files = [Path(f"{main}.conf")] if is_required or os.path.lexists(f"{main}.conf") else []
        files += _additional(folder, variables)
    else:
        files = [path]
        if (folder / "conf.d").is_dir():
            sources.notes.append(f"{folder / 'conf.d'} is ignored; --config {folder} reads it")
    for file in files:
        sources.entries |= parse(_read(file), str(file))
    substitute(sources.entries, environment)
    for file in filter(os.path.lexists, erlang):
        _check_erlang(str(file), _ERLANG_SETTING.findall(_read(file)))
        sources.notes.append(
            f"{file} is ignored: move its settings to rabbitmq.conf, which supports most of them"
        )
    for name in ERLANG_ARGUMENTS:
        _check_erlang(name, _ERLANG_ARGUMENT.findall(variables.get(name, "")))
    return sources


def _read(file: Path) -> str:
    try:
        return read_text(file)
    except ValueError as error:
        raise OptionError(f"{file}: {error}") from None


def _variables(folder: Path, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the `RABBITMQ_*` variables of `rabbitmq-env.conf`, overridden by the environment."""
    file = Path(environment.get("RABBITMQ_CONF_ENV_FILE") or folder / "rabbitmq-env.conf")
    lines = _ASSIGNMENT.findall(_read(file)) if os.path.lexists(file) else []
    found = [
        *((f"RABBITMQ_{name}", "".join(value)) for name, *value in lines),
        *environment.items(),
    ]
    return {name: value for name, value in found if value and name.startswith("RABBITMQ_")}


def _additional(folder: Path, variables: Mapping[str, str]) -> list[Path]:
    pattern = variables.get("RABBITMQ_CONFIG_FILES")
    if pattern is None:
        # `glob` would skip a directory that cannot be read.
        found = (folder / "conf.d").iterdir() if os.path.lexists(folder / "conf.d") else ()
        return sorted(file for file in found if file.name.endswith(".conf"))
    if Path(pattern).is_dir():
        return sorted(filter(Path.is_file, Path(pattern).iterdir()))
    return sorted(map(Path, glob.glob(pattern)))  # noqa: PTH207 -- the pattern is absolute


def _plugins(folder: Path, variables: Mapping[str, str]) -> Entry | None:
    location = "RABBITMQ_ENABLED_PLUGINS"
    text = variables.get(location)
    if text is None:
        location = variables.get("RABBITMQ_ENABLED_PLUGINS_FILE", str(folder / "enabled_plugins"))
        if not os.path.lexists(location):
            return None
        text = re.sub(r"%.*", "", _read(Path(location)))
    return None if text == "ALL" else Entry(" ".join(re.findall(r"\w+", text)), location)


def _check_erlang(source: str, names: list[str]) -> None:
    """Raise `OptionError` if one of these Erlang settings can restrict access."""
    if name := next(filter(ERLANG_RESTRICTION.search, names), None):
        raise OptionError(
            f"{source}: {name} can restrict access, but MiniBroker does not read Erlang terms; "
            "move the setting to rabbitmq.conf"
        )
