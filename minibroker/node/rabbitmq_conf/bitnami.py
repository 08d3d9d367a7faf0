"""Translates the environment variables of Bitnami's RabbitMQ image to keys of `rabbitmq.conf`.

Applications often use the same names, such as `RABBITMQ_PASSWORD`, for their client settings. The
variables therefore apply only with `--bitnami`, or together with one that no client would read.

Source: the documentation and the start-up scripts of bitnami/rabbitmq 4.0.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path

from ...common.userfiles import read_text
from ...model.users import GUEST
from ..accounts import DefaultUser
from ..option_error import OptionError
from ..option_table import parse_name
from .syntax import Entry

PREFIX = "RABBITMQ_"
ALIASES = {
    "USERNAME": "DEFAULT_USER",
    "PASSWORD": "DEFAULT_PASS",
    "VHOST": "DEFAULT_VHOST",
    "MANAGEMENT_BIND_IP": "MANAGER_BIND_IP",
    "MANAGEMENT_PORT_NUMBER": "MANAGER_PORT_NUMBER",
    **{f"SSL_{kind}FILE": f"SSL_{kind}_FILE" for kind in ("CACERT", "CERT", "KEY")},
}
SERVER_ONLY = (
    "SECURE_PASSWORD", "MANAGEMENT_ALLOW_WEB_ACCESS", "NODE_TYPE", "ERL_COOKIE",
    "NODE_PORT_NUMBER", "MANAGEMENT_PORT_NUMBER", "MANAGER_PORT_NUMBER", "LOAD_DEFINITIONS",
    "DISK_FREE_ABSOLUTE_LIMIT", "DISK_FREE_RELATIVE_LIMIT",
)  # fmt: skip
UNSUPPORTED = ("UPDATE_PASSWORD", "HASHED_PASSWORD", "ENABLE_LDAP", "CLUSTER_NODE_NAME")
TLS_FILES = ("cacertfile", "certfile", "keyfile")


def is_evident(environment: Mapping[str, str]) -> bool:
    """Return whether the variables can only be meant for Bitnami's image."""
    names = {name.removeprefix(PREFIX) for name in _variables(environment)}
    has_login = "PASSWORD" in names and names.isdisjoint({"DEFAULT_USER", "DEFAULT_PASS"})
    return has_login and not names.isdisjoint(SERVER_ONLY)


def ignored_variables(environment: Mapping[str, str], entries: Mapping[str, Entry]) -> list[str]:
    """Return a warning about the variables that would make a difference with `--bitnami`."""
    variables = _variables(environment)
    names = [
        PREFIX + name for name in (*SERVER_ONLY, "PLUGINS", "VHOSTS") if PREFIX + name in variables
    ]
    for name, default in (("VHOST", "/"), ("PASSWORD", GUEST), ("USERNAME", GUEST)):
        current = entries.get(ALIASES[name].lower(), Entry(default, "")).value
        if variables.get(PREFIX + name, current) != current:
            names.insert(0, PREFIX + name)
    text = "to apply the variables of Bitnami's image, pass --bitnami"
    return [f"the broker ignores {', '.join(names)}; {text}"] if names else []


def _variables(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: each for name, each in environment.items() if each and name.startswith(PREFIX)}


