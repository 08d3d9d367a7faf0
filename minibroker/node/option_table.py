"""The options of `minibroker serve`. One table drives its flags, variables, files and help."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

from ..common.file_urls import data_directory
from ..common.text_values import BOOLEANS, parse_size, split_commas
from ..common.userfiles import expand_home
from ..model.arguments import KINDS
from ..model.declare import MAX_NAME_BYTES
from ..model.profile import DEFAULT, PROFILES, parse_profile
from ..model.users import GUEST
from ..server.settings import (
    MECHANISMS,
    NO_TIMEOUT,
    RANGES,
    TLS_VERSIONS,
    ServerSettings,
    parse_name_source,
)

LOOPBACK_HOSTS = {"localhost": "127.0.0.1", "127.0.0.1": "127.0.0.1", "::1": "::1"}
"""Loopback host names, and the address that each maps to."""
ALL_INTERFACES = {"*", "0.0.0.0", "::"}
INVALID_PID = "expected a process ID greater than 1 (processes 0 and 1 never exit)"


@dataclass(frozen=True, slots=True)
class Option:
    """One option of `minibroker serve`. `name` is both its flag (without `--`) and its file key."""

    name: str
    parse: Callable[[str], Any]
    metavar: str
    help: str
    default: Any = None
    repeatable: bool = False
    """Whether the option may be given more than once."""
    test_default: Any = None
    """The default with `--test`, if it differs."""
    flag: bool = False
    """Whether the option is a flag on the command line. Elsewhere its value is yes or no."""
    secret: bool = False
    """Whether the value contains a password, and so must not appear in error messages."""

    @property
    def key(self) -> str:
        """The name with `_` instead of `-`, as used in Python and in environment variables."""
        return self.name.replace("-", "_")

    def describe_default(self) -> str:
        """Return the default for the help and the manual, or "" if there is none to show."""
        value = self.default
        if value is None or self.flag:
            return ""
        text = ",".join(value) if isinstance(value, frozenset | tuple) else str(value)
        if self.test_default is None:
            return text
        with_test = "unlimited" if self.test_default == NO_TIMEOUT else self.test_default
        return f"{text}; {with_test} with --test"


def _number(minimum: int, maximum: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not re.fullmatch(r"[0-9]{1,30}", text) or not minimum <= int(text) <= maximum:
            raise ValueError(f"expected a number from {minimum} to {maximum}")
        return int(text)

    return parse


def _seconds(text: str) -> float:
    if not re.fullmatch(r"[0-9]{1,12}(\.[0-9]+)?", text) or float(text) <= 0:
        raise ValueError("expected a number of seconds greater than 0")
    return float(text)


def _one_of(*choices: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text not in choices:
            raise ValueError(f"expected one of {', '.join(choices)}")
        return text

    return parse


def _some_of(*choices: str) -> Callable[[str], tuple[str, ...]]:
    def parse(text: str) -> tuple[str, ...]:
        found = tuple(dict.fromkeys(each.strip() for each in text.split(",")))
        if not set(found) <= set(choices):
            raise ValueError(f"expected some of {', '.join(choices)}, separated by commas")
        return found

    return parse


def _size_or_off(text: str) -> int | None:
    return None if text.strip().lower() == "off" else parse_size(text)


def _disk_limit(text: str) -> int | None:
    size = _size_or_off(text)
    if size is not None and size < parse_size("1MB"):
        raise ValueError("expected at least 1MB")
    return size


def _memory_limit(text: str) -> int | str:
    text = text.strip().lower()
    if text == "off":
        return text
    if not text.endswith("%"):
        try:
            return parse_size(text)
        except ValueError as error:
            raise ValueError(f"{error}, a percentage such as 60%, or off") from None
    if not re.fullmatch(r"[0-9]{1,3}(\.[0-9]+)?%", text) or float(text[:-1]) > 100:
        raise ValueError("expected a percentage from 0% to 100%")
    return text


def _fsync(text: str) -> str:
    if text in {"always", "never"}:
        return text
    match = re.fullmatch(r"interval:([0-9]{1,12})(ms)?", text)
    if match is None or not int(match[1]):
        raise ValueError("expected always, never or interval:MILLISECONDS")
    return f"interval:{match[1]}ms"


def _user(text: str) -> tuple[str, str]:
    name, colon, password = text.partition(":")
    if not name or not colon or not password:
        raise ValueError("expected NAME:PASSWORD")
    return parse_name(name), parse_password(password)


def parse_password(text: str) -> str:
    """Validate a password. Raises `ValueError`, with a message that reveals no part of it."""
    try:
        _non_empty(text).encode()
    except UnicodeEncodeError:
        raise ValueError("must be valid UTF-8") from None
    return text


def _non_empty(text: str) -> str:
    if not text:
        raise ValueError("must not be empty")
    if "\0" in text:
        raise ValueError("must not contain a null character")
    return text


def _label(text: str) -> str:
    """Replace invalid UTF-8, which a directory's name may contain, with question marks."""
    return text.encode(errors="replace").decode()


