"""The global options. Their sources are the command line, the environment and a file, in order."""

from __future__ import annotations

import configparser
import getopt
import json
import os
import re
from collections.abc import Container, Mapping
from pathlib import Path
from urllib.parse import unquote, urlsplit

from ...common.userfiles import read_text
from ...node.container_view import ContainerView
from .notices import warn

WITH_VALUE = {
    "config": "-c --config",
    "node": "-N --node",
    "hostname": "-H --host --hostname",
    "port": "-P --port",
    "base_uri": "-U --base-uri",
    "path_prefix": "--path-prefix",
    "vhost": "-V --vhost",
    "username": "-u --username",
    "password": "-p --password",
    "ssl_key_file": "--ssl-key-file --tls-key-file",
    "ssl_cert_file": "--ssl-cert-file --tls-cert-file",
    "ssl_ca_cert_file": "--ssl-ca-cert-file --tls-ca-cert-file",
    "request_timeout": "-t --request-timeout --timeout",
    "format": "-f --format",
    "sort": "-S --sort",
    "depth": "-d --depth",
    "table_style": "--table-style",
}
FLAGS = {
    "quiet": "-q --quiet",
    "ssl": "-s --ssl --use-tls",
    "ssl_insecure": "-k --ssl-insecure --insecure",
    "ssl_disable_hostname_verification": "--ssl-disable-hostname-verification",
    "sort_reverse": "-R --sort-reverse",
    "non_interactive": "--non-interactive",
    "bash_completion": "--bash-completion",
    "version": "--version",
    "help": "-h --help",
}
"""The spellings of each option, by its name in a version 1 configuration file."""
OPTIONS = {each: name for name, text in {**WITH_VALUE, **FLAGS}.items() for each in text.split()}
VARIABLES = {
    "RABBITMQADMIN_API_PATH_PREFIX": "path_prefix",
    "RABBITMQADMIN_BASE_URI": "base_uri",
    "RABBITMQADMIN_CONFIG_FILE_PATH": "config",
    "RABBITMQADMIN_NODE_ALIAS": "node",
    "RABBITMQADMIN_NON_INTERACTIVE_MODE": "non_interactive",
    "RABBITMQADMIN_PASSWORD": "password",
    "RABBITMQADMIN_QUIET_MODE": "quiet",
    "RABBITMQADMIN_TABLE_STYLE": "table_style",
    "RABBITMQADMIN_TARGET_HOST": "hostname",
    "RABBITMQADMIN_TARGET_PORT": "port",
    "RABBITMQADMIN_TARGET_VHOST": "vhost",
    "RABBITMQADMIN_USERNAME": "username",
    "RABBITMQADMIN_USE_TLS": "ssl",
}
FILE_KEYS = {
    **{name: name for name in (*WITH_VALUE, *FLAGS, "declare_vhost", "verbose")},
    "ca_certificate_bundle_path": "ssl_ca_cert_file",
    "client_certificate_file_path": "ssl_cert_file",
    "client_private_key_file_path": "ssl_key_file",
    "tls": "ssl",
    "virtual_host": "vhost",
}
TOML_VALUE = re.compile(r"""(?:("(?:[^"\\]|\\.)*")|'([^']*)'|(\d+|true|false))(?:\s+#.*)?""")


class UsageError(Exception):
    """The command line or the configuration file is invalid."""


def take_options(
    arguments: list[str], options: Mapping[str, str], flags: Container[str], anywhere: bool
) -> tuple[dict[str, str], list[str]]:
    """Return the options by name, and the other arguments. A long option may be abbreviated.

    Args:
        arguments: The command-line arguments.
        options: The name for each spelling, such as `-V`.
        flags: The names of the options without a value.
        anywhere: Whether options may follow the first other argument.

    Raises:
        getopt.GetoptError: An option is unknown or lacks its value.
    """
    short, long = "", []
    for spelling, name in options.items():
        if spelling.startswith("--"):
            long.append(spelling[2:] + ("" if name in flags else "="))
        else:
            short += spelling[1] + ("" if name in flags else ":")
    found, rest = (getopt.gnu_getopt if anywhere else getopt.getopt)(arguments, short, long)
    return {options[key]: "true" if options[key] in flags else value for key, value in found}, rest


def from_environment() -> dict[str, str]:
    """Return the options that the variables of version 2 set."""
    return {name: os.environ[key] for key, name in VARIABLES.items() if os.environ.get(key)}


def complete(given: Mapping[str, str], view: ContainerView) -> dict[str, str]:
    """Return the options from all sources. A flag is present only if it is set."""
    chosen = {**_expand_uri(from_environment()), **_expand_uri(given)}
    if "config" in chosen:
        chosen["config"] = view.local_path(view.original(chosen["config"]))
    settings = {**_expand_uri(_read_file(chosen)), **chosen}
    if settings.get("verbose", "").lower() == "false":
        settings["quiet"] = "true"
    return {
        name: view.original(value)
        for name, value in settings.items()
        if name not in FLAGS or value.lower() not in {"", "0", "false"}
    }


def _expand_uri(settings: Mapping[str, str]) -> dict[str, str]:
    try:
        uri = urlsplit(settings.get("base_uri", ""))
        parts = {name: getattr(uri, name) for name in ("hostname", "port", "username", "password")}
    except ValueError:  # its message may quote a part of the password
        raise UsageError("--base-uri is invalid; percent-encode special characters") from None
    if "base_uri" in settings and not uri.hostname:
        raise UsageError("--base-uri must be a URL such as http://localhost:15672")
    if uri.path.strip("/") not in {"", "api"}:
        warn("the path in --base-uri is ignored; use --vhost or --path-prefix")
    parts["ssl"] = uri.scheme == "https"
    return {**settings, **{name: unquote(str(part)) for name, part in parts.items() if part}}


def _read_file(chosen: Mapping[str, str]) -> dict[str, str]:
    """Read a section of an INI file (version 1), or of a flat TOML file (version 2)."""
    home = os.environ.get("USERPROFILE") or os.environ.get("HOME") or "/"
    path = chosen.get("config", str(Path(home, ".rabbitmqadmin.conf")))
    section, parser = chosen.get("node", "default"), configparser.RawConfigParser()
    try:
        parser.read_string(read_text(path))
    except OSError:
        if "config" in chosen:
            raise UsageError(f"Could not read config file '{path}'") from None
    except ValueError as error:
        raise UsageError(f"Could not read config file '{path}': {error}") from None
    except configparser.Error:  # its message may quote a password
        raise UsageError(f"'{path}' must have [sections] with unique 'key = value' lines") from None
    if not parser.has_section(section):
        if section == "default":
            return {}
        raise UsageError(f"Could not read section '{section}' in config file '{path}'")
    values = parser[section]
    for key in sorted(values.keys() - FILE_KEYS.keys()):
        warn(f"the key {key!r} in {path} is not supported")
    return {FILE_KEYS[key]: _file_value(values[key]) for key in values if key in FILE_KEYS}


def _file_value(text: str) -> str:
    found = TOML_VALUE.fullmatch(text)
    if found is None:
        return text.replace("%%", "%")
    return str(json.loads(found[1])) if found[1] else found[2] or found[3] or ""


def number(settings: Mapping[str, str], name: str, default: int) -> int:
    """Return a numeric option. Raises `UsageError`."""
    text = settings.get(name, str(default))
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise UsageError(f"--{name.replace('_', '-')} must be a number, not {text!r}")
    return int(text)