class BitnamiVariables:
    """The image's variables. Every method raises `OptionError` for an invalid value."""

    def __init__(self, environment: Mapping[str, str], find_file: Callable[[str], Path]) -> None:
        self._variables = _variables(environment)
        self._find_file = find_file

    def get(self, name: str, default: str = "") -> Entry:
        """Return a variable's value, which may be under its alias or in the file `NAME_FILE`."""
        for each in dict.fromkeys([PREFIX + name, PREFIX + ALIASES.get(name, name)]):
            if path := self._variables.get(f"{each}_FILE"):
                return Entry(self._read(path).rstrip("\r\n"), f"{each}_FILE in the environment")
            if each in self._variables:
                return Entry(self._variables[each], f"{each} in the environment")
        return Entry(default, f"the default of {PREFIX}{name}")

    def _read(self, path: str) -> str:
        try:
            return read_text(self._find_file(path))
        except ValueError as error:
            raise OptionError(f"{path}: {error}") from None

    def _is_on(self, name: str, default: str = "no") -> bool:
        return self.get(name, default).value.lower() in {"1", "yes", "true"}

    def entries(self) -> dict[str, Entry]:
        """Return the keys of the `rabbitmq.conf` that the image generates."""
        if (hashed := self.get("HASHED_PASSWORD")).value and not self.get("PASSWORD").value:
            raise OptionError(f"{hashed.location} is not supported; set {PREFIX}PASSWORD instead")
        user = self.get("USERNAME", "user")
        is_local = not self._is_on("MANAGEMENT_ALLOW_WEB_ACCESS")
        found = {
            "default_user": user,
            "default_pass": self.get("PASSWORD", "bitnami"),
            f"loopback_users.{user.value}": replace(user, value=str(is_local).lower()),
            "disk_free_limit.absolute": self.get("DISK_FREE_ABSOLUTE_LIMIT"),
            "disk_free_limit.relative": self.get("DISK_FREE_RELATIVE_LIMIT"),
            **self._memory_watermark(),
            **self._listeners(),
        }
        if self._is_on("LOAD_DEFINITIONS"):
            found["load_definitions"] = self.get("DEFINITIONS_FILE", "/app/load_definition.json")
        else:
            found["default_vhost"] = self.get("VHOST")
        return {key: entry for key, entry in found.items() if entry.value}

    def _memory_watermark(self) -> dict[str, Entry]:
        entry = self.get("VM_MEMORY_HIGH_WATERMARK")
        kind = "relative" if entry.value.startswith("0.") else "absolute"  # also takes a percentage
        return {f"vm_memory_high_watermark.{kind}": entry}

    def _listeners(self) -> dict[str, Entry]:
        amqp = {name: self.get(f"SSL_{name.upper()}") for name in TLS_FILES}
        http = {
            name: self.get(f"MANAGEMENT_SSL_{name.upper()}", amqp[name].value) for name in TLS_FILES
        }
        found = {}
        if any(each.value for each in amqp.values()):
            found["listeners.ssl.default"] = self.get("NODE_SSL_PORT_NUMBER", "5671")
            amqp |= self._verification("SSL", "verify_none", "no")
            found |= {f"ssl_options.{name}": each for name, each in amqp.items()}
        if any(each.value for each in http.values()):
            kind = "ssl"
            http |= self._verification("MANAGEMENT_SSL", "verify_peer", "yes")
            http["port"] = self.get("MANAGEMENT_SSL_PORT_NUMBER", "15671")
        else:
            kind, http = "tcp", {"port": self.get("MANAGEMENT_PORT_NUMBER")}
        http["ip"] = self.get("MANAGEMENT_BIND_IP")
        return found | {f"management.{kind}.{name}": each for name, each in http.items()}

    def _verification(self, prefix: str, default: str, is_required: str) -> dict[str, Entry]:
        verify = self.get(f"{prefix}_VERIFY", default)
        name = f"{prefix}_FAIL_IF_NO_PEER_CERT"
        fails = self._is_on(name, is_required if verify.value == "verify_peer" else "no")
        return {
            "verify": verify,
            "depth": self.get(f"{prefix}_DEPTH"),
            "fail_if_no_peer_cert": replace(self.get(name), value=str(fails).lower()),
        }

    def plugins(self) -> Entry | None:
        """Return the list of plugins, to which the image always adds the one for Prometheus."""
        entry = self.get("PLUGINS")
        return replace(entry, value=f"rabbitmq_prometheus,{entry.value}") if entry.value else None

    def notes(self) -> list[str]:
        """Return a warning for each variable that turns on an unsupported feature."""
        return [
            f"{entry.location} is not supported and has no effect"
            for entry in map(self.get, UNSUPPORTED)
            if not re.fullmatch(r"(?i)|0|no|false", entry.value)
        ]

    def extend(self, user: DefaultUser) -> None:
        """Add the steps that the image performs after the first start to the default user."""
        entry = self.get("VHOSTS")
        try:
            user.other_vhosts = [parse_name(each) for each in entry.value.split()]
        except ValueError as error:
            raise OptionError(f"{entry.location}: {error}") from None
        user.despite_definitions = self._is_on("LOAD_DEFINITIONS")