def _path(text: str) -> str:
    return expand_home(_non_empty(text))


def _data_directory(text: str) -> str:
    return data_directory(_non_empty(text))


def parse_name(text: str) -> str:
    """Validate the name of a user or virtual host. Raises `ValueError` if its length is invalid."""
    if not 0 < len(text.encode()) <= MAX_NAME_BYTES:
        raise ValueError(f"expected a name of 1 to {MAX_NAME_BYTES} bytes")
    return text


def _anonymous(text: str) -> str:
    return "" if text == "none" else parse_name(text)


def _names(text: str) -> frozenset[str]:
    names = [name.strip() for name in text.split(",")]
    return frozenset() if names == ["none"] else frozenset(map(parse_name, names))


def _origins(text: str) -> tuple[str, ...]:
    return tuple(split_commas(text))


def _pid(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,30}", text) or not 0 < int(text) < 1 << 31:
        raise ValueError(INVALID_PID)
    return int(text)


def _boolean(text: str) -> bool:
    if text.lower() not in BOOLEANS:
        raise ValueError("expected yes or no")
    return BOOLEANS[text.lower()]


def _address(text: str) -> tuple[str, int]:
    """Parse `[HOST:]PORT` into a host and port. The default host is the loopback address."""
    host, colon, port = text.rpartition(":")
    host = host.strip("[]") if colon else "localhost"
    if not host:
        raise ValueError("expected [HOST:]PORT")
    return LOOPBACK_HOSTS.get(host, host), _PORT(port)


def _address_or_none(text: str) -> tuple[str, int] | Literal[False]:
    return text != "none" and _address(text)


def _port_mapping(text: str) -> tuple[str | None, int, int]:
    outer, colon, inner = text.rpartition(":")
    if not colon:
        raise ValueError("expected [HOST:]PORT:CONFIGURED_PORT, such as 5673:5671")
    host, port = _address(outer) if ":" in outer else (None, _PORT(outer))
    return host, port, _PORT(inner)


def _loopback(text: str) -> tuple[str, int]:
    if text.startswith(":") or (address := _address(text))[0] not in LOOPBACK_HOSTS.values():
        raise ValueError(
            "expected [HOST:]PORT, where HOST is 127.0.0.1, [::1] or localhost: any client "
            "that reaches this port has full control of the broker"
        )
    return address


