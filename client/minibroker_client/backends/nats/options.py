"""The NATS transport options that can also be given in the URL's query string."""

from __future__ import annotations

from dataclasses import replace
from urllib.parse import parse_qsl

from ...transport.base import Address

QUERY_OPTIONS = ("domain", "nkeys_seed", "user_credentials")


def with_query_options(address: Address) -> Address:
    """Return the address with its query parameters as options. Transport options take priority."""
    query = dict(parse_qsl(address.query))
    if "nkeys_seed_str" in query:
        raise ValueError(
            "nkeys_seed_str cannot be part of a URL, because URLs appear in logs: pass it in "
            "transport_options, or name a seed file with nkeys_seed"
        )
    given = {name: query[name] for name in QUERY_OPTIONS if name in query}
    return replace(address, options={**given, **address.options})
