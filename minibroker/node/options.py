"""Collects the settings of `minibroker serve` from the command line, environment and file.

The precedence is: command line, then environment, then configuration file, then default.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields, replace
from pathlib import Path
from typing import Any, NamedTuple

from ..common.advice import closest_match, did_you_mean
from ..common.text_values import split_commas
from ..common.userfiles import expand_home, parse_toml, read_text
from ..model.profile import NEWEST, get_profile
from ..server.protocols import AMQP, MANAGEMENT, PROTOCOLS, WEB_MQTT, ListenerProtocol
from ..server.settings import MECHANISMS, ServerSettings
from .accounts import accounts_of
from .config import ListenerConfig, Origin, ServeConfig
from .container_view import ContainerView
from .listener_options import ListenerOptions, from_table
from .option_error import OptionError
from .option_table import INVALID_PID, LISTEN, OPTIONS, PROFILE_SETTINGS, USER, Option
from .rabbitmq_conf import SHARED_KEYS, Configuration, translate
from .rabbitmq_conf.files import Sources, read_sources
from .rabbitmq_conf.listeners import management_bypasses_web_mqtt_port

PREFIX = "MINIBROKER_"
TABLES = {"listen": LISTEN, "users": USER}
"""The arrays of tables that the configuration file may contain, with their valid keys."""
KNOWN = {option.name: option for option in OPTIONS}
MINIBROKER_ONLY_KEYS = {*KNOWN, *TABLES} - {key.replace("_", "-") for key in SHARED_KEYS}
"""Keys that never appear in a `rabbitmq.conf`, and so identify a file as MiniBroker's TOML."""
MISSPELLING_SIMILARITY = 0.85
"""Less similar names, such as `MINIBROKER_PASSWORD`, may be an application's own variables."""
_PLAIN_FIELDS = {each.name for each in fields(ServeConfig)} - {"profile"}
_IGNORED_VARIABLES = re.compile(r"(SERVICE_(HOST|PORT)|PORT_\d+_|TEST_|URL$)")
"""Variables that Kubernetes sets for a service named `minibroker`, and our own non-option ones."""


def collect(given: Mapping[str, Any], environment: Mapping[str, str]) -> ServeConfig:
    """Merge all sources of settings.

    An option that is not set has its default, or its test default with `--test`.

    Args:
        given: The command-line values: strings or lists of strings, `None` for an option that was
            not given. "config" is the path of the configuration file.
        environment: The environment variables.

    Raises:
        OptionError: A key or value is invalid, the file cannot be read, or it has a restriction
            that MiniBroker cannot enforce.
    """
    path = given.get("config") or environment.get(f"{PREFIX}CONFIG")
    sources, content = _read(path, environment, given)
    problem: OptionError | None = None
    for without in _fallbacks(sources):
        try:
            config = _merge(translate(sources, without), content, path, given, environment)
        except OptionError as error:
            problem = error
            continue
        if problem is not None:
            if any(map(config.serves, without)):  # an option asks for the service
                break
            config.notes.append(f"{without[0].short_title} is off: {problem}")
        return config
    assert problem is not None
    raise problem


def _fallbacks(sources: Sources) -> Iterator[list[ListenerProtocol]]:
    """Yield the protocols to omit from a RabbitMQ configuration: first none, then ever more."""
    yield []
    for each in reversed(PROTOCOLS):
        if each.is_optional and any(key.startswith(each.section) for key in sources.entries):
            yield [each, *(other for other in PROTOCOLS if other.carries is each)]


