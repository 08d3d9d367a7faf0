"""A pytest plugin that gives all connections the option `envelope="kombu"`.

With it, priority 0 is delivered first on Redis, as in Kombu.
"""

from __future__ import annotations

import minibroker_client

Connection = minibroker_client.Connection


def connection_with_envelope(*args, transport_options=None, **kwargs):
    options = {**(transport_options or {}), "envelope": "kombu"}
    return Connection(*args, transport_options=options, **kwargs)


minibroker_client.Connection = connection_with_envelope
