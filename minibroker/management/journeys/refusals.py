"""Describes why the broker refused a publish, and suggests the exchange that was meant."""

from __future__ import annotations

from ...common.advice import closest_match
from ..to_json import Row
from .visibility import Journey, Viewer

MAX_COMPARISONS = 2000
"""The number of name comparisons after which a request starts no further suggestion."""


def refusal_row(journey: Journey) -> Row:
    """Return the `refusal` field of a message's row, or no field if the message was accepted."""
    trail = journey.first
    if trail.refusal is None:
        return {}
    is_missing = trail.refusal.lacked_exchange
    closest = _closest_exchange(trail.message.exchange, journey.viewer) if is_missing else None
    return {"refusal": {"error": trail.refusal.error, "closest_exchange": closest}}


def _closest_exchange(name: str, viewer: Viewer) -> str | None:
    """Return the readable exchange with the most similar name, unless `name` exists by now."""
    known, exchanges = viewer.closest_exchanges, viewer.vhost.exchanges
    if name in known or name in exchanges or len(known) * len(exchanges) > MAX_COMPARISONS:
        return known.get(name)
    with viewer.vhost.lock:
        names = list(exchanges)
    known[name] = closest_match(name, filter(viewer.may_read, names))
    return known[name]