def _merge(
    rabbitmq: Configuration,
    toml: Mapping[str, Any] | None,
    path: str | None,
    given: Mapping[str, Any],
    environment: Mapping[str, str],
) -> ServeConfig:
    content = dict(toml or {})
    listen, users = (
        [_table(each, name, f"{path}: [[{name}]]") for each in _tables(content.pop(name, []), name)]
        for name in TABLES
    )
    for key in content:
        if key not in KNOWN:
            hint = did_you_mean(key, KNOWN) or "; see `minibroker serve --help`"
            raise OptionError(f"{path}: unknown option {key!r}{hint}")
    # Later sources override earlier ones.
    translated = {
        name: _Raw(rabbitmq.settings[name], location, "rabbitmq")
        for name, location in rabbitmq.locations.items()
    }
    raw = translated | {name: _Raw(value, f"{path}: {name}") for name, value in content.items()}
    for option in OPTIONS:
        variable = PREFIX + option.key.upper()
        if given.get(option.key) is not None:
            raw[option.name] = _Raw(given[option.key], f"--{option.name}")
        elif environment.get(variable):
            raw[option.name] = _Raw(_split(option, environment[variable]), variable)
    values = _parse_all(raw)
    if "vhost" in translated:  # `--vhost` adds to RabbitMQ's default virtual host
        default_vhost = _value(KNOWN["vhost"], translated["vhost"])
        values["vhost"] = list(dict.fromkeys(values["vhost"] + default_vhost))
    origins: dict[str, Origin] = dict.fromkeys(KNOWN, "default")
    origins |= {name: each.origin for name, each in raw.items()}
    options = ListenerOptions(values, origins, rabbitmq.enabled, rabbitmq.settings.get("port"))
    listeners = _listeners(options, listen, rabbitmq)
    if values["web-mqtt"] is None and origins[WEB_MQTT.option] == "rabbitmq":
        values["web-mqtt"] = not management_bypasses_web_mqtt_port(listeners)
    overrides = {**rabbitmq.profile_changes, **_set_values(values, PROFILE_SETTINGS)}
    config = ServeConfig(
        listeners=listeners,
        has_chosen_host=options.chosen_host is not None,
        paths={each: values[each.path_option] or "" for each in PROTOCOLS if each.path_option},
        settings=replace(
            _server_settings(rabbitmq.settings | values, origins), **rabbitmq.auth_backends
        ),
        profile=replace(get_profile(values["profile"]), **overrides),
        newest_profile=replace(NEWEST, **overrides),
        accounts=accounts_of(users, values["user"]),
        has_toml_file=toml is not None,
        default_user=rabbitmq.default_user,
        password_hashing=rabbitmq.hashing,
        disk_free_limit_origin=origins["disk-free-limit"],
        vhost_origin=origins["vhost"],
        definitions_origin=origins["definitions"],
        cluster_name=rabbitmq.cluster_name,
        config_directory=rabbitmq.directory.path.absolute() if rabbitmq.directory else None,
        notes=rabbitmq.notes + _file_notes(rabbitmq, values, listeners),
        **{option.key: values[option.name] for option in OPTIONS if option.key in _PLAIN_FIELDS},
    )
    rabbitmq.check(config)
    return config


class _Raw(NamedTuple):
    """An option's value before it is parsed."""

    value: object
    location: str
    origin: Origin = "option"


def _parse_all(raw: Mapping[str, _Raw]) -> dict[str, Any]:
    """Return the value of every option by its name."""
    values = {name: _value(KNOWN[name], raw[name]) for name in KNOWN if name in raw}
    # With `--ctl-dir`, the parent also identifies a `minibroker run`, which may be process 1.
    if values.get("parent-pid") == 1 and "ctl-dir" not in values:
        raise OptionError(f"{raw['parent-pid'].location}: '1': {INVALID_PID}")
    for option in OPTIONS:
        if values.get("test") and option.test_default is not None:
            values.setdefault(option.name, option.test_default)
        values.setdefault(option.name, [] if option.repeatable else option.default)
    if values["data"] is None and (values["test"] or values["port"] == 0):
        values["in-memory"] = True
    return values


def _set_values(values: Mapping[str, Any], keys: Iterable[str]) -> dict[str, Any]:
    """Return the options with these keys, except for those that are not set."""
    found = {key: values.get(key.replace("_", "-")) for key in keys}
    return {key: value for key, value in found.items() if value is not None}


