"""Transport options in the query string of a URL."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from typing import Any
from urllib.parse import parse_qsl, urlencode

from minibroker.common.urls import has_own_query

from .options import (
    BUILT_IN,
    IGNORED_KOMBU_OPTIONS,
    OPTION_PARAMETERS,
    OPTIONS,
    Option,
    families_of,
    family_of,
    ignored_option_warning,
    parse_value,
)

_DRIVER_PARAMETERS = {"azureservicebus": {"usedevelopmentemulator"}, "nats": (), "sqs": ()}
"""The parameters that a backend's URL accepts besides its options, in lower case. The MongoDB,
PostgreSQL and MQTT code checks its own.
"""
SECRETS = frozenset(each.name for each in OPTIONS if each.kind == "secret")
_PARAMETER = re.compile(r"[?&]([\w.-]+)=([^&]*)")
_MONGODB_TIMEOUTS = frozenset({"connecttimeoutms", "serverselectiontimeoutms"})
_NAMING_OPTIONS = frozenset(
    {"prefix", "region", "envelope", *(each.name for each in OPTIONS if each.envelope)}
)
_WITHOUT_NAMING_OPTIONS = frozenset({"mongodb", *_DRIVER_PARAMETERS})
"""The backends whose URLs reject `_NAMING_OPTIONS`. Messages that were stored through such a URL
are in the default queues, so applying the option would hide them.
"""
DATA_LOCATIONS = _NAMING_OPTIONS | {"client_id", "domain", "master_name"}
"""The options that select where or how messages are stored."""
_ESSENTIAL = DATA_LOCATIONS | {"is_secure", "ssl", "tls"}


def is_for_driver(scheme: str, name: str) -> bool:
    """Return whether a URL passes on a parameter that is not one of its transport options."""
    family, name = family_of(scheme), name.lower()
    if family in _DRIVER_PARAMETERS:
        return name in _DRIVER_PARAMETERS[family]
    if family in {"mongodb", "postgresql"}:
        ours = {each.name for each in (*OPTIONS, *IGNORED_KOMBU_OPTIONS)}
        return name not in ours or name == "ssl" or (name == "port" and family == "postgresql")
    return has_own_query(scheme) and name not in SECRETS


def options_for_urls(scheme: str) -> dict[str, Option]:
    """Return the options that a URL with this scheme may contain, by name."""
    return _options_for_urls(frozenset(families_of(scheme)))  # `register` can change them


@cache
def _options_for_urls(families: frozenset[str]) -> dict[str, Option]:
    options = {
        each.name: each
        for each in OPTIONS
        if each.is_for_any({*families}) and each.kind not in {"function", "object", "secret"}
    }
    if families & _WITHOUT_NAMING_OPTIONS:
        options = {name: each for name, each in options.items() if name not in _NAMING_OPTIONS}
    if families & {"mongodb", "postgresql"}:
        del options["ssl"]  # pymongo and libpq have a parameter of this name
    if not families <= BUILT_IN:  # a third-party transport receives these in its `Address`
        options |= {each.name: each for each in OPTIONS if each.name in {"heartbeat", "ssl"}}
    return options


def url_options(scheme: str, query: str) -> dict[str, Any]:
    """Parse the transport options in a query string. Raises `ValueError` for an invalid value."""
    if not query:
        return {}
    known = options_for_urls(scheme).keys() - OPTION_PARAMETERS.keys()
    return {name: parse_value(name, text) for name, text in parse_qsl(query) if name in known}


def without_options(scheme: str, query: str) -> str:
    """Return the part of a query string that a backend's own library interprets."""
    known = options_for_urls(scheme)
    pairs = parse_qsl(query, keep_blank_values=True)
    return urlencode([(name, text) for name, text in pairs if name not in known])


def why_not_in_url(scheme: str, name: str) -> str:
    """Explain why a URL cannot contain an option. Returns an empty string for any other name."""
    option = next((each for each in OPTIONS if each.name == name), None)
    if option is None:
        families = families_of(scheme)
        reasons = (each for each in IGNORED_KOMBU_OPTIONS if each.is_for_any(families))
        return next((each.description for each in reasons if each.name == name), "")
    if not option.is_for_any(families_of(scheme)):
        return f"it is not an option of {scheme}://"
    if name in _NAMING_OPTIONS and option.kind != "object":
        return (
            f"a {scheme}:// URL never applies it. Remove it to use the default queues, or pass it "
            "in transport_options to use other queues"
        )
    reason = "URLs appear in logs" if option.kind == "secret" else "its value is not text"
    return f"pass it in transport_options, because {reason}"


def discarded_parameters(scheme: str, url: str, is_shared_directory: bool) -> Iterator[str]:
    """Yield a warning for each parameter that parsing accepts, but does not pass on.

    Raises `ValueError` if that parameter selects the queues or enables TLS.
    """
    # Nothing in a password may be mistaken for a name, which the warning would show.
    pairs = _PARAMETER.findall(url.strip().rpartition("@")[2])
    last, known = {name: text for name, text in pairs if text}, options_for_urls(scheme)
    for name, text in pairs:
        if name in _ESSENTIAL and text != last.get(name):
            raise ValueError(f"the URL parameter {name!r} must have exactly one value")
        ignored = f"the URL parameter {name!r} is ignored"
        if not text:
            yield f"{ignored}: it has no value"
        elif name in known and text != last[name]:
            yield f"the URL parameter {name!r} is repeated, and only its last value applies"
        elif name == "heartbeat" and not (name in known or text == "0" or is_shared_directory):
            yield f"{ignored}: {scheme}:// has no configurable heartbeats"
        elif name.startswith("ssl_") and scheme in {"file", "memory"}:
            yield f"{ignored}: {scheme}:// does not use the network"


def query_warnings(scheme: str, query: str, has_envelope: bool) -> Iterator[str]:
    """Yield a warning for each parameter that a URL accepts but that has no effect."""
    family, known = family_of(scheme), options_for_urls(scheme)
    for name, value in parse_qsl(query):
        if name in known:
            if text := ignored_option_warning(name, value, {family}, has_envelope):
                yield text
        elif family == "mongodb" and name.lower() in _MONGODB_TIMEOUTS:
            yield f"the URL parameter {name!r} is ignored: use `connect_timeout` instead"
