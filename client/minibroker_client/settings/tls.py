"""Combining TLS settings from several places, and the settings that each backend supports."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

type Tls = bool | Mapping[str, Any]
TLS_SCHEMES = frozenset({"amqps", "minibrokers", "mqtts", "rediss", "valkeys"})
SUPPORTED_KEYS = {
    "sqs": ("ca_certs", "cert_reqs", "certfile", "keyfile"),
    "mongodb": ("ca_certs", "cert_reqs", "certfile", "check_hostname", "keyfile", "password"),
    "postgresql": ("ca_certs", "cert_reqs", "certfile", "check_hostname", "keyfile", "password"),
    "azureservicebus": ("ca_certs",),
}
"""The backends that use only some keys of the `ssl` dict. Other transports reject unknown keys."""
_TRUST_KEYS = frozenset({"ca_certs", "context"})
"""The keys that restrict which servers are trusted, and therefore must never be ignored."""
_HARMLESS_KEYS = frozenset(
    {"cert_reqs", "certfile", "check_hostname", "keyfile", "password", "server_hostname"}
)
"""Without these keys, a connection may fail, but the server is still verified."""


def override(old: Tls, new: Tls, source: str) -> tuple[Tls, tuple[str, ...]]:
    """Return the setting that results when `source` specifies `new`, and warnings about `old`.

    Raises `ValueError` if `new` would disable TLS.
    """
    if not old:
        return new, ()
    if not new:
        raise ValueError(f"'ssl' enables TLS, but {source} disables it: remove one of them")
    if not isinstance(new, Mapping):
        return old, ()  # retain the certificates
    if not isinstance(old, Mapping):
        return new, ()
    if _TRUST_KEYS.isdisjoint(new):
        new = {**{key: old[key] for key in old if key in _TRUST_KEYS}, **new}
    lost = [key for key in old if old[key] != new.get(key)]
    return new, tuple(_ignored(key, f"the settings in {source} replace it") for key in lost)


def key_warnings(family: str, tls: Tls) -> Iterator[str]:
    """Yield a warning for each key of the `ssl` dict that has no effect.

    Raises `ValueError` if more servers could be trusted without the key.
    """
    given = tls if isinstance(tls, Mapping) else {}
    keys = [key for key in given if given[key] is not None]
    supported = SUPPORTED_KEYS.get(family)
    for key in keys:
        is_harmless = key in _HARMLESS_KEYS
        if supported and key not in supported:
            reason = f"{family}:// supports only {', '.join(supported)}"
        elif not supported and "context" in keys and key not in {"context", "server_hostname"}:
            reason = "configure it in the given `context`"
            if key in {"cert_reqs", "check_hostname"} and given[key]:
                is_harmless = given["context"].check_hostname
        elif key in {"keyfile", "password"} and "certfile" not in keys:
            reason = "it requires `certfile`"
        else:
            continue
        if not is_harmless:
            raise ValueError(f"the 'ssl' setting {key!r} cannot be applied: {reason}")
        yield _ignored(key, reason)


def _ignored(key: str, reason: str) -> str:
    return f"the 'ssl' setting {key!r} is ignored: {reason}"
