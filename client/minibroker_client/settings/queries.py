"""Transport options in the query string of a URL."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any
from urllib.parse import parse_qsl, urlencode

from minibroker.common.advice import did_you_mean

from .options import OPTIONS, Option, family_of, ignored_option_warning, parse_value

_OTHER_PARAMETERS = {"azureservicebus": {"usedevelopmentemulator"}, "nats": (), "sqs": ()}
"""The backends whose URLs accept any parameter, with the ones that are used but are no options.
MongoDB's and MQTT's own code reports unknown parameters, and other URLs reject them.
"""


@cache
def options_for_urls(scheme: str) -> dict[str, Option]:
    """Return the options that a URL with this scheme may contain, by name."""
    families = {family_of(scheme)}
    options = {
        each.name: each
        for each in OPTIONS
        if each.is_for_any(families) and each.kind not in {"function", "object", "secret"}
    }
    if "mongodb" in families:
        del options["ssl"]  # pymongo has a parameter of this name
    return options


def url_options(scheme: str, query: str) -> dict[str, Any]:
    """Parse the transport options in a query string. Raises `ValueError` for an invalid value."""
    if not query:
        return {}
    known = options_for_urls(scheme)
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
        return ""
    if not option.is_for_any({family_of(scheme)}):
        return f"it is not an option of {scheme}://"
    reason = "URLs appear in logs" if option.kind == "secret" else "its value is not text"
    return f"pass it in transport_options, because {reason}"


def query_warnings(scheme: str, query: str, has_envelope: bool) -> Iterator[str]:
    """Yield a warning for each parameter that a URL accepts but that has no effect."""
    family, known = family_of(scheme), options_for_urls(scheme)
    for name, _ in parse_qsl(query):
        if name in known:
            if text := ignored_option_warning(name, {family}, has_envelope):
                yield text
        elif family in _OTHER_PARAMETERS and name.lower() not in _OTHER_PARAMETERS[family]:
            reason = why_not_in_url(scheme, name) or f"it is unknown{did_you_mean(name, known)}"
            yield f"the URL parameter {name!r} is ignored: {reason}"