_PORT = _number(0, 65535)
parse_frame_size = _number(*RANGES["stomp_max_frame_size"])
_DEFAULTS = ServerSettings()
OPTIONS = (
    Option("host", _non_empty, "HOST", 'address to listen on; localhost means 127.0.0.1 and ::1, '
           '"*" means all interfaces', "localhost"),
    Option("port", _PORT, "PORT", "port to listen on; 0 picks a free one, also for other "
           "configured ports that are in use", 5672),
    Option("map-port", _port_mapping, "[HOST:]PORT:CONFIGURED", "listen on PORT instead of a "
           "default or configured port, like a container's port mapping; repeatable",
           repeatable=True),
    Option("map-host", _non_empty, "HOST", "listen on HOST instead of the addresses in a RabbitMQ "
           "configuration; a free port replaces an unmapped HTTP or STOMP port that is in use"),
    Option("unix", _path, "PATH", "also listen on this Unix socket"),
    Option("mqtt", _address, "[HOST:]PORT", "also listen for MQTT clients, usually on port 1883, "
           "by default on localhost; repeatable; uses TLS if --tls-cert is given", repeatable=True),
    Option("data", _data_directory, "DIR",
           "data directory for durable queues and persistent messages"),
    Option("in-memory", _boolean, "YES", "instead of --data: lose all messages, queues and users "
           "when the broker stops; implied by --test and --port 0", default=False, flag=True),
    Option("fsync", _fsync, "WHEN", "with --data: when to sync to disk: always, interval:MS or "
           "never", "always"),
    Option("disk-limit", _disk_limit, "SIZE", "with --data: block publishers before the data "
           "directory exceeds this size, at least 1MB"),
    Option("disk-free-limit", _size_or_off, "SIZE", "with --data: block publishers while the disk "
           "has less free space than this"),
    Option("drop-oldest", _non_empty, "QUEUE", "with --disk-limit: drop this queue's oldest "
           "messages instead of blocking publishers; repeatable", repeatable=True),
    Option("profile", parse_profile, "NAME", "RabbitMQ version to emulate: " + ", ".join(PROFILES)
           + "; a version or image tag, such as 3.12-management, selects the closest", DEFAULT),
    Option("floating-image", _non_empty, "IMAGE", "an image without a fixed version; warn about "
           "what the newest profile would reject"),
    Option("bitnami", _boolean, "YES", "use the environment variables and the default login of "
           "Bitnami's RabbitMQ image", flag=True),
    Option("web-mqtt", _boolean, "YES", "whether the HTTP API's port accepts MQTT over WebSocket: "
           "yes (the default) or no"),
    Option("web-mqtt-port", _address_or_none, "[HOST:]PORT", "also accept MQTT over WebSocket, "
           "usually on port 15675, from web pages of any origin; or none"),
    Option("web-mqtt-path", _non_empty, "PATH", "URL path of the WebSocket on that port", "/ws"),
    Option("mqtt-vhost", parse_name, "NAME", "default virtual host of MQTT clients",
           _DEFAULTS.mqtt_vhost),
    Option("mqtt-exchange", parse_name, "NAME", "topic exchange for MQTT clients",
           _DEFAULTS.mqtt_exchange),
    Option("stomp", _address, "[HOST:]PORT", "also listen for STOMP clients, usually on port "
           "61613, by default on localhost; repeatable; uses TLS if --tls-cert is given",
           repeatable=True),
    Option("web-stomp-port", _address_or_none, "[HOST:]PORT", "also accept STOMP over WebSocket, "
           "usually on port 15674, from web pages of any origin; or none"),
    Option("web-stomp-path", _non_empty, "PATH", "URL path of the WebSocket on that port", "/ws"),
    Option("management", _address_or_none, "[HOST:]PORT", "address of the web UI and the HTTP API, "
           "or none; by default --port plus 10000, on --host, or on localhost with --tls-cert"),
    Option("web-ui", _boolean, "YES", "serve the web UI even if RabbitMQ's configuration lacks its "
           "plugin, and on a free port if the default one is in use", default=False, flag=True),
    Option("title", _label, "TEXT", "name of this broker in the web UI, shown after the login"),
    Option("management-prefix", _non_empty, "PATH", "URL path prefix for the web UI and the HTTP "
           "API, such as /rabbitmq"),
    Option("cors-origins", _origins, "ORIGINS", "comma-separated web origins whose pages may call "
           'the HTTP API, such as http://localhost:4200, or "*" for all'),
    Option("cors-max-age", _number(0, 1 << 31), "S", "seconds for which a browser may cache that "
           "permission", _DEFAULTS.cors_max_age),
    Option("history", _number(0, 10_000_000), "COUNT", "number of recent messages to keep for "
           "the web UI and `minibroker tail`; by default 10000 if the web UI is enabled"),
    Option("metrics", _address_or_none, "[HOST:]PORT", "address of the Prometheus metrics "
           "endpoint, which has no login, or none; by default --port plus 10020, on localhost"),
    Option("metrics-per-object", _boolean, "YES", "report each queue, channel and connection "
           "separately at /metrics", default=False, flag=True),
    Option("no-management", _boolean, "YES", "disable the web UI, the HTTP API and the metrics",
           default=False, flag=True),
    Option("user", _user, "NAME:PASSWORD", "create an administrator with full permissions, "
           "instead of guest; repeatable", repeatable=True, secret=True),
    Option("vhost", parse_name, "NAME", "create a virtual host in addition to /; repeatable",
           repeatable=True),
    Option("definitions", _path, "FILE", "import a definitions file, or a directory of them"),
    Option("skip-unchanged-definitions", _boolean, "YES", "with --data: import --definitions only "
           "if they have changed", default=False, flag=True),
    Option("default-queue-type", _one_of(*KINDS), "TYPE", "queue type if neither the queue nor "
           "its virtual host sets one: " + ", ".join(KINDS)),
    Option("loopback-users", _names, "NAMES", "comma-separated users that may log in only from "
           "this machine, or none", frozenset({GUEST})),
    Option("anonymous-user", _anonymous, "NAME", "user for AMQP clients that log in with SASL "
           "ANONYMOUS; none disables anonymous logins for every protocol", GUEST),
    Option("mqtt-anonymous-user", _anonymous, "NAME", "user for MQTT clients without credentials, "
           "or none; by default guest, unless --anonymous-user is none"),
    Option("stomp-anonymous-user", _anonymous, "NAME", "user for STOMP clients without "
           "credentials, or none; by default guest, unless another option disables anonymous "
           "logins"),
    Option("anonymous-password", parse_password, "PASSWORD", "allow anonymous logins only while "
           "their user has this password; by default, only guest's is checked", secret=True),
    Option("auth-mechanisms", _some_of(*MECHANISMS), "NAMES", "comma-separated SASL mechanisms "
           "for AMQP", MECHANISMS),
    Option("cert-login-from", parse_name_source, "PART", "part of a client certificate that is the "
           "user name: common_name, distinguished_name, or a subject alternative name of the type "
           "dns, email or uri (dns:1 is the second)", _DEFAULTS.cert_login_from),
    Option("mqtt-cert-login", _boolean, "YES", "whether an MQTT client without credentials is "
           "logged in with its certificate: yes (the default) or no"),
    Option("max-message-size", parse_size, "SIZE", "maximum message size; the default depends on "
           "the profile"),
    Option("consumer-timeout", _number(1, 1 << 53), "MS", "milliseconds within which a consumer "
           "must ack a delivery; the default depends on the profile"),
    Option("memory-limit", _memory_limit, "LIMIT", "when to block publishers: a percentage of the "
           "available memory for the whole process, a size such as 512MB or 1GiB for the messages "
           "in memory, or off", "60%"),
    Option("tls-cert", _path, "FILE", "enable TLS with this certificate"),
    Option("tls-key", _path, "FILE", "private key, if it is not in the certificate file"),
    Option("tls-password", parse_password, "PASSWORD", "password of an encrypted private key",
           secret=True),
    Option("tls-ca", _path, "FILE", "request client certificates and verify them against this CA"),
    Option("tls-verify", _one_of("required", "optional"), "HOW", "with --tls-ca: whether a client "
           "certificate is required or optional", "required"),
    Option("tls-depth", _number(0, 255), "N", "with --tls-ca: maximum number of intermediate CAs "
           "in a client's certificate chain"),
    Option("tls-versions", _some_of(*TLS_VERSIONS), "VERSIONS", "comma-separated TLS versions to "
           "accept", TLS_VERSIONS),
    Option("tls-ciphers", _non_empty, "LIST", "cipher suites for TLS 1.2, as an OpenSSL cipher "
           "list"),
    Option("heartbeat", _number(*RANGES["heartbeat"]), "S", "heartbeat timeout proposed to "
           "clients, in seconds; 0 for none", _DEFAULTS.heartbeat, test_default=0),
    Option("handshake-timeout", _seconds, "S", "seconds within which a client must log in",
           _DEFAULTS.handshake_timeout, test_default=NO_TIMEOUT),
    Option("channel-max", _number(*RANGES["channel_max"]), "N", "maximum number of channels per "
           "connection; 0 for no limit", _DEFAULTS.channel_max),
    Option("frame-max", _number(*RANGES["frame_max"]), "BYTES", "maximum AMQP frame size, at "
           f"least {RANGES['frame_max'][0]}", _DEFAULTS.frame_max),
    Option("max-connections", _number(1, 1 << 31), "N", "maximum number of open connections"),
    Option("max-queues", _number(1, 1 << 31), "N", "maximum number of queues across all virtual "
           "hosts"),
    Option("loop", _one_of("auto", "asyncio", "uvloop"), "LOOP", "event loop: asyncio, uvloop, or "
           "auto to use uvloop if it is installed and there is no data directory", "auto"),
    Option("log-level", _one_of("debug", "info", "warning", "error"), "LEVEL", "minimum level to "
           "log: debug, info, warning or error", "info"),
    Option("log-format", _one_of("text", "json"), "FORMAT", "log format: text, or json for one "
           "object per line", "text"),
    Option("preload", _boolean, "YES", "load all code at the start, so that the installation can "
           "be deleted or upgraded", default=False, flag=True),
    Option("ready-file", _path, "FILE", "write the server's addresses to this JSON file while it "
           "accepts connections"),
    Option("parent-pid", _pid, "PID", "shut down when this process exits"),
    Option("ctl-dir", _path, "DIR", "directory through which rabbitmqctl and the other RabbitMQ "
           "tools reach the broker"),
    Option("test", _boolean, "YES", "run a test broker, which records events, uses a manual clock "
           "and is controlled over HTTP", default=False, flag=True),
    Option("clock", _one_of("system", "manual"), "CLOCK", "with --test: manual, which advances "
           "only on request, or system", "system", test_default="manual"),
    Option("control", _loopback, "[HOST:]PORT", "with --test: loopback address of the HTTP "
           "control API; a free port by default", test_default=("127.0.0.1", 0)),
)  # fmt: skip
PROFILE_SETTINGS = ("consumer_timeout", "max_message_size")
"""The options that override a value of the profile."""
LISTEN = (
    "host", "port", "unix", "tls-cert", "tls-key", "tls-ca", "tls-verify", "tls-depth",
    "tls-versions", "tls-ciphers", "tls-password",
)  # fmt: skip
"""The keys of a `[[listen]]` table, which adds a listener."""
USER = ("name", "password", "tags", "permissions")
"""The keys of a `[[users]]` table."""