def _server_settings(values: dict[str, Any], origins: Mapping[str, Origin]) -> ServerSettings:
    """Return the server's settings. STOMP has no login that an option denies to other clients."""
    chosen = {name: values[name] for name in KNOWN if origins[name] == "option"}
    mechanisms = chosen.get("auth-mechanisms", MECHANISMS)
    if chosen.get("anonymous-user") == "" and "mqtt-anonymous-user" not in chosen:
        values["mqtt-anonymous-user"] = ""  # even if a RabbitMQ configuration names a user
    anonymous_users = chosen.get("anonymous-user"), chosen.get("mqtt-anonymous-user")
    if "stomp-anonymous-user" not in chosen and (
        "" in anonymous_users or "ANONYMOUS" not in mechanisms
    ):
        values["stomp-anonymous-user"] = ""
    if chosen.get("mqtt-cert-login") is False or "EXTERNAL" not in mechanisms:
        values.setdefault("stomp-cert-login", False)
    return ServerSettings(**_set_values(values, (each.name for each in fields(ServerSettings))))


def _listeners(
    options: ListenerOptions, tables: list[dict[str, Any]], rabbitmq: Configuration
) -> tuple[ListenerConfig, ...]:
    additional = [from_table(AMQP, table) for table in tables]
    for protocol, table, location in rabbitmq.listeners:
        if not options.is_off(protocol):
            if isinstance(table, OptionError):
                raise table
            additional.append(from_table(protocol, _table(table, "listen", location), "rabbitmq"))
    listeners = options.listeners(additional)
    rabbitmq.notes += options.ports.notes()
    return listeners


def _file_notes(
    rabbitmq: Configuration, values: Mapping[str, Any], listeners: Iterable[ListenerConfig]
) -> list[str]:
    """Return warnings about the replaced paths and the unused files in RabbitMQ's directory."""
    if (directory := rabbitmq.directory) is None:
        return []
    paths = [values[each.name] for each in OPTIONS if each.metavar in {"FILE", "DIR", "PATH"}]
    for tls in filter(None, (each.tls for each in listeners)):
        paths += tls.cert, tls.key, tls.ca
    notes = list(dict.fromkeys(directory.notes))
    if unused := directory.unused(filter(None, paths)):
        hint = "" if directory.is_complete else f"; --config {directory.path} reads the directory"
        notes.append(f"{directory.path}: files that are not used: {', '.join(unused)}{hint}")
    return notes


def _read(
    config: str | None, environment: Mapping[str, str], given: Mapping[str, Any]
) -> tuple[Sources, dict[str, Any] | None]:
    """Return the RabbitMQ-style settings (from files and the environment) and any TOML content."""
    try:
        content = own_content(config) if config else None
        path = expand_home(config) if config else None
        if content is not None:  # a TOML file adds to a container's configuration
            path = ContainerView.current(environment).config

        def flag(option: Option) -> Any:
            value = given.get(option.key) or environment.get(PREFIX + option.key.upper())
            value = value or (content or {}).get(option.name)
            return None if value is None else _parsed(option, value, option.name)

        sources = read_sources(path, environment, flag(KNOWN["bitnami"]))
        if flag(KNOWN["web-ui"]) and (listed := sources.plugins):
            sources.plugins = replace(listed, value=f"{MANAGEMENT.plugin},{listed.value}")
        return sources, content
    except OSError as error:
        raise OptionError(
            f"{error.filename or config} cannot be read: {error.strerror or error}"
        ) from None


def own_content(config: str) -> dict[str, Any] | None:
    """Return the content of MiniBroker's TOML file, or `None` for a RabbitMQ configuration.

    A directory is always RabbitMQ's. So is a `.config` file, unless it is TOML, and a `.conf` file,
    unless it is TOML with a key that only MiniBroker has. Raises `OptionError` or `OSError`.
    """
    if Path(expand_home(config)).is_dir():
        return None
    if not config.lower().endswith((".conf", ".config")):
        return _toml(config)
    try:
        content = _toml(config)
    except OptionError:
        return None
    if config.lower().endswith(".config"):
        return content
    keys = [key for key, value in content.items() if not isinstance(value, dict)]
    return None if MINIBROKER_ONLY_KEYS.isdisjoint(keys) else content


def _split(option: Option, text: str) -> str | list[str]:
    """Split the comma-separated environment value of an option that can be repeated."""
    if not option.repeatable:
        return text
    # A part without a colon is the rest of a password that contains a comma.
    if option.name == "user":
        return re.split(r",\s*(?=[^,]*:)", text)
    return split_commas(text)


