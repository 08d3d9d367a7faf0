"""Notes on likely mistakes, for a message that is not routed as expected."""

from __future__ import annotations

from ...wire.properties import MAX_DELAY, X_DELAY, parse_delay
from ..direct_reply import is_reply_address
from ..exchanges import ConsistentHashExchange, DefaultExchange, DelayedExchange, Exchange
from ..vhost import VHost
from .hints import suggestion
from .rules import BindingMatch, RoutingQuery


def exchange_notes(
    exchange: Exchange, vhost: VHost, question: RoutingQuery, matches: list[BindingMatch]
) -> list[str]:
    """Return the notes for an exchange, given the match results of its bindings."""
    if isinstance(exchange, DefaultExchange):
        return _default_exchange_notes(
            vhost, question, {each.binding.routing_key for each in matches}
        )
    notes: list[str] = []
    inner = exchange
    if isinstance(exchange, DelayedExchange):
        notes.append(_delay_note(exchange, question))
        inner = exchange.inner
    if isinstance(inner, ConsistentHashExchange) and inner.routes_by_key and len(question.keys) > 1:
        notes.append("only the routing key is hashed, not the CC and BCC keys")
    if not matches:
        notes.append("the exchange has no bindings")
    if any(each.key_indexes for each in matches):
        return notes
    bound = {each.binding.destination for each in matches}
    for key in question.keys:
        queue = vhost.queues.get(key.text)
        if queue is not None and queue not in bound:
            notes.append(
                f"queue {key.text!r} exists but is not bound to this exchange; only the "
                "default exchange routes by queue name"
            )
    return notes


def _default_exchange_notes(vhost: VHost, question: RoutingQuery, found: set[str]) -> list[str]:
    notes: list[str] = []
    for key in dict.fromkeys(key.text for key in question.keys):
        if key in found:
            continue
        if is_reply_address(key):
            notes.append(f"the direct reply-to address {key!r} is inactive: its consumer is gone")
            continue
        notes.append(f"there is no queue {key!r}{suggestion(key, vhost.queues)}")
        if key and key in vhost.exchanges:
            notes.append(f"{key!r} is an exchange; the default exchange routes only to queues")
    return notes


def _delay_note(exchange: DelayedExchange, question: RoutingQuery) -> str:
    headers = question.message.headers
    routed = f"it is routed immediately, as {exchange.inner.type}"
    if X_DELAY not in headers:
        return f"there is no header {X_DELAY!r}: {routed}"
    if parse_delay(headers[X_DELAY]) < 0:
        return f"header {X_DELAY!r} is {headers[X_DELAY]!r}, so the delay has elapsed: {routed}"
    return (
        f"header {X_DELAY!r} is {headers[X_DELAY]!r}, not a number from 1 to {MAX_DELAY}: {routed}"
    )


def unknown_exchange_notes(vhost: VHost, exchange: str, routing_key: str) -> list[str]:
    """Return the notes for an exchange that does not exist."""
    near = suggestion(exchange, named_exchanges(vhost))
    notes = [f"there is no exchange {exchange!r}{near}"]
    if exchange in vhost.queues:
        notes.append(
            f"{exchange!r} is a queue: publish to the default exchange, '', with {exchange!r} as "
            f"the routing key instead of {routing_key!r}"
        )
    return notes


def named_exchanges(vhost: VHost) -> list[str]:
    """Return the names of all exchanges except the default exchange."""
    return [name for name in vhost.exchanges if name]
