"""Translates a RabbitMQ configuration into settings for `minibroker serve`.

Reads `rabbitmq.conf`, `conf.d` and the environment variables of RabbitMQ's container image.
Supported keys become settings; the remaining keys are reported as warnings. Source: RabbitMQ
documentation, "Configuration", "Networking" and "TLS Support".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, TypeAlias

from ..common.userfiles import read_text
from ..management.process import machine_memory
from ..management.to_json import VERBS
from ..server.settings import OptionError

EQUIVALENT_SETTINGS = {
    "channel_max": "channel-max",
    "consumer_timeout": "consumer-timeout",
    "default_queue_type": "default-queue-type",
    "default_vhost": "vhost",
    "definitions.local.path": "definitions",
    "frame_max": "frame-max",
    "heartbeat": "heartbeat",
    "anonymous_login_user": "anonymous-user",
    "load_definitions": "definitions",
    "management.load_definitions": "definitions",
    "management.path_prefix": "management-prefix",
    "max_message_size": "max-message-size",
    "vm_memory_high_watermark.absolute": "memory-limit",
}
"""RabbitMQ keys that map directly to a MiniBroker setting."""
VARIABLES = {
    "RABBITMQ_DEFAULT_PASS": "default_pass",
    "RABBITMQ_DEFAULT_USER": "default_user",
    "RABBITMQ_DEFAULT_VHOST": "default_vhost",
}
"""Environment variables, and the keys that they override."""
ALWAYS_IN_EFFECT = re.compile(r"definitions\.(import_backend|skip_if_unchanged)|log\.console")
"""Keys that are ignored without a warning, because MiniBroker always behaves that way."""
LEVELS = {"notice": "info", "critical": "error", "none": "error"}
LINE = re.compile(r"""\s*([\w.$-]+)\s*=\s*(?:'([^']*)'|([^#]*?))\s*(?:#.*)?""")
REFERENCE = re.compile(r"\$\(\s*([^()]+?)\s*\)")
"""`$(NAME)` in a value: a reference to another key or to an environment variable."""

Line: TypeAlias = tuple[str, str, str]
"""A key, its value and its location."""


def read_configuration(path: str | None, environment: Mapping[str, str]) -> Configuration:
    """Read a RabbitMQ configuration, then apply the environment variables on top.

    Args:
        path: A file, or a directory with `rabbitmq.conf` and `conf.d`. If a key is repeated, the
            last value wins. With `None`, only the environment is read.
        environment: The environment variables.

    Raises:
        OSError: A file cannot be read.
        OptionError: A line is invalid.
    """
    lines: list[Line] = []
    advanced = None
    if path is not None:
        folder, files = Path(path).parent, [Path(path)]
        if Path(path).is_dir():
            folder = Path(path)
            files = [folder / "rabbitmq.conf", *sorted((folder / "conf.d").glob("*.conf"))]
            files = [file for file in files if file.exists()]
        lines += [line for file in files for line in _lines(file)]
        values = {key: value for key, value, _ in lines}
        last = {key: source for key, _, source in lines}
        lines = [(key, _interpolated(key, values, environment, at), at) for key, at in last.items()]
        advanced = folder / "advanced.config"
    for variable, key in VARIABLES.items():
        if environment.get(variable):
            lines.append((key, environment[variable], f"{variable} in the environment"))
    made = Configuration(lines)
    if advanced is not None and advanced.exists():
        made.notes.append(
            f"{advanced} is ignored: move its settings to rabbitmq.conf, which supports most of "
            "them"
        )
    return made


def _lines(file: Path) -> Iterator[Line]:
    try:
        text = read_text(file)
    except ValueError as error:
        raise OptionError(f"{file}: {error}") from None
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        match = LINE.fullmatch(line)
        if match is None:
            raise OptionError(f"{file}: line {number}: expected KEY = VALUE")
        key, *values = match.groups()
        value = next(value for value in values if value is not None)
        yield key, value, f"{file}, line {number}: {key}"


def _interpolated(
    key: str, values: dict[str, str], environment: Mapping[str, str], source: str
) -> str:
    """Return a key's value with each `$(NAME)` substituted. Raises `OptionError`."""

    def expand(match: re.Match[str]) -> str:
        # Exclude the key itself to prevent cycles.
        others = {name: value for name, value in values.items() if name != key}
        if match[1] in others:
            return _interpolated(match[1], others, environment, source)
        if match[1] not in environment:
            raise OptionError(f"{source}: {match[0]} is not set")
        return environment[match[1]]

    return REFERENCE.sub(expand, values[key])


