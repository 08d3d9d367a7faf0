"""The state of a translation, and the keys that need little more than a new name."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from ...common.process_memory import available_memory
from ...server.protocols import ListenerProtocol
from ...server.settings import NO_TIMEOUT, RANGES
from ..accounts import DefaultUser
from ..config import ServeConfig
from ..option_error import OptionError
from .directory import Directory
from .syntax import Entry

EQUIVALENT_SETTINGS = {
    "channel_max": "channel-max",
    "max_channels_per_connection": "channel-max",
    "consumer_timeout": "consumer-timeout",
    "default_queue_type": "default-queue-type",
    "default_vhost": "vhost",
    "definitions.local.path": "definitions",
    "definitions.skip_if_unchanged": "skip-unchanged-definitions",
    "frame_max": "frame-max",
    "heartbeat": "heartbeat",
    "anonymous_login_user": "anonymous-user",
    "load_definitions": "definitions",
    "management.load_definitions": "definitions",
    "management.path_prefix": "management-prefix",
    "max_message_size": "max-message-size",
    "mqtt.default_user": "mqtt-anonymous-user",
    "mqtt.exchange": "mqtt-exchange",
    "mqtt.ssl_cert_login": "mqtt-cert-login",
    "mqtt.vhost": "mqtt-vhost",
    "prometheus.return_per_object_metrics": "metrics-per-object",
    "vm_memory_high_watermark.absolute": "memory-limit",
}
"""RabbitMQ keys that map directly to a MiniBroker setting."""
LIMITS = {
    "max-connections": ("connection_max", "max_connections", "ranch_connection_max"),
    "max-queues": ("cluster_queue_limit",),
}
"""MiniBroker's limits, each of which is the lowest of some RabbitMQ keys."""
SHARED_KEYS = (
    *EQUIVALENT_SETTINGS, *LIMITS["max-connections"], "handshake_timeout", "loopback_users",
    "disk_free_limit",
)  # fmt: skip
"""RabbitMQ keys that MiniBroker's TOML may also have, and that cannot identify a file's format."""
PERMIT = "deprecated_features.permit."
PROFILE_FLAGS = {
    f"{PERMIT}transient_nonexcl_queues": ("transient_nonexclusive_queues", True),
    f"{PERMIT}global_qos": ("global_qos", True),
    f"{PERMIT}queue_master_locator": ("master_locator_refused", False),
    "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration":
        ("quorum_relaxed_redeclare", True),
}  # fmt: skip
"""The keys that change an attribute of the profile, with the attribute's value for `true`."""
ALWAYS_PERMITTED = ("amqp_address_v1", "management_metrics_collection")
SESSION_EXPIRY_UNITS = {
    "mqtt.subscription_ttl": 1000,
    "mqtt.max_session_expiry_interval_seconds": 1,
}
"""The key before RabbitMQ 3.13 and the current one, each with its units per second."""
LEVELS = {"notice": "info", "critical": "error", "none": "error"}

type Table = dict[str, str]
"""The keys and values of a `[[listen]]` table."""


class ConfiguredListener(NamedTuple):
    """A listener for which there is no option."""

    protocol: ListenerProtocol
    table: Table | OptionError
    """The listener's settings, or the error to raise unless an option turns its service off."""
    location: str


def _always(_: ServeConfig) -> bool:
    return True


@dataclass(frozen=True, slots=True)
class Remedy:
    """The way to start the broker despite a restriction that it cannot enforce."""

    advice: str = "remove the line to run without it"
    is_needed: Callable[[ServeConfig], bool] = _always
    """Returns false if the restricted service is disabled, so that the restriction is moot."""


