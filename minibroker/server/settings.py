"""Server settings. One table drives the flags, configuration files and help of `minibroker serve`.

`ServerSettings` is the subset that an application passes to `Broker.listen`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, fields, replace
from typing import Any

from ..common.userfiles import expanded
from ..model.arguments import KINDS
from ..model.declare import LONGEST_NAME
from ..model.profile import DEFAULT, PROFILES, Profile, get_profile
from ..model.users import GUEST

RANGES = {
    "channel_max": (0, 0xFFFF),
    "heartbeat": (0, 0xFFFF),
    "frame_max": (8192, 1 << 31),
    "native_frame_max": (8192, 1 << 31),
}
"""The minimum and maximum of each value that is negotiated with clients."""
UNITS = {"": 1, "k": 1000, "m": 1000**2, "g": 1000**3, "ki": 1024, "mi": 1024**2, "gi": 1024**3}
WORDS = {"yes": True, "true": True, "on": True, "1": True,
         "no": False, "false": False, "off": False, "0": False}  # fmt: skip
LOCAL = {"localhost": "127.0.0.1", "127.0.0.1": "127.0.0.1", "::1": "::1"}
"""Loopback host names, and the address that each maps to."""
CENTURIES = 10.0**9
"""A timeout in seconds so long that advancing a test clock never triggers it."""


@dataclass(frozen=True, slots=True)
class ServerSettings:
    """Protocol limits and timeouts of a server. Immutable; the defaults are RabbitMQ's.

    Args:
        channel_max: Maximum number of open channels per connection, up to 65,535. 0 leaves only the
            protocol's limit.
        frame_max: Maximum AMQP frame size in bytes, at least 8,192. 0 means no limit.
        native_frame_max: Maximum frame payload in the native protocol, in bytes, at least 8,192.
        heartbeat: Heartbeat timeout proposed to clients, in seconds. 0 proposes none.
        handshake_timeout: Seconds that a client has to complete the handshake.
        close_timeout: Seconds that a client has to complete the closing handshake.
        refusal_delay: Seconds before disconnecting a client whose login failed and that does not
            support authentication failure notifications.
        anonymous_user: The user for SASL ANONYMOUS logins. An empty string disables them.

    Raises:
        ValueError: A value is out of range. The message names it.
    """

    channel_max: int = 2047
    """Maximum number of open channels per connection; 0 leaves only the protocol's limit."""
    frame_max: int = 131_072
    """Maximum AMQP frame size in bytes; 0 means no limit."""
    native_frame_max: int = 1 << 20
    """Maximum size in bytes of a frame's payload in the native protocol."""
    heartbeat: int = 60
    """Heartbeat timeout proposed to clients, in seconds; 0 proposes none."""
    handshake_timeout: float = 10.0
    """Seconds allowed from connecting to `connection.open`. Slower clients are disconnected."""
    close_timeout: float = 30.0
    """Seconds that a client has to answer `connection.close`, or to close the socket after the
    server has answered the client's own `connection.close`.
    """
    refusal_delay: float = 3.0
    """Seconds before disconnecting a client whose login failed, if it does not support being
    notified with `connection.close`.
    """
    anonymous_user: str = GUEST
    """The user for AMQP clients that log in with SASL ANONYMOUS; empty disables such logins."""

    def __post_init__(self) -> None:
        for name, (least, most) in RANGES.items():
            value = getattr(self, name)
            if not least <= value <= most and (name != "frame_max" or value):
                raise ValueError(f"{name} must be {least} to {most}, not {value}")
        for name in ("handshake_timeout", "close_timeout"):
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} must be more than 0 seconds, not {getattr(self, name)}")


class OptionError(ValueError):
    """An option is invalid. The message names the option, its origin and its value."""


@dataclass(frozen=True, slots=True)
class Option:
    """One option of `minibroker serve`. `name` is both its flag (without `--`) and its file key."""

    name: str
    parse: Callable[[str], Any]
    metavar: str
    help: str
    default: Any = None
    several: bool = False
    """Whether the option may be given more than once."""
    in_tests: Any = None
    """The default with `--test`, if it differs."""
    flag: bool = False
    """Whether the option is a flag on the command line. Elsewhere its value is yes or no."""

    @property
    def key(self) -> str:
        """The name with `_` instead of `-`, as used in Python and in environment variables."""
        return self.name.replace("-", "_")