class Configuration:
    """The settings translated from RabbitMQ configuration lines.

    Each key is removed as it is translated, so the keys that remain are the unsupported ones.
    """

    def __init__(self, lines: list[Line]) -> None:
        self._values = {key: value for key, value, _ in lines}
        self._lines = {key: source for key, _, source in lines}
        self.settings: dict[str, Any] = {}
        """The settings, in the structure of MiniBroker's TOML file."""
        self.locations: dict[str, str] = {}
        """The file, line and key that each setting came from, for error messages."""
        for key, name in EQUIVALENT_SETTINGS.items():
            self._translate(key, name)
        for key in ("vm_memory_high_watermark", "vm_memory_high_watermark.relative"):
            self._translate(key, "memory-limit", _share_of_memory)
        for key in ("log.level", "log.default.level", "log.console.level"):
            self._translate(key, "log-level", lambda level: LEVELS.get(level, level))
        self._translate("loopback_users", "loopback-users")
        self._loopback_users()
        self._address("management", "management", "15672")
        self._address("prometheus", "metrics", "15692")
        self._mqtt()
        self._default_user()
        self._listeners()
        unknown = [key for key in self._values if not ALWAYS_IN_EFFECT.fullmatch(key)]
        self.notes = [f"{self._lines[key]} is not supported and has no effect" for key in unknown]
        """Warnings about the unsupported keys."""

    def _take(self, key: str) -> str | None:
        return self._values.pop(key, None)

    def _take_flag(self, key: str, yes: str = "true", no: str = "false") -> bool:
        """Consume a key whose value must be `yes` or `no`, and return whether it is `yes`."""
        value = self._values.pop(key, no).lower()
        if value not in {yes, no}:
            raise OptionError(f"{self._lines[key]}: {value!r}: expected {yes} or {no}")
        return value == yes

    def _keys(self, prefix: str) -> list[str]:
        return [key for key in self._values if key.startswith(prefix)]

    def _set(self, key: str, name: str, value: object) -> None:
        self.settings[name] = value
        self.locations[name] = self._lines[key]

    def _translate(self, key: str, name: str, change: Callable[[str], str] = str) -> None:
        if key in self._values:
            value = self._values.pop(key)
            try:
                self._set(key, name, change(value))
            except ValueError as error:
                raise OptionError(f"{self._lines[key]}: {value!r}: {error}") from None

    def _address(self, plugin: str, name: str, default_port: str) -> None:
        """Combine a plugin's IP and port into one setting. RabbitMQ defaults to all interfaces."""
        port_key, host_key = f"{plugin}.tcp.port", f"{plugin}.tcp.ip"
        key = port_key if port_key in self._values else host_key
        if key in self._values:
            port, host = self._values.pop(port_key, default_port), self._values.pop(host_key, "*")
            self._set(key, name, f"{_bracketed(host)}:{port}")

    def _loopback_users(self) -> None:
        """Collect the `loopback_users.*` names, which include `guest` unless it is set to false."""
        keys = self._keys("loopback_users.")
        flags = {key.partition(".")[2]: self._take_flag(key) for key in keys}
        names = [name for name, is_one in ({"guest": True} | flags).items() if is_one]
        if keys:
            self._set(keys[0], "loopback-users", ",".join(names) or "none")

    def _mqtt(self) -> None:
        """Use the first MQTT listener. Only one is supported, so any further ones get a warning."""
        if self._values.get("mqtt.listeners.tcp") == "none":
            del self._values["mqtt.listeners.tcp"]
        if first := next(self._take_listeners("mqtt.listeners.tcp."), None):
            key, listener = first
            self._set(key, "mqtt", f"{_bracketed(listener['host'])}:{listener['port']}")

    def _default_user(self) -> None:
        name, password = self._take("default_user"), self._take("default_pass")
        tags = {
            key.rpartition(".")[2]: self._take_flag(key) for key in self._keys("default_user_tags.")
        }
        verbs = {verb: self._take(f"default_permissions.{verb}") for verb in VERBS}
        verbs = {verb: pattern for verb, pattern in verbs.items() if pattern is not None}
        user: dict[str, Any] = {"name": name or "guest", "password": password or "guest"}
        user["tags"] = [tag for tag, is_set in ({"administrator": True} | tags).items() if is_set]
        if verbs:
            vhost = self.settings.get("vhost", "/")
            user["permissions"] = {vhost: dict.fromkeys(VERBS, ".*") | verbs}
        if name or password or tags or verbs:
            self.settings["users"] = [user]

    def _listeners(self) -> None:
        """Map the first listener to the host and port options, and the rest to `[[listen]]`."""
        tls = self._tls()
        if "tls-cert" not in tls and (keys := self._keys("listeners.ssl.")):
            raise OptionError(f"{self._lines[keys[0]]}: ssl_options.certfile is missing")
        plain = list(self._take_listeners("listeners.tcp."))
        listeners = plain + [
            (key, listener | tls) for key, listener in self._take_listeners("listeners.ssl.")
        ]
        if (plain or self._take("listeners.tcp") == "none") and listeners:
            key, first = listeners.pop(0)
            for name, value in first.items():
                self._set(key, name, value)
        if listeners:
            self.settings["listen"] = [listener for _, listener in listeners]

    def _take_listeners(self, prefix: str) -> Iterator[tuple[str, dict[str, str]]]:
        """Consume the keys with this prefix lazily, yielding each with its host and port."""
        for key in self._keys(prefix):
            host, _, port = self._values.pop(key).rpartition(":")
            yield key, {"host": host.strip("[]") or "*", "port": port}

    def _tls(self) -> dict[str, str]:
        found = {
            "tls-cert": self._take("ssl_options.certfile"),
            "tls-key": self._take("ssl_options.keyfile"),
            "tls-ca": self._take("ssl_options.cacertfile"),
        }
        required = self._take_flag("ssl_options.fail_if_no_peer_cert")
        if self._take_flag("ssl_options.verify", "verify_peer", "verify_none"):
            found["tls-verify"] = "required" if required else "optional"
        else:
            found["tls-ca"] = None
        return {name: value for name, value in found.items() if value is not None}


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def _share_of_memory(text: str) -> str:
    """Convert a fraction of this machine's memory to bytes."""
    total = machine_memory()
    if not total:
        raise ValueError(
            "cannot determine the machine's memory size; use vm_memory_high_watermark.absolute"
        )
    return f"{float(text) * total:.0f}"
