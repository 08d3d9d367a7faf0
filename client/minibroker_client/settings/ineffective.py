"""The warnings about valid options that have no effect with a particular URL or other option."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from minibroker.common.directory_options import DIRECTORY_OPTIONS

from .options import BUILT_IN, LEASE_ALIASES, OPTION_PARAMETERS, OPTIONS, families_of, family_of
from .parameters import Parameters
from .queries import query_warnings, url_options
from .tls import TLS_SCHEMES, key_warnings


def url_warnings(options: Mapping[str, Any], place: Parameters) -> Iterator[str]:
    """Yield the warnings for one URL of a connection that has the given resolved options."""
    effective = place.options(options)
    yield from place.warnings
    yield from query_warnings(place.transport, place.query, bool(effective.get("envelope")))
    yield from _tls_warnings(place)
    if isinstance(jitter := effective.get("jitter"), int | float) and jitter > 1:
        yield f"the transport option 'jitter' is a fraction from 0 to 1, got {jitter}"
    for name, reason in _superseded(effective, place):
        if effective.get(name) is not None:
            yield f"the transport option {name!r} is ignored: {reason}"


def conflict_warnings(options: Mapping[str, Any], place: Parameters) -> Iterator[str]:
    """Yield a warning for each option in a URL that the resolved options override."""
    effective = place.options(options)
    for name, value in url_options(place.transport, place.query).items():
        if _differs(effective.get(name), value):
            yield (
                f"the URL parameter {name!r} is ignored, because transport_options or an earlier "
                "URL has set the option"
            )


def override_warnings(
    given: Mapping[str, Any], resolved: Mapping[str, Any], places: Sequence[Parameters]
) -> Iterator[str]:
    """Yield a warning for each of the `given` options that all of its URLs override."""
    for option in OPTIONS:
        name, parameter = option.name, OPTION_PARAMETERS.get(option.name)
        if given.get(name) is None or parameter == "ssl":
            continue
        values = [
            getattr(each, parameter) if parameter else each.options(resolved)[name]
            for each in places
            if option.is_for_any(families_of(each.transport))
        ]
        if values and all(_differs(value, given[name]) for value in values):
            source = "the URL" if parameter in {None, name} else f"{parameter!r}"
            yield f"the transport option {name!r} is ignored: {source} overrides it"


def _differs(first: object, second: object) -> bool:
    return first != second and str(first) != str(second)


def _tls_warnings(place: Parameters) -> Iterator[str]:
    family = family_of(place.transport)
    if not (place.ssl or place.transport in TLS_SCHEMES):
        return
    if family == "redis" and (place.hostname or "").startswith("/"):
        yield "'ssl' is ignored: Redis does not support TLS on a Unix socket"
    elif family == "azureservicebus" and "usedevelopmentemulator=true" in place.query.lower():
        yield "'ssl' is ignored: UseDevelopmentEmulator=true disables TLS"
    elif family in BUILT_IN - {"file", "memory"}:
        yield from key_warnings(family, place.ssl)


def _superseded(options: Mapping[str, Any], place: Parameters) -> Iterator[tuple[str, str]]:
    """Yield the names of the options that would have no effect, each with the reason."""
    family, has_envelope = family_of(place.transport), options.get("envelope")
    if place.broker is not None and getattr(place.broker, "directory", None) is not None:
        yield from ((name, "pass it to the Broker instead") for name in DIRECTORY_OPTIONS)
    # With the envelope, `visibility_timeout` also configures new SQS queues for Kombu's consumers.
    if "lease" in options and family in LEASE_ALIASES and not (family == "sqs" and has_envelope):
        yield LEASE_ALIASES[family], "'lease' overrides it"
    if has_envelope and family in {"sqs", "azureservicebus"} and "queue_name_prefix" in options:
        yield "prefix", "'queue_name_prefix' overrides it"