class Configuration:
    """The settings translated from RabbitMQ configuration lines.

    Each key is removed as it is translated, so the keys that remain are the unsupported ones.
    """

    def __init__(self, entries: Mapping[str, Entry], directory: Directory | None) -> None:
        self.entries = dict(entries)
        self.directory = directory
        self.remaining = {key: entry.value for key, entry in entries.items()}
        self.settings: dict[str, Any] = {}
        """The settings, in the structure of MiniBroker's TOML file.

        A field of `ServerSettings` that has no option is spelled like one, and is already parsed.
        """
        self.locations: dict[str, str] = {}
        """The file, line and key that each setting came from, for error messages."""
        self.default_user: DefaultUser | None = None
        """The user for an empty broker, or `None` if no RabbitMQ configuration is in use."""
        self.hashing: str | None = None
        """The algorithm of password hashes that name none, or `None` to accept any."""
        self.auth_backends: dict[str, Any] = {}
        """The chains of authentication backends, by their field of `ServerSettings`."""
        self.listeners: list[ConfiguredListener] = []
        self.enabled: set[ListenerProtocol] = set()
        """The protocols whose plugin listens on its default port, unless an option sets one."""
        self.profile_changes: dict[str, bool] = {}
        """The attributes of the profile that the configuration overrides."""
        self.cluster_name = self.take("cluster_name")
        self.notes: list[str] = []
        """Warnings to log."""
        self._deferred: list[tuple[OptionError, Callable[[ServeConfig], bool]]] = []

    def take(self, key: str) -> str | None:
        """Consume a key and return its value, or `None` if it is not set."""
        return self.remaining.pop(key, None)

    def take_choice(self, key: str, default: str, *others: str) -> str:
        """Consume a key that has one of a few values. Raises `OptionError` for another value."""
        value = self.choice(key, default, *others)
        self.take(key)
        return value

    def choice(self, key: str, default: str, *others: str) -> str:
        """Return the value of a key, which must be one of a few, without consuming the key."""
        value = self.remaining.get(key, default).lower()
        if value != default and value not in others:
            raise self.error(key, f"{value!r}: expected {' or '.join([*others, default])}")
        return value

    def take_flag(self, key: str, default: bool = False) -> bool:
        """Consume a key whose value must be `true` or `false`."""
        return self.take_choice(key, str(default).lower(), str(not default).lower()) == "true"

    def take_all(self, prefix: str) -> dict[str, str]:
        """Consume the keys with a prefix, and return their values."""
        return {key: self.remaining.pop(key) for key in self.keys(prefix)}

    def keys(self, prefix: str) -> list[str]:
        """Return the remaining keys with a prefix."""
        return [key for key in self.remaining if key.startswith(prefix)]

    def set(self, key: str, name: str, value: object) -> None:
        """Set the option `name`, and record `key` as its origin."""
        self.settings[name] = value
        self.locations[name] = self.entries[key].location

    def add_listener(
        self, key: str, protocol: ListenerProtocol, table: Table | OptionError
    ) -> None:
        """Add the listener that `key` asks for."""
        self.listeners.append(ConfiguredListener(protocol, table, f"{self.entries[key].location}:"))

    def translate(self, key: str, name: str, change: Callable[[str], object] = str) -> None:
        """Consume a key, if it is set, and set the option `name` to its converted value."""
        if (value := self.take(key)) is not None:
            try:
                self.set(key, name, change(value))
            except ValueError as error:
                raise self.error(key, f"{value!r}: {error}") from None

    def error(self, key: str, text: str) -> OptionError:
        """Return an error that names a key and its location."""
        return OptionError(f"{self.entries[key].location}: {text}")

    def ignore(self, key: str, reason: str = "is not supported and has no effect") -> None:
        """Consume a key, and warn that it has no effect."""
        self.take(key)
        self.notes.append(f"{self.entries[key].location} {reason}")

    def reject(self, key: str, remedy: Remedy) -> None:
        """Consume a key with a restriction that MiniBroker cannot enforce, for `check`."""
        self.take(key)
        text = f"MiniBroker cannot enforce this restriction; {remedy.advice}"
        self._deferred.append((self.error(key, text), remedy.is_needed))

    def check(self, config: ServeConfig) -> None:
        """Raise `OptionError` if a broker with these options would ignore a restriction."""
        for error, applies in self._deferred:
            if applies(config):
                raise error


