"""The headers exchange.

Source: AMQP 0-9-1 section 3.1.3.4; RabbitMQ's `rabbit_exchange_type_headers`; semantics.md 49.

Values are compared in the form that RabbitMQ has after decoding a table, without their wire type.
Strings and byte arrays are both bytes, timestamps are numbers, and a decimal is its scale and
digits. Inside an array or table, each value keeps its type and field order matters.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from math import isnan
from operator import attrgetter
from typing import TYPE_CHECKING, ClassVar

from ...errors import PreconditionFailed
from ...wire.amqp.encoded_properties import EncodedProperties, select_fields, select_headers
from ...wire.fields import FarTimestamp, FieldValue, Table, scaled, type_name
from ..arguments import formatting
from ..message import Message
from .exchange import Binding, Destination, Exchange, ExchangeDeclaration, RoutePattern

if TYPE_CHECKING:
    from ..vhost import VHost

X_MATCH = "x-match"
TIMESTAMP_TYPES = frozenset({datetime, FarTimestamp})
MODES = ("all", "any", "all-with-x", "any-with-x")

type RequiredHeader = tuple[str, FieldValue]
"""The name and value of a header that a binding requires."""

_order = attrgetter("order")


@dataclass(slots=True, eq=False)
class Pattern:
    """The header conditions of one binding, of which all or any must hold."""

    destination: Destination
    match_all: bool
    required: tuple[RequiredHeader, ...]
    exact: bool
    """See `Profile.exact_header_numbers`."""

    def matches(self, headers: Table, keys: dict[str, Hashable]) -> bool:
        """Return whether a message's headers satisfy the binding, without using an index.

        `keys` caches the `_value_key` of the headers, which may be large, across bindings.
        """
        for name, value in self.required:
            matched = name in headers
            if matched and value is not None:
                if name not in keys:
                    keys[name] = _value_key(headers[name], self.exact, True)
                matched = keys[name] == _value_key(value, self.exact, False)
            if matched is not self.match_all:
                return matched
        return self.match_all


@dataclass(slots=True, eq=False)
class Condition:
    """A header name with a value, or void, that bindings require. Compared by identity."""

    uses: int = 0


@dataclass(slots=True, eq=False)
class Node:
    """A trie node, with the bindings that match if all conditions on its path are met."""

    children: dict[Condition, Node] = field(default_factory=dict)
    bindings: set[Binding] = field(default_factory=set)


class HeadersExchange(Exchange):
    """An exchange that matches message headers against binding arguments and ignores keys.

    A binding value of None (void) only requires the header to be present. Binding arguments that
    start with `x-` are matched only with `all-with-x` and `any-with-x`.

    Bindings are stored in a trie of conditions: an `all` binding at the end of the path of its
    conditions, and an `any` binding under each of them. Matching follows only the conditions that
    the message meets.
    """

    __slots__ = ("_conditions", "_root", "exact")

    type: ClassVar[str] = "headers"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost) -> None:
        super().__init__(declaration, vhost)
        self.routes_by_key = False
        self.exact = vhost.profile.exact_header_numbers
        self._root = Node()
        self._conditions: dict[str, dict[Hashable, Condition]] = {}
        """The conditions of all bindings, by header name and `_value_key`. None means void."""

    def route_pattern(self, message: Message) -> RoutePattern:
        """Return the bound headers if they are still encoded, or else the conditions they meet."""
        if self._lazy_bindings:
            self._load_lazy_bindings()
        properties = message.properties
        if type(properties) is EncodedProperties and properties.encoded is not None:
            return select_fields(properties.encoded, self._conditions)
        return self._conditions_met(message)

    def _conditions_met(self, message: Message) -> tuple[Condition, ...] | None:
        """Return the conditions that the message meets, or None if a header is not valid AMQP."""
        conditions, met = self._conditions, []
        for name, value in select_headers(message.properties, conditions).items():
            if (by_key := conditions.get(name)) is not None:
                try:
                    key = _value_key(value, self.exact, True)
                except TypeError, ValueError:
                    return None
                if key in by_key:
                    met.append(by_key[key])
                if None in by_key:
                    met.append(by_key[None])
        return tuple(met)

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the destinations whose binding arguments match the message's headers."""
        if self._lazy_bindings:
            self._load_lazy_bindings()
        conditions = self._conditions_met(message)
        if conditions is None:  # an error only if a binding gets as far as comparing that header
            patterns, headers = map(self._pattern, self.bindings), message.headers
            return [each.destination for each in patterns if each.matches(headers, {})]
        met, nodes = set(conditions), [self._root]
        found: set[Binding] = set()
        for node in nodes:  # the list grows during iteration
            found |= node.bindings
            if children := node.children:
                nodes += map(children.__getitem__, children.keys() & met)
        return [binding.destination for binding in sorted(found, key=_order)]

    def validate(self, binding: Binding) -> None:
        """Raise `PreconditionFailed` if the binding's `x-match` is invalid."""
        mode = binding.arguments.get(X_MATCH, "all")
        if not isinstance(mode, str):
            raise PreconditionFailed(
                f"Invalid x-match field type {type_name(mode)} "
                f"(value {formatting.erlang_term(mode)}); expected longstr"
            )
        if mode not in MODES:
            raise PreconditionFailed(
                f"Invalid x-match field value {formatting.erlang_term(mode)}; "
                "expected all, any, all-with-x, or any-with-x"
            )

    def _pattern(self, binding: Binding) -> Pattern:
        match_all = str(binding.arguments.get(X_MATCH, "all")).startswith("all")
        required = required_headers(binding.arguments)
        return Pattern(binding.destination, match_all, required, self.exact)

    def _paths(self, binding: Binding) -> list[list[tuple[str, Hashable]]]:
        pattern = self._pattern(binding)
        steps = [
            (name, None if value is None else _value_key(value, self.exact, False))
            for name, value in pattern.required
        ]
        return [steps] if pattern.match_all else [[step] for step in steps]

    def _add(self, binding: Binding) -> None:
        for path in self._paths(binding):
            node = self._root
            for name, key in path:
                condition = self._conditions.setdefault(name, {}).setdefault(key, Condition())
                condition.uses += 1
                node = node.children.setdefault(condition, Node())
            node.bindings.add(binding)

    def _remove(self, binding: Binding) -> None:
        for path in self._paths(binding):
            node, edges = self._root, []
            for name, key in path:
                condition = self._conditions[name][key]
                condition.uses -= 1
                if not condition.uses:
                    del self._conditions[name][key]
                if not self._conditions[name]:
                    del self._conditions[name]
                edges.append((node, condition))
                node = node.children[condition]
            node.bindings.remove(binding)
            while edges and not node.bindings and not node.children:
                node, condition = edges.pop()
                del node.children[condition]


