"""Combining the options in a connection's URLs with its `transport_options`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from minibroker.common.advice import warn_user
from minibroker.common.urls import has_own_query

from .options import COMMON_OPTIONS, CheckedOptions, checked_options
from .parameters import Parameters
from .queries import query_warnings, url_options
from .records import Settings


def resolve_options(
    given: Mapping[str, Any] | None, places: Sequence[Parameters]
) -> dict[str, Any]:
    """Validate the transport options, and add the options that the URLs set for the whole client.

    A transport's own options apply only to their URL, so `Parameters.address` adds them later.
    """
    in_urls = [url_options(each.transport, each.query) for each in places]
    has_envelope = any("envelope" in each for each in in_urls)
    options = checked_options(given, [each.transport for each in places], has_envelope)
    for place, in_url in reversed(list(zip(places, in_urls, strict=True))):  # the first URL wins
        for name in sorted(COMMON_OPTIONS.intersection(in_url)):
            # `?buffer=true` must not replace an outbox on disk by a buffer in memory.
            yields = has_own_query(place.transport) or name == "buffer"
            if not (yields and name in (given or ())):
                options[name] = in_url[name]
    if not isinstance(given, CheckedOptions):  # a copy of a connection does not warn again
        for place in places:
            check_url(options, place)
    return options


def check_url(options: Mapping[str, Any], place: Parameters) -> None:
    """Warn about the query parameters of a URL that have no effect with the given options."""
    if not place.query:
        return
    effective = place.options(options)
    for text in query_warnings(place.transport, place.query, "envelope" in effective):
        warn_user(text)
    for name, value in url_options(place.transport, place.query).items():
        if str(effective.get(name)) != str(value) and effective.get(name) != value:
            warn_user(
                f"the URL parameter {name!r} is ignored, because transport_options or an earlier "
                "URL has set the option"
            )


def settings_for(options: Mapping[str, Any], places: Sequence[Parameters]) -> Settings:
    """Parse resolved options, with the defaults for the URLs."""
    return Settings.of(options, all(each.is_shared_directory for each in places))