def translate_general(config: Configuration) -> None:
    """Translate the keys that do not depend on other keys."""
    if config.remaining.get("consumer_timeout") in {"undefined", "infinity"}:
        config.remaining["consumer_timeout"] = str(int(NO_TIMEOUT * 1000))
    paths = {
        key: config.remaining[key]
        for key, name in EQUIVALENT_SETTINGS.items()
        if name == "definitions" and key in config.remaining
    }
    for key, name in EQUIVALENT_SETTINGS.items():
        config.translate(key, name)
    for key, path in paths.items():
        if path != config.settings["definitions"]:
            config.ignore(key, "has no effect, because another key names the definitions")
    for key in ("vm_memory_high_watermark", "vm_memory_high_watermark.relative"):
        config.translate(key, "memory-limit", _percentage)
    _translate_disk_free_limit(config)
    _translate_profile_flags(config)
    for key in ("log.level", "log.default.level", "log.console.level"):
        config.translate(key, "log-level", lambda level: LEVELS.get(level, level))
    _translate_cors(config)
    config.translate("handshake_timeout", "handshake-timeout", _seconds)
    for key, per_second in SESSION_EXPIRY_UNITS.items():
        config.translate(key, "mqtt-max-session-expiry", partial(_session_expiry, per_second))
    for name, keys in LIMITS.items():
        limits = {key: value for key in keys if (value := config.take(key)) is not None}
        finite = [key for key in limits if limits[key] != "infinity"]
        if finite:
            key = min(finite, key=lambda each: (len(limits[each]), limits[each]))
            config.set(key, name, limits[key])


def _translate_profile_flags(config: Configuration) -> None:
    """Translate the flags that MiniBroker can apply. The others remain, and cause a warning."""
    for key, (attribute, if_true) in PROFILE_FLAGS.items():
        if config.remaining.get(key, "").lower() in {"true", "false"}:
            config.profile_changes[attribute] = config.take_flag(key) == if_true
    for feature in ALWAYS_PERMITTED:
        if config.remaining.get(PERMIT + feature) == "true":
            config.take(PERMIT + feature)


def _translate_cors(config: Configuration) -> None:
    prefix = "management.cors."
    if origins := config.take_all(f"{prefix}allow_origins."):
        config.set(next(iter(origins)), "cors-origins", ",".join(origins.values()))
    if config.remaining.get(f"{prefix}allow_origins") == "none":
        config.take(f"{prefix}allow_origins")
    if config.remaining.get(f"{prefix}max_age", "").isdecimal():
        config.translate(f"{prefix}max_age", "cors-max-age")


def _percentage(fraction: str) -> str:
    try:
        if 0 <= float(fraction) <= 1:
            return f"{float(fraction) * 100:f}".rstrip("0").rstrip(".") + "%"
    except ValueError:
        pass
    raise ValueError("expected a number from 0 to 1")


def _translate_disk_free_limit(config: Configuration) -> None:
    """Translate each form of the key. An absolute value has precedence."""
    for key in ("disk_free_limit.relative", "disk_free_limit.mem_relative"):
        config.translate(key, "disk-free-limit", _multiple_of_memory)
    for key in ("disk_free_limit", "disk_free_limit.absolute"):
        config.translate(key, "disk-free-limit")


def _multiple_of_memory(factor: str) -> str:
    if not re.fullmatch(r"[0-9]{1,6}(\.[0-9]*)?", factor):
        raise ValueError("expected a multiple of the available memory, such as 1.5")
    memory = available_memory()
    if memory is None:
        raise ValueError("the available memory is unknown; set disk_free_limit.absolute instead")
    return str(round(float(factor) * memory.size))


def _seconds(milliseconds: str) -> str:
    if milliseconds == "infinity":
        return str(NO_TIMEOUT)
    if not milliseconds.isdecimal():
        raise ValueError("expected a number of milliseconds, or infinity")
    return f"{float(milliseconds) / 1000:f}"


def _session_expiry(per_second: int, text: str) -> int:
    longest = RANGES["mqtt_max_session_expiry"][1]
    if text in {"infinity", "undefined"}:
        return longest
    if not text.isdecimal():
        raise ValueError("expected a number, or infinity")
    return min(int(text) // per_second, longest)
