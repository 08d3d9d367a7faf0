"""Explains why each binding matches a message or not, for every exchange type.

The exchange is never modified, not even its caches. Source: semantics.md 47 to 49, 51 and 54.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...wire.fields import FieldValue, Table
from ..exchanges import (
    Binding,
    ConsistentHashExchange,
    DelayedExchange,
    Destination,
    DirectExchange,
    Exchange,
    FanoutExchange,
    HeadersExchange,
    ModulusHashExchange,
    PickingExchange,
    TopicExchange,
)
from ..exchanges.headers import X_MATCH, Pattern, required_headers
from ..message import Message
from .hints import difference_hint
from .topic_patterns import describe_mismatch, describe_wildcards, match_wildcards


@dataclass(slots=True)
class Key:
    """One of the keys that the message is routed by."""

    text: str
    label: str
    """`routing key`, `CC key` or `BCC key`."""

    def __str__(self) -> str:
        return f"{self.label} {self.text!r}"


@dataclass(slots=True)
class RoutingQuery:
    """The message to explain and all its keys, with its own routing key first."""

    message: Message
    keys: list[Key]


@dataclass(slots=True)
class BindingMatch:
    """The result of matching one binding against the message."""

    binding: Binding
    reason: str
    key_indexes: list[int]
    """Indexes into `RoutingQuery.keys` of the keys that matched; [0] for a keyless match."""


def match_bindings(exchange: Exchange, query: RoutingQuery) -> list[BindingMatch]:
    """Match the message against each binding of an exchange, in binding order. O(bindings).

    Does not support the default exchange, whose bindings are implicit.
    """
    bindings = exchange.bindings
    match exchange:
        case DelayedExchange():
            return match_bindings(exchange.inner, query)
        case ConsistentHashExchange():
            return _match_consistent_hash(exchange, query)
        case PickingExchange():
            return _match_picking(exchange, query)
        case DirectExchange():
            return [_match_direct(binding, query.keys) for binding in bindings]
        case TopicExchange():
            return [_match_topic(binding, query.keys) for binding in bindings]
        case HeadersExchange():
            headers = query.message.headers
            return [_match_headers(binding, headers, exchange.exact) for binding in bindings]
        case _:
            assert isinstance(exchange, FanoutExchange)
            return [
                BindingMatch(binding, "fanout matches every message", [0]) for binding in bindings
            ]


def _match_direct(binding: Binding, keys: list[Key]) -> BindingMatch:
    wanted = binding.routing_key
    key_indexes = [index for index, key in enumerate(keys) if key.text == wanted]
    if key_indexes:
        are = "is" if len(key_indexes) == 1 else "are"
        these = " and ".join(str(keys[index]) for index in key_indexes)
        return BindingMatch(binding, f"{these} {are} the binding key", key_indexes)
    if len(keys) > 1:
        return BindingMatch(binding, f"none of {', '.join(map(str, keys))} is {wanted!r}", [])
    reason = f"{keys[0]} is not {wanted!r}{difference_hint(keys[0].text, wanted)}"
    if match_wildcards(wanted, keys[0].text) is not None:
        reason += "; only a topic exchange treats the binding key as a pattern"
    return BindingMatch(binding, reason, [])


def _match_topic(binding: Binding, keys: list[Key]) -> BindingMatch:
    pattern = binding.routing_key
    key_indexes: list[int] = []
    hits: list[str] = []
    misses: list[str] = []
    for index, key in enumerate(keys):
        found = match_wildcards(pattern, key.text)
        if found is None:
            misses.append(f"{key} does not match: {describe_mismatch(pattern, key.text)}")
            continue
        key_indexes.append(index)
        how = f": {describe_wildcards(found)}" if found else ", word for word"
        hits.append(f"{key} matches{how}")
    return BindingMatch(binding, "; ".join(hits or misses), key_indexes)


def _match_headers(binding: Binding, headers: Table, exact: bool) -> BindingMatch:
    arguments = binding.arguments
    mode = str(arguments.get(X_MATCH, "all"))
    counted = {wanted[0]: wanted for wanted in required_headers(arguments)}
    ignored = [name for name in arguments if name != X_MATCH and name not in counted]
    hits: list[str] = []
    misses: list[str] = []
    for name, wanted in counted.items():
        # Use the exchange's own `Pattern` on a single header, so that equality is defined once.
        header_matches = Pattern(binding.destination, True, (wanted,), exact).matches(headers, {})
        (hits if header_matches else misses).append(
            _describe_header(name, arguments[name], headers, header_matches)
        )
    if mode.startswith("all"):
        matched, details = not misses, misses or hits
    else:
        matched, details = bool(hits), hits[:1] or misses
    if not details:
        details = [
            f"the binding names no headers, so it matches {'everything' if matched else 'nothing'}"
        ]
    start = f"x-match {mode}" if X_MATCH in arguments else "x-match defaults to all"
    reason = f"{start}: {'; '.join(details)}"
    if ignored:
        reason += f" ({', '.join(map(repr, ignored))} ignored unless x-match is {mode}-with-x)"
    return BindingMatch(binding, reason, [0] if matched else [])


def _describe_header(name: str, value: FieldValue, headers: Table, matched: bool) -> str:
    if name not in headers:
        return f"header {name!r} is missing"
    if matched:
        return f"header {name!r} is {'present' if value is None else repr(value)}"
    actual = headers[name]
    text = f"header {name!r} is {actual!r}, expected {value!r}"
    if isinstance(actual, str) and isinstance(value, str):
        return text + difference_hint(actual, value)
    return text


def _match_consistent_hash(
    exchange: ConsistentHashExchange, query: RoutingQuery
) -> list[BindingMatch]:
    if not exchange.is_bound:
        return []
    owner = exchange.owning_binding(query.message, tuple(key.text for key in query.keys))
    total = sum(int(binding.routing_key) for binding in exchange.bindings)
    prefix = f"the hash of {_describe_hashed_value(exchange, query)} maps to"
    falls = f"{prefix} {_describe_destination(owner.destination)}"
    matches: list[BindingMatch] = []
    for binding in exchange.bindings:
        share = f"has {int(binding.routing_key)} of {total} buckets"
        if binding is owner:
            matches.append(BindingMatch(binding, f"{prefix} this binding, which {share}", [0]))
        else:
            matches.append(BindingMatch(binding, f"{falls}; this binding {share}", []))
    return matches


def _match_picking(exchange: PickingExchange, query: RoutingQuery) -> list[BindingMatch]:
    picked = exchange.pick(tuple(key.text for key in query.keys))
    if picked is None:
        return []
    by_hash = isinstance(exchange, ModulusHashExchange)
    how = f"the hash of {query.keys[0]} maps to" if by_hash else "round-robin selects"
    reason = f"{how} {_describe_destination(picked)}"
    return [
        BindingMatch(binding, reason, [0] if binding.destination is picked else [])
        for binding in exchange.bindings
    ]


def _describe_hashed_value(exchange: Exchange, query: RoutingQuery) -> str:
    header = exchange.arguments.get("hash-header")
    if isinstance(header, str):
        if header not in query.message.headers:
            return f"header {header!r}, which is missing,"
        return f"header {header!r}, {query.message.headers[header]!r},"
    name = exchange.arguments.get("hash-property")
    if isinstance(name, str):
        value = getattr(query.message.properties, name)
        return f"property {name}, which is {'missing' if value is None else repr(value)},"
    return str(query.keys[0])


def _describe_destination(destination: Destination) -> str:
    kind = "exchange" if isinstance(destination, Exchange) else "queue"
    return f"{kind} {destination.name!r}"
