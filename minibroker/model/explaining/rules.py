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
from ..exchanges.headers import X_MATCH, Pattern, wanted_by
from ..message import Message
from .hints import only_in
from .topic_patterns import mismatch, wildcards, wildcards_text


@dataclass(slots=True)
class Key:
    """One of the keys that the message is routed by."""

    text: str
    what: str
    """`routing key`, `CC key` or `BCC key`."""

    def __str__(self) -> str:
        return f"{self.what} {self.text!r}"


@dataclass(slots=True)
class Question:
    """The message to explain and all its keys, with its own routing key first."""

    message: Message
    keys: list[Key]


@dataclass(slots=True)
class BindingMatch:
    """The result of matching one binding against the message."""

    binding: Binding
    because: str
    by: list[int]
    """Indexes into `RoutingQuery.keys` of the keys that matched; [0] for a keyless match."""


def matches_of(exchange: Exchange, question: Question) -> list[BindingMatch]:
    """Match the message against each binding of an exchange, in binding order. O(bindings).

    Does not support the default exchange, whose bindings are implicit.
    """
    bindings = exchange.bindings
    match exchange:
        case DelayedExchange():
            return matches_of(exchange.inner, question)
        case ConsistentHashExchange():
            return _by_hash(exchange, question)
        case PickingExchange():
            return _by_pick(exchange, question)
        case DirectExchange():
            return [_by_key(binding, question.keys) for binding in bindings]
        case TopicExchange():
            return [_by_pattern(binding, question.keys) for binding in bindings]
        case HeadersExchange():
            headers = question.message.headers
            return [_by_headers(binding, headers, exchange.exact) for binding in bindings]
        case _:
            assert isinstance(exchange, FanoutExchange)
            return [
                BindingMatch(binding, "fanout matches every message", [0]) for binding in bindings
            ]


def _by_key(binding: Binding, keys: list[Key]) -> BindingMatch:
    wanted = binding.routing_key
    by = [place for place, key in enumerate(keys) if key.text == wanted]
    if by:
        are = "is" if len(by) == 1 else "are"
        these = " and ".join(str(keys[place]) for place in by)
        return BindingMatch(binding, f"{these} {are} the binding key", by)
    if len(keys) > 1:
        return BindingMatch(binding, f"none of {', '.join(map(str, keys))} is {wanted!r}", [])
    because = f"{keys[0]} is not {wanted!r}{only_in(keys[0].text, wanted)}"
    if wildcards(wanted, keys[0].text) is not None:
        because += "; only a topic exchange treats the binding key as a pattern"
    return BindingMatch(binding, because, [])


def _by_pattern(binding: Binding, keys: list[Key]) -> BindingMatch:
    pattern = binding.routing_key
    by: list[int] = []
    hits: list[str] = []
    misses: list[str] = []
    for place, key in enumerate(keys):
        found = wildcards(pattern, key.text)
        if found is None:
            misses.append(f"{key} does not match: {mismatch(pattern, key.text)}")
            continue
        by.append(place)
        how = f": {wildcards_text(found)}" if found else ", word for word"
        hits.append(f"{key} matches{how}")
    return BindingMatch(binding, "; ".join(hits or misses), by)


def _by_headers(binding: Binding, headers: Table, exact: bool) -> BindingMatch:
    arguments = binding.arguments
    mode = str(arguments.get(X_MATCH, "all"))
    counted = {wanted[0]: wanted for wanted in wanted_by(arguments)}
    passed = [name for name in arguments if name != X_MATCH and name not in counted]
    hits: list[str] = []
    misses: list[str] = []
    for name, wanted in counted.items():
        # Use the exchange's own `Pattern` on a single header, so that equality is defined once.
        is_there = Pattern(binding.destination, True, (wanted,), exact).matches(headers)
        (hits if is_there else misses).append(_header(name, arguments[name], headers, is_there))
    if mode.startswith("all"):
        matched, said = not misses, misses or hits
    else:
        matched, said = bool(hits), hits[:1] or misses
    if not said:
        said = [
            f"the binding names no headers, so it matches {'everything' if matched else 'nothing'}"
        ]
    start = f"x-match {mode}" if X_MATCH in arguments else "x-match defaults to all"
    because = f"{start}: {'; '.join(said)}"
    if passed:
        because += f" ({', '.join(map(repr, passed))} ignored unless x-match is {mode}-with-x)"
    return BindingMatch(binding, because, [0] if matched else [])


def _header(name: str, value: FieldValue, headers: Table, is_there: bool) -> str:
    if name not in headers:
        return f"header {name!r} is missing"
    if is_there:
        return f"header {name!r} is {'present' if value is None else repr(value)}"
    there = headers[name]
    text = f"header {name!r} is {there!r}, expected {value!r}"
    if isinstance(there, str) and isinstance(value, str):
        return text + only_in(there, value)
    return text


def _by_hash(exchange: ConsistentHashExchange, question: Question) -> list[BindingMatch]:
    if not exchange.is_bound:
        return []
    owner = exchange.owner(question.message, tuple(key.text for key in question.keys))
    total = sum(int(binding.routing_key) for binding in exchange.bindings)
    what = f"the hash of {_hashed(exchange, question)} maps to"
    falls = f"{what} {_destination(owner.destination)}"
    matches: list[BindingMatch] = []
    for binding in exchange.bindings:
        share = f"has {int(binding.routing_key)} of {total} buckets"
        if binding is owner:
            matches.append(BindingMatch(binding, f"{what} this binding, which {share}", [0]))
        else:
            matches.append(BindingMatch(binding, f"{falls}; this binding {share}", []))
    return matches


def _by_pick(exchange: PickingExchange, question: Question) -> list[BindingMatch]:
    picked = exchange.pick(tuple(key.text for key in question.keys))
    if picked is None:
        return []
    by_hash = isinstance(exchange, ModulusHashExchange)
    how = f"the hash of {question.keys[0]} maps to" if by_hash else "round-robin selects"
    because = f"{how} {_destination(picked)}"
    return [
        BindingMatch(binding, because, [0] if binding.destination is picked else [])
        for binding in exchange.bindings
    ]


def _hashed(exchange: Exchange, question: Question) -> str:
    header = exchange.arguments.get("hash-header")
    if isinstance(header, str):
        if header not in question.message.headers:
            return f"header {header!r}, which is missing,"
        return f"header {header!r}, {question.message.headers[header]!r},"
    name = exchange.arguments.get("hash-property")
    if isinstance(name, str):
        value = getattr(question.message.properties, name)
        return f"property {name}, which is {'missing' if value is None else repr(value)},"
    return str(question.keys[0])


def _destination(destination: Destination) -> str:
    kind = "exchange" if isinstance(destination, Exchange) else "queue"
    return f"{kind} {destination.name!r}"
