"""Combining the options in a connection's URLs with its `transport_options`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from minibroker.common.advice import warn_user
from minibroker.common.urls import has_own_query

from .ineffective import conflict_warnings, override_warnings, url_warnings
from .options import COMMON_OPTIONS, CheckedOptions, checked_options
from .parameters import Parameters
from .queries import url_options
from .records import Settings


def resolve_options(
    given: Mapping[str, Any] | None, places: Sequence[Parameters], warn: bool = True
) -> dict[str, Any]:
    """Validate the transport options, and add the options that the URLs set for the whole client.

    A transport's own options apply only to their URL, so `Parameters.address` adds them later.
    Pass `warn=False` if the warnings about these URLs have already been issued.
    """
    in_urls = {
        (each.transport, each.query): url_options(each.transport, each.query) for each in places
    }
    has_envelope = any("envelope" in each for each in in_urls.values())
    checked = checked_options(given, [each.transport for each in places], has_envelope)
    # A copy of a connection neither applies the same URLs again nor repeats their warnings.
    original = given if isinstance(given, CheckedOptions) else CheckedOptions()
    options = CheckedOptions(checked)
    for (scheme, query), in_url in reversed(in_urls.items()):  # the first URL wins
        if (scheme, query) not in original.in_urls:
            options.update(_common_options(scheme, in_url, checked))
    warnings = [text for each in places for text in url_warnings(options, each)]
    for each in places:
        if (each.transport, each.query) not in original.in_urls:
            warnings += conflict_warnings(options, each)
    if given and original is not given:
        warnings += override_warnings(checked, options, places)
    for text in dict.fromkeys(warnings):
        if warn and text not in original.warnings:
            warn_user(text)
    options.in_urls, options.warnings = in_urls, original.warnings.union(warnings)
    return options


def _common_options(
    scheme: str, in_url: Mapping[str, Any], given: Mapping[str, Any]
) -> dict[str, Any]:
    """Return a URL's options for the whole client, except where `given` takes precedence."""
    return {
        name: in_url[name]
        for name in sorted(COMMON_OPTIONS.intersection(in_url))
        # `?buffer=true` must not replace an outbox on disk by a buffer in memory.
        if not (name in given and (has_own_query(scheme) or name == "buffer"))
    }


def check_url(options: Mapping[str, Any], place: Parameters) -> None:
    """Warn about the settings that have no effect with a URL to which a connection switches."""
    for text in (*url_warnings(options, place), *conflict_warnings(options, place)):
        warn_user(text)


def settings_for(options: Mapping[str, Any], places: Sequence[Parameters]) -> Settings:
    """Parse resolved options, with the defaults for the URLs."""
    return Settings.of(options, all(each.is_shared_directory for each in places))
