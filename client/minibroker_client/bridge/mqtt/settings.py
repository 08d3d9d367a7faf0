"""The settings of an MQTT source or target, derived from its URL, its options and its link.

This module also checks the settings against a server's limits. It opens no connections.

Source: MQTT 5 section 3.2.2.3 (CONNACK properties, and the defaults for missing ones).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any
from urllib.parse import parse_qsl
from zlib import crc32

from minibroker.common.advice import did_you_mean
from minibroker.wire.mqtt import MAX_VARINT, PropertyValues

from ...network.dialling import TLS_OPTIONS
from ...settings.options import parse_flag
from ...settings.queries import options_for_urls
from ...transport.base import Address
from ..link import END_OPTION, BridgeLink
from .conversion import FOREVER, filter_of, topic_of

MQTT5, MQTT3 = "5", "3.1.1"
BRIDGE_ONLY = "can only be the source or target of a bridge, see docs/embedding/bridges.md"
MAX_WINDOW = 65535
"""The maximum number of unacked messages in each direction."""
EXCHANGES = frozenset({"", "amq.topic"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The connection and publishing settings of an MQTT source or target."""

    side: str
    """`"from"` for a source, `"to"` for a target."""
    client_id: str
    """The MQTT client ID. If it is empty, the server assigns one."""
    subscription_id: int = 0
    """A hash of the topic filter, or 0 if the client ID is derived from the filter anyway."""
    topic_filter: str = ""
    """The topic filter that a source subscribes to."""
    prefix: str = ""
    """The leading levels of all topics. They are not part of the routing keys."""
    protocol: str = MQTT5
    falls_back: bool = False
    """Whether to fall back to MQTT 3.1.1 if the server does not support MQTT 5."""
    retain: bool = False
    """Whether to set the retain flag on all published messages."""
    drops_unroutable: bool = False
    """Whether the link accepts that the server discards messages without subscribers."""
    state_expiry: int = FOREVER
    """The session expiry interval of a source, in seconds. MQTT 5 only."""
    window: int = MAX_WINDOW
    """The maximum number of unacked messages."""
    ssl: bool | Mapping[str, Any] = field(default=False, repr=False)


def settings_of(address: Address) -> Settings:
    """Build the settings from an address and the link that its options refer to.

    Raises:
        ValueError: A setting is invalid, or the connection does not belong to a link.
    """
    if END_OPTION not in address.options:
        raise ValueError(f"{address.transport}:// {BRIDGE_ONLY}")
    link, side = address.options[END_OPTION]
    if address.virtual_host != "/":
        raise ValueError(f"path {address.virtual_host!r}: MQTT has no virtual hosts (see `prefix`)")
    in_url = dict(parse_qsl(address.query, keep_blank_values=True))
    given = {**in_url, **address.options}
    unknown = sorted(in_url.keys() - options_for_urls("mqtt"))  # the link checks its own options
    if unknown:
        # also suggest the `ssl_*` URL parameters
        names = [*options_for_urls("mqtt"), *(f"ssl_{name}" for name in TLS_OPTIONS)]
        known = (
            did_you_mean(unknown[0], names) or f" (valid options: {', '.join(sorted(_READERS))})"
        )
        raise ValueError(f"unknown option {unknown[0]!r} for mqtt://{known}")
    read: dict[str, Any] = {
        name: _READERS[name](name, given[name]) for name in _READERS if name in given
    }
    read["ssl"] = _tls("ssl", address.ssl)
    if address.transport == "mqtts":
        read["ssl"] = read["ssl"] or True
    needs_headers = bool(link.opposite or (side == "from" and link.match_headers))
    if needs_headers and read.get("protocol") == MQTT3:
        _reject_mqtt3(link)
    read["falls_back"] = "protocol" not in read and not needs_headers
    if side == "from":
        return _source(link, read)
    return _target(link, read)


