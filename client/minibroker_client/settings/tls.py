"""Combining TLS settings from several places, and the settings that each backend supports."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, TypeAlias

Tls: TypeAlias = bool | Mapping[str, Any]
TLS_SCHEMES = frozenset({"amqps", "minibrokers", "mqtts", "rediss", "valkeys"})
SUPPORTED_KEYS = {
    "sqs": ("ca_certs", "cert_reqs", "certfile", "keyfile"),
    "mongodb": ("ca_certs", "cert_reqs", "certfile", "check_hostname", "keyfile", "password"),
    "postgresql": ("ca_certs", "cert_reqs", "certfile", "check_hostname", "keyfile", "password"),
    "azureservicebus": ("ca_certs",),
}
"""The backends that use only some keys of the `ssl` dict. Other transports reject unknown keys."""


def override(old: Tls, new: Tls, source: str) -> tuple[Tls, tuple[str, ...]]:
    """Return the setting that results when `source` specifies `new`, and warnings about `old`."""
    if not old:
        return new, ()
    if not new:
        return new, (f"'ssl' is ignored: {source} disables TLS",)
    if not isinstance(new, Mapping):
        return old, ()  # retain the certificates
    lost = [key for key in old if old[key] != new.get(key)] if isinstance(old, Mapping) else []
    return new, tuple(_ignored(key, f"the settings in {source} replace it") for key in lost)


def key_warnings(family: str, tls: Tls) -> Iterator[str]:
    """Yield a warning for each key of the `ssl` dict that has no effect."""
    keys = [key for key in tls if tls[key] is not None] if isinstance(tls, Mapping) else []
    supported = SUPPORTED_KEYS.get(family)
    for key in keys:
        if supported and key not in supported:
            yield _ignored(key, f"{family}:// supports only {', '.join(supported)}")
        elif not supported and "context" in keys and key not in {"context", "server_hostname"}:
            yield _ignored(key, "configure it in the given `context`")
        elif key in {"keyfile", "password"} and "certfile" not in keys:
            yield _ignored(key, "it requires `certfile`")


def _ignored(key: str, reason: str) -> str:
    return f"the 'ssl' setting {key!r} is ignored: {reason}"
