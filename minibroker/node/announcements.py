"""The addresses that a server announces, in its ready file and on standard output."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..server.protocols import AMQP, MANAGEMENT, METRICS, PROTOCOLS
from .config import ServeConfig
from .listeners import Listeners

_OTHER_MESSAGING = [each for each in PROTOCOLS if each is not AMQP and not each.is_http]


def addresses_of(listeners: Listeners, control_url: str | None) -> dict[str, Any]:
    """Return the URLs of the open listeners, under their keys in the ready file."""
    server = listeners.server
    return {
        "url": server.url,
        "native_url": server.native_url,
        "urls": server.urls,
        "native_urls": server.native_urls,
        **{each.service: listeners.url(each) for each in _OTHER_MESSAGING},
        **{f"{each.service}_urls": listeners.urls(each) for each in _OTHER_MESSAGING},
        "control": control_url,
        **{each.service: listeners.url(each) for each in (MANAGEMENT, METRICS)},
    }


def ready_lines(config: ServeConfig, addresses: Mapping[str, Any]) -> list[str]:
    """Return the lines for standard output, given the result of `addresses_of`."""
    lines = [f"ready {addresses['url']}"]
    # A script that did not pass `--management` expects no line for it.
    origins = [each.origin for each in config.listeners_of(MANAGEMENT)]
    for protocol in PROTOCOLS:
        if protocol in _OTHER_MESSAGING:
            by_port: dict[str, str] = {}
            for url in addresses[f"{protocol.service}_urls"]:
                by_port.setdefault(url.rpartition(":")[2], url)
            lines += (f"{protocol.service} {url}" for url in by_port.values())
        elif protocol is MANAGEMENT and addresses["management"] and "default" not in origins:
            lines.append(f"management {addresses['management']}")
    return lines
