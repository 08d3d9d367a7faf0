"""Where the settings of `minibroker serve` come from: the command line, the environment, a file.

The command line wins over the environment, that over the file, that over the default.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ..common.advice import meant, nearest
from ..common.userfiles import expanded, read_text
from ..server.settings import LISTEN, OPTIONS, USER, Option, OptionError
from .rabbitmq_conf import SAME, Configuration, read_configuration

PREFIX = "MINIBROKER_"
TABLES = {"listen": LISTEN, "users": USER}
"""Keys of the file that are no options: lists of tables, with their keys."""
KNOWN = {option.name: option for option in OPTIONS}
IN_BOTH = (*SAME, "handshake_timeout", "loopback_users", "max_connections")
OURS_ALONE = {*KNOWN, *TABLES} - {key.replace("_", "-") for key in IN_BOTH}
"""The keys that no `rabbitmq.conf` has."""
_OTHERS = re.compile(r"(SERVICE_(HOST|PORT)|PORT_\d+_|TEST_|URL$)")
"""Variables that Kubernetes makes for a service of our name, and those of this project's tests."""


def collect(given: Mapping[str, Any], environment: Mapping[str, str]) -> dict[str, Any]:
    """The value of each option, by name, and the lists of tables of the file.

    What is not said has its default, with --test that for tests. "notes" are texts to be logged.

    `given` has texts, or lists of them, of the command line, None where it has none; "config" is
    the file. Raises OptionError.
    """
    config = given.get("config") or environment.get(f"{PREFIX}CONFIG")
    of_rabbitmq, content = _read(config, environment)
    tables = {
        name: [
            _table(each, name, str(config))
            for source in (content, of_rabbitmq.settings)
            for each in _tables(source.pop(name, []), name)
        ]
        for name in TABLES
    }
    for key in content:
        if key not in KNOWN:
            hint = meant(key, KNOWN) or "; see `minibroker serve --help`"
            raise OptionError(f"{config}: {key!r} is no option{hint}")
    # What is said of each option and where: the later source wins.
    said = {name: (value, f"{config}: {name}") for name, value in content.items()}
    said |= {name: (of_rabbitmq.settings[name], at) for name, at in of_rabbitmq.places.items()}
    for option in OPTIONS:
        variable = PREFIX + option.key.upper()
        if given.get(option.key) is not None:
            said[option.name] = given[option.key], f"--{option.name}"
        elif environment.get(variable):
            said[option.name] = _split(option, environment[variable]), variable
    values = {name: _value(KNOWN[name], *said[name]) for name in KNOWN if name in said}
    defaults: dict[str, Any] = {each.name: [] if each.several else each.default for each in OPTIONS}
    if values.get("test"):
        defaults |= {each.name: each.in_tests for each in OPTIONS if each.in_tests is not None}
    return defaults | values | tables | {"notes": of_rabbitmq.notes}


def _read(
    config: str | None, environment: Mapping[str, str]
) -> tuple[Configuration, dict[str, Any]]:
    """What is said in RabbitMQ's words, in files and the environment, and in our TOML."""
    try:
        if config and _is_of_rabbitmq(expanded(config)):
            return read_configuration(expanded(config), environment), {}
        return read_configuration(None, environment), _toml(config) if config else {}
    except OSError as error:
        raise OptionError(f"{config} cannot be read: {error.strerror or error}") from None


def _is_of_rabbitmq(path: str) -> bool:
    """A directory or a `.conf` is, unless that is TOML with a key that only we have."""
    if not path.endswith(".conf") or Path(path).is_dir():
        return Path(path).is_dir()
    try:
        keys = [key for key, value in _toml(path).items() if not isinstance(value, dict)]
    except OptionError:
        return True
    return OURS_ALONE.isdisjoint(keys)


def _split(option: Option, text: str) -> str | list[str]:
    """A variable as the command line would have it: several values have commas between them."""
    if not option.several:
        return text
    if option.name == "user":  # what has no colon is the rest of a password with a comma
        return re.split(r",\s*(?=[^,]*:)", text)
    return [each.strip() for each in text.split(",") if each.strip()]


def _value(option: Option, said: object, where: str) -> Any:
    if not option.several:
        return _parsed(option, said, where)
    return [_parsed(option, each, where) for each in (said if isinstance(said, list) else [said])]


def _parsed(option: Option, value: object, where: str) -> Any:
    if option.flag and isinstance(value, bool):
        return value
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise OptionError(f"{where}: {value!r} is neither a text nor a number")
    try:
        return option.parse(str(value))
    except ValueError as error:
        shown = "***" if option.name == "user" else repr(str(value))
        raise OptionError(f"{where}: {shown}: {error}") from None


def _toml(path: str) -> dict[str, Any]:
    try:
        content = tomllib.loads(read_text(path))
    except ValueError as error:  # what is no TOML, and no text
        raise OptionError(f"{path} is no TOML: {error}") from None
    return _with_dashes(content, path)


def _with_dashes(table: dict[str, Any], where: str) -> dict[str, Any]:
    """A table with keys as options are named: a file may have `_` for `-`."""
    made: dict[str, Any] = {}
    for key, value in table.items():
        name = key.replace("_", "-")
        if name in made:
            raise OptionError(f"{where}: {name!r} stands there twice, with - and with _")
        made[name] = value
    return made


def _tables(tables: object, name: str) -> list[dict[str, Any]]:
    if not isinstance(tables, list) or not all(isinstance(each, dict) for each in tables):
        raise OptionError(f"{name!r} has to be tables: [[{name}]]")
    return tables


def _table(table: dict[str, Any], name: str, config: str) -> dict[str, Any]:
    keys = TABLES[name]
    made: dict[str, Any] = {}
    for key, value in _with_dashes(table, f"{config}: [[{name}]]").items():
        if key not in keys:
            raise OptionError(
                f"{config}: {key!r} is no key of [[{name}]]; there are {', '.join(keys)}"
            )
        where = f"{config}: [[{name}]] {key}"
        made[key] = _parsed(KNOWN[key], value, where) if key in KNOWN else value
    return made


def unread(environment: Mapping[str, str]) -> list[str]:
    """What to say of variables that look like options and are none."""
    known = ["CONFIG", *(option.key.upper() for option in OPTIONS)]
    found = [name.removeprefix(PREFIX) for name in sorted(environment) if name.startswith(PREFIX)]
    told = []
    for name in found:
        if name not in known and not _OTHERS.match(name):
            like = nearest(name, known)
            hint = "" if like is None else f"; did you mean {PREFIX}{like}?"
            told.append(f"{PREFIX}{name} in the environment is no option{hint}")
    return told
