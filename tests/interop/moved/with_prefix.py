"""A pytest plugin that adds `prefix` to Kombu's prefix options, as their error message advises."""

from __future__ import annotations

import minibroker_client

Connection = minibroker_client.Connection


def connection_with_prefix(*args, transport_options=None, **kwargs):
    options = dict(transport_options or {})
    if prefix := options.get("global_keyprefix") or options.get("queue_name_prefix"):
        options["prefix"] = prefix
    return Connection(*args, transport_options=options, **kwargs)


minibroker_client.Connection = connection_with_prefix