def _source(link: BridgeLink, read: dict[str, Any]) -> Settings:
    if link.queue_arguments is not None:
        raise ValueError("queue_arguments: MQTT has no queues to declare")
    if link.bindings:
        raise ValueError(
            "bindings: MQTT has no exchanges; select messages with the topic filter in `queue`"
        )
    for setting in ("unroutable", "unfit"):
        if getattr(link, setting) == "dead-letter":
            raise ValueError(
                f"{setting}: an MQTT source does not support dead-lettering; use 'retry' or 'drop'"
            )
    topic_filter = filter_of(link.queue, read.get("prefix", ""))
    client_id = _client_id(link.name, topic_filter)
    window = min(2 * link.confirm_window, MAX_WINDOW)
    values = {"client_id": client_id, **read}
    if "client_id" in read:
        values["subscription_id"] = crc32(topic_filter.encode()) % MAX_VARINT + 1
    return Settings(side="from", topic_filter=topic_filter, window=window, **values)


def _target(link: BridgeLink, read: dict[str, Any]) -> Settings:
    if link.exchange not in EXCHANGES:
        raise ValueError(
            f"exchange {link.exchange!r}: MQTT has no exchanges; use '' or 'amq.topic' (see "
            "`prefix`)"
        )
    if link.confirm_window > MAX_WINDOW:
        raise ValueError(
            f"confirm_window must be at most {MAX_WINDOW} for MQTT, got {link.confirm_window}"
        )
    values = {"client_id": "", "drops_unroutable": link.unroutable == "drop", **read}
    return Settings(side="to", window=link.confirm_window, **values)


def _reject_mqtt3(link: BridgeLink) -> None:
    if link.opposite:
        why = f"messages would loop forever between this link and its opposite {link.opposite[0]!r}"
    else:
        why = "match_headers would filter out and delete every message"
    raise ValueError(f"MQTT {MQTT3} has no headers, so {why}; use protocol 5")


def _client_id(name: str, topic_filter: str) -> str:
    """Derive a stable client ID of letters, digits and dashes, as some servers require."""
    digest = blake2b(f"{name}\0{topic_filter}".encode(), digest_size=6).hexdigest()
    return f"minibroker-{re.sub(r'[^A-Za-z0-9]+', '-', name)[:40].strip('-')}-{digest}"


def _string(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise ValueError(f"option {name} must be a string, got {value!r}")
    return value


def _prefix(name: str, value: object) -> str:
    prefix = _string(name, value).rstrip("/")
    if prefix:
        topic_of("", prefix)
    return prefix


def _protocol(name: str, value: object) -> str:
    if str(value) not in {MQTT5, MQTT3}:
        raise ValueError(f"option {name} must be {MQTT5!r} or {MQTT3!r}, got {value!r}")
    return str(value)


def _seconds(name: str, value: object) -> int:
    text = str(value)
    if not (text.isascii() and text.isdecimal() and int(text) <= FOREVER):
        raise ValueError(
            f"option {name} must be a whole number of seconds up to {FOREVER}, got {value!r}"
        )
    return int(text)


def _tls(name: str, value: object) -> bool | Mapping[str, Any]:
    if not isinstance(value, (bool, Mapping)):
        raise ValueError(f"option {name} must be a boolean or a table, got {value!r}")
    return value


_READERS = {
    "client_id": _string, "prefix": _prefix, "protocol": _protocol, "retain": parse_flag,
    "state_expiry": _seconds,
}  # fmt: skip


def incompatibility(settings: Settings, limits: PropertyValues) -> str:
    """Return the reason why the server's limits make the link impossible, or `""` if
    they do not.
    """
    if not limits.get("maximum_qos", 2):
        return "the server supports only QoS 0, but a bridge requires QoS 1"
    if not limits.get("receive_maximum", 1):
        return "the server's Receive Maximum is 0, so it accepts no QoS 1 messages"
    topic_filter = settings.topic_filter
    if not limits.get("wildcards_available", True) and ("+" in topic_filter or "#" in topic_filter):
        return (
            f"the server does not support wildcard subscriptions such as {topic_filter!r}; use an "
            "exact topic"
        )
    return ""


def limit_warnings(settings: Settings, limits: PropertyValues) -> Iterator[str]:
    """Yield a warning for each server limit that restricts the link without preventing it."""
    expiry, asked = limits.get("session_expiry"), settings.state_expiry
    if settings.side == "from" and expiry is not None and expiry < asked:
        wanted = "indefinitely" if asked == FOREVER else f"for {asked} seconds"
        yield (
            f"the server keeps messages for {expiry} seconds while the bridge is offline, not "
            f"{wanted}"
        )
    if settings.side == "to" and settings.retain and not limits.get("retain_available", True):
        yield "the server does not support retained messages, so the retain option has no effect"