def _value(option: Option, raw: _Raw) -> Any:
    if not option.repeatable:
        return _parsed(option, raw.value, raw.location)
    values = raw.value if isinstance(raw.value, list) else [raw.value]
    return [_parsed(option, each, raw.location) for each in values]


def _parsed(option: Option, value: object, where: str) -> Any:
    if isinstance(value, bool) and option.metavar == "YES":
        return value
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        # A list or table is not quoted, because it may contain a password.
        found = "a list or table" if isinstance(value, list | dict) else repr(value)
        raise OptionError(f"{where}: expected a string or a number, not {found}")
    if isinstance(value, int) and value.bit_length() > 64:
        raise OptionError(f"{where}: the number is too large")
    try:
        return option.parse(str(value))
    except ValueError as error:
        shown = "***" if option.secret else repr(str(value))
        raise OptionError(f"{where}: {shown}: {error}") from None


def _toml(path: str) -> dict[str, Any]:
    try:
        content = parse_toml(read_text(path))
    except ValueError as error:  # invalid TOML or invalid encoding
        if path.lower().endswith((".yml", ".yaml")):
            raise OptionError(
                f"--config expects TOML or rabbitmq.conf; for a Compose file, use --compose {path}"
            ) from None
        raise OptionError(f"{path} is not valid TOML: {error}") from None
    return _with_dashes(content, path)


def _with_dashes(table: dict[str, Any], where: str) -> dict[str, Any]:
    """Return the table with `_` in its keys replaced by `-`; the file may use either."""
    result: dict[str, Any] = {}
    for key, value in table.items():
        name = key.replace("_", "-")
        if name in result:
            raise OptionError(f"{where}: {name!r} is set twice, once with - and once with _")
        result[name] = value
    return result


def _tables(tables: object, name: str) -> list[dict[str, Any]]:
    if not isinstance(tables, list) or not all(isinstance(each, dict) for each in tables):
        raise OptionError(f"{name!r} must be an array of tables: [[{name}]]")
    return tables


def _table(table: dict[str, Any], name: str, location: str) -> dict[str, Any]:
    keys = TABLES[name]
    result: dict[str, Any] = {}
    for key, value in _with_dashes(table, location).items():
        if key not in keys:
            raise OptionError(
                f"{location.removesuffix(f' [[{name}]]')} unknown key {key!r} in [[{name}]]; valid "
                f"keys are {', '.join(keys)}"
            )
        result[key] = _parsed(KNOWN[key], value, f"{location} {key}") if key in KNOWN else value
    return result


def ensure_storage_is_chosen(config: ServeConfig) -> None:
    """Raise `OptionError` unless exactly one of `--data` and `--in-memory` applies."""
    if config.data is None and not config.in_memory:
        raise OptionError(
            "serve requires --data DIR to store messages, or --in-memory to lose them when it "
            "stops; `minibroker up` chooses a data directory for you"
        )
    if config.data is not None and config.in_memory:
        raise OptionError(f"--in-memory cannot be combined with the data directory {config.data}")


def check_variable_names(environment: Mapping[str, str]) -> list[str]:
    """Check the `MINIBROKER_*` environment variables, and return a warning for each unknown one.

    Raises:
        OptionError: A variable is a misspelled option, which may be meant to restrict access.
    """
    known = ["CONFIG", *(option.key.upper() for option in OPTIONS)]
    found = [name.removeprefix(PREFIX) for name in sorted(environment) if name.startswith(PREFIX)]
    warnings = []
    for name in found:
        if name not in known and not _IGNORED_VARIABLES.match(name):
            if meant := closest_match(name, known, MISSPELLING_SIMILARITY):
                raise OptionError(
                    f"{PREFIX}{name} is not an option; rename it to {PREFIX}{meant}, or unset it"
                )
            like = closest_match(name, known)
            hint = "" if like is None else f"; did you mean {PREFIX}{like}?"
            warnings.append(f"ignoring unknown environment variable {PREFIX}{name}{hint}")
    return warnings