def _number(least: int, most: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not re.fullmatch(r"[0-9]+", text) or not least <= int(text) <= most:
            raise ValueError(f"a number from {least} to {most} is wanted")
        return int(text)

    return parse


def _seconds(text: str) -> float:
    if not re.fullmatch(r"[0-9]+(\.[0-9]+)?", text) or float(text) <= 0:
        raise ValueError("a number of seconds above 0 is wanted")
    return float(text)


def _one_of(*words: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text not in words:
            raise ValueError(f"one of {', '.join(words)} is wanted")
        return text

    return parse


def _size(text: str) -> int:
    match = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) *([a-z]*?)b?", text.strip().lower())
    if match is None or match[2] not in UNITS:
        raise ValueError("a size such as 512MB or 1GiB is wanted")
    return round(float(match[1]) * UNITS[match[2]])


def _fsync(text: str) -> str:
    if text in {"always", "never"}:
        return text
    match = re.fullmatch(r"interval:([0-9]+)(ms)?", text)
    if match is None or not int(match[1]):
        raise ValueError("always, never or interval:MILLISECONDS is wanted")
    return f"interval:{match[1]}ms"


def _user(text: str) -> tuple[str, str]:
    name, colon, password = text.partition(":")
    if not name or not colon or not password:
        raise ValueError("NAME:PASSWORD is wanted")
    password.encode()
    return parse_name(name), password


def _text(text: str) -> str:
    if not text:
        raise ValueError("it must not be empty")
    if "\0" in text:
        raise ValueError("it must not have a character 0")
    return text


def _path(text: str) -> str:
    return expanded(_text(text))


def parse_name(text: str) -> str:
    """Validate the name of a user or virtual host. Raises `ValueError` if its length is invalid."""
    if not 0 < len(text.encode()) <= LONGEST_NAME:
        raise ValueError(f"1 to {LONGEST_NAME} bytes are wanted")
    return text


def _anonymous(text: str) -> str:
    return "" if text == "none" else parse_name(text)


def _names(text: str) -> frozenset[str]:
    names = [name.strip() for name in text.split(",")]
    return frozenset() if names == ["none"] else frozenset(map(parse_name, names))


def _process(text: str) -> int:
    if not re.fullmatch(r"[0-9]+", text) or not 1 < int(text) < 1 << 31:
        raise ValueError("the number of a process is wanted, and not 0 or 1, which never end")
    return int(text)


def _yes(text: str) -> bool:
    if text.lower() not in WORDS:
        raise ValueError("yes or no is wanted")
    return WORDS[text.lower()]


def _address(text: str) -> tuple[str, int]:
    """Parse `[HOST:]PORT` into a host and port. The default host is the loopback address."""
    host, colon, port = text.rpartition(":")
    host = host.strip("[]") if colon else "localhost"
    if not host:
        raise ValueError("[HOST:]PORT is wanted")
    return LOCAL.get(host, host), _PORT(port)


def _loopback(text: str) -> tuple[str, int]:
    if text.startswith(":") or (address := _address(text))[0] not in LOCAL.values():
        raise ValueError(
            "[HOST:]PORT is wanted, with 127.0.0.1, [::1] or localhost for HOST: whoever reaches "
            "it may do everything"
        )
    return address


_PORT = _number(0, 65535)
_OFFERED = ServerSettings()
OPTIONS = (
    Option("host", _text, "HOST", 'address to listen on; localhost is 127.0.0.1 and ::1, "*" is '
           "every address", "localhost"),
    Option("port", _PORT, "PORT", "port to listen on; 0 takes a free one", 5672),
    Option("unix", _path, "PATH", "a Unix socket to listen on, too"),
    Option("mqtt", _address, "[HOST:]PORT", "listen for clients of MQTT, too, usually on port "
           "1883; with TLS if --tls-cert is given"),
    Option("data", _path, "DIR", "keep what is durable in this directory; without it everything "
           "is in memory"),
    Option("fsync", _fsync, "WHEN", "what a confirm promises of a broker with --data: always, "
           "interval:MS or never", "always"),
    Option("profile", _one_of(*PROFILES), "NAME", "which RabbitMQ clients see: "
           + ", ".join(PROFILES), DEFAULT),
    Option("management", _address, "[HOST:]PORT", "where RabbitMQ's HTTP API is; by default "
           "on the same host, 10000 above --port"),
    Option("management-prefix", _text, "PATH", "the path below which the HTTP API and its page "
           "are, such as /rabbitmq"),
    Option("metrics", _address, "[HOST:]PORT", "where Prometheus finds the metrics; by "
           "default on the same host, 10020 above --port"),
    Option("no-management", _yes, "YES", "neither HTTP API nor metrics",
           default=False, flag=True),
    Option("user", _user, "NAME:PASSWORD", "a user who may do everything; may be given several "
           "times. Without any: guest, guest, from this machine only", several=True),
    Option("vhost", parse_name, "NAME", "a virtual host besides /; may be given several times",
           several=True),
    Option("definitions", _path, "FILE", "declare what is in a file that a RabbitMQ wrote, or "
           "`minibroker definitions export`"),
    Option("default-queue-type", _one_of(*KINDS), "TYPE", "of queues that say none, in virtual "
           "hosts that say none: " + ", ".join(KINDS)),
    Option("loopback-users", _names, "NAMES", "users who may log in from this machine only, with "
           "commas between them, or none", frozenset({GUEST})),
    Option("anonymous-user", _anonymous, "NAME", "who AMQP clients are that log in without a name "
           "(SASL ANONYMOUS); none: they may not", GUEST),
    Option("max-message-size", _size, "SIZE", "bytes of a message; by default as the profile"),
    Option("consumer-timeout", _number(1, 1 << 53), "MS", "milliseconds that a consumer has until "
           "it acks; by default as the profile"),
    Option("memory-limit", _size, "SIZE", "publishers wait while the queues hold more, such as "
           "512MB or 1GiB"),
    Option("tls-cert", _path, "FILE", "speak TLS, with this certificate"),
    Option("tls-key", _path, "FILE", "the certificate's key, where it is in another file"),
    Option("tls-ca", _path, "FILE", "ask clients for certificates of this authority"),
    Option("tls-verify", _one_of("required", "optional"), "HOW", "whether a client may come "
           "without a certificate: required or optional", "required"),
    Option("heartbeat", _number(*RANGES["heartbeat"]), "S", "seconds between heartbeats that are "
           "proposed; 0 for none", _OFFERED.heartbeat, in_tests=0),
    Option("handshake-timeout", _seconds, "S", "seconds that a client has to log in",
           _OFFERED.handshake_timeout, in_tests=CENTURIES),
    Option("channel-max", _number(*RANGES["channel_max"]), "N", "channels of a connection; 0 "
           "for any number", _OFFERED.channel_max),
    Option("frame-max", _number(*RANGES["frame_max"]), "BYTES", "bytes of a frame",
           _OFFERED.frame_max),
    Option("max-connections", _number(1, 1 << 31), "N", "connections at one time"),
    Option("max-queues", _number(1, 1 << 31), "N", "queues in all virtual hosts together"),
    Option("loop", _one_of("auto", "asyncio", "uvloop"), "LOOP", "event loop: auto is uvloop "
           "where it is installed", "auto"),
    Option("log-level", _one_of("debug", "info", "warning", "error"), "LEVEL", "least important "
           "messages that are logged", "info"),
    Option("log-format", _one_of("text", "json"), "FORMAT", "text, or json: one object in a line",
           "text"),
    Option("ready-file", _path, "FILE", "write its addresses into this file, in JSON, when it "
           "accepts connections; it is removed at the end"),
    Option("parent-pid", _process, "PID", "end when this process has ended, as after SIGTERM"),
    Option("test", _yes, "YES", "a broker for tests: it remembers what happened, its clock stands "
           "still, and it is told what to do over HTTP", default=False, flag=True),
    Option("clock", _one_of("system", "manual"), "CLOCK", "with --test: manual, which stands "
           "still until it is told to go on, or the system's", "system", in_tests="manual"),
    Option("control", _loopback, "[HOST:]PORT", "with --test: where it is told what to do over "
           "HTTP, from this machine only; a free port by default", in_tests=("127.0.0.1", 0)),
)  # fmt: skip
OF_PROFILE = ("consumer_timeout", "max_message_size")
"""The options that override a value of the profile."""
LISTEN = ("host", "port", "unix", "tls-cert", "tls-key", "tls-ca", "tls-verify")
"""The keys of a `[[listen]]` table, which adds a listener."""
USER = ("name", "password", "tags", "permissions")
"""The keys of a `[[users]]` table."""


def _given(values: Mapping[str, Any], keys: Collection[str]) -> dict[str, Any]:
    found = {option.key: values[option.name] for option in OPTIONS if option.key in keys}
    return {key: value for key, value in found.items() if value is not None}


def profile_of(values: Mapping[str, Any]) -> Profile:
    """Return the profile selected by the option values, with their overrides applied."""
    return replace(get_profile(values["profile"]), **_given(values, OF_PROFILE))


def server_settings_of(values: Mapping[str, Any]) -> ServerSettings:
    """Build `ServerSettings` from the option values that have the same names as its fields."""
    return ServerSettings(**_given(values, [each.name for each in fields(ServerSettings)]))