def required_headers(arguments: Table) -> tuple[RequiredHeader, ...]:
    """Return the headers that a binding with these arguments matches on."""
    with_x = str(arguments.get(X_MATCH)).endswith("-with-x")
    return tuple(
        (name, value)
        for name, value in arguments.items()
        if name != X_MATCH and (with_x or not name.startswith("x-"))
    )


def _value_key(value: FieldValue, exact: bool, in_message: bool) -> Hashable:
    """Return a key that a header and a binding argument share exactly when they match."""
    if type(value) is int:
        return value
    if type(value) is str:
        return value.encode("utf-8", "surrogatepass")
    if isinstance(value, float):
        if isnan(value):
            return "nan", in_message
        return ("float", value) if exact else value
    content = _comparable(value)
    is_scaled = exact and in_message and type(value) in TIMESTAMP_TYPES
    return content * 1000 if is_scaled and isinstance(content, int) else content


def _comparable(value: object) -> Hashable:
    """Convert a field value so that two results are equal exactly when the Erlang terms are.

    A `str` in the result represents an atom. Raises `TypeError` for a value that is not an AMQP
    field value.
    """
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (int, float, bytes)):
        return value
    if value is None:
        return "undefined"
    if isinstance(value, datetime):
        return int(value.timestamp())
    if isinstance(value, Decimal):
        return scaled(value)
    if isinstance(value, Mapping):
        return tuple([(name, type_name(each), _comparable(each)) for name, each in value.items()])
    if isinstance(value, list | tuple):
        return tuple([(type_name(element), _comparable(element)) for element in value])
    if isinstance(value, bytearray):
        return bytes(value)
    raise TypeError(f"{value!r} is not a valid AMQP field value")
