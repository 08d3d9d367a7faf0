"""The headers exchange.

Source: AMQP 0-9-1 section 3.1.3.4; RabbitMQ's `rabbit_exchange_type_headers`; semantics.md 49.

Values are compared in the form that RabbitMQ has after decoding a table, without their wire type.
Strings and byte arrays are both bytes, timestamps are numbers, and a decimal is its scale and
digits. Inside an array or table, each value keeps its type and field order matters.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Any, ClassVar, TypeAlias

from ...errors import PreconditionFailed
from ...wire.fields import FarTimestamp, FieldValue, Table, scaled, type_name
from ...wire.typed_values import TYPES_BY_LETTER
from ..arguments import formatting
from ..message import Message
from .exchange import Binding, BindingIdentity, Destination, Exchange, ExchangeDeclaration

if TYPE_CHECKING:
    from ..vhost import VHost

X_MATCH = "x-match"
SCALARS = frozenset({str, int, bool, bytes})
SELF_COMPARABLE = frozenset({int, float, bytes, FarTimestamp, *TYPES_BY_LETTER.values()})
"""Types whose values can be compared without conversion."""
TIMESTAMP_TYPES = frozenset({datetime, FarTimestamp})
MODES = ("all", "any", "all-with-x", "any-with-x")


RequiredHeader: TypeAlias = "tuple[str, FieldValue, object]"
"""A header that a binding requires: its name, its value, and the value's `_comparable` form."""


@dataclass(slots=True, eq=False)
class Pattern:
    """The header conditions of one binding, of which all or any must hold."""

    destination: Destination
    match_all: bool
    required: tuple[RequiredHeader, ...]
    exact: bool
    """See `Profile.exact_header_numbers`."""

    def matches(self, headers: Table, converted: dict[str, Any]) -> bool:
        """Return whether a message's headers satisfy the binding.

        `converted` caches the comparable forms of the headers, which may be large, across bindings.
        """
        match_all = self.match_all
        for name, value, content in self.required:
            actual = headers.get(name)
            kind = type(actual)
            if value is None or name not in headers:
                matched = name in headers
            elif kind is type(value) and kind in SCALARS:
                # Almost all headers have these types, and converting them takes four times as long.
                matched = actual == value
            else:
                if name not in converted:
                    converted[name] = actual if kind in SELF_COMPARABLE else _comparable(actual)
                matched = self._equals(actual, converted[name], value, content)
            if matched is not match_all:
                return matched
        return match_all

    def _equals(
        self, actual: FieldValue, found: Any, expected: FieldValue, content: object
    ) -> bool:
        if type(actual) in TIMESTAMP_TYPES and self.exact:
            found *= 1000
        if found != content:
            return False
        return not self.exact or isinstance(actual, float) == isinstance(expected, float)


class HeadersExchange(Exchange):
    """An exchange that matches message headers against binding arguments and ignores keys.

    A binding value of None (void) only requires the header to be present. Binding arguments that
    start with `x-` are matched only with `all-with-x` and `any-with-x`. Matching is O(binding
    arguments).
    """

    __slots__ = ("_patterns", "exact")

    type: ClassVar[str] = "headers"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost) -> None:
        super().__init__(declaration, vhost)
        self.routes_by_key = False
        self.exact = vhost.profile.exact_header_numbers
        self._patterns: dict[BindingIdentity, Pattern] = {}

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the destinations whose binding arguments match the message's headers."""
        if self._lazy_bindings:
            self._load_lazy_bindings()
        headers = message.headers
        converted: dict[str, Any] = {}
        return [p.destination for p in self._patterns.values() if p.matches(headers, converted)]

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

    def _add(self, binding: Binding) -> None:
        match_all = str(binding.arguments.get(X_MATCH, "all")).startswith("all")
        required = required_headers(binding.arguments)
        pattern = Pattern(binding.destination, match_all, required, self.exact)
        self._patterns[binding.identity] = pattern

    def _remove(self, binding: Binding) -> None:
        del self._patterns[binding.identity]

    def _check(self) -> None:
        super()._check()
        assert list(self._patterns) == [binding.identity for binding in self.bindings]


def required_headers(arguments: Table) -> tuple[RequiredHeader, ...]:
    """Return the headers that a binding with these arguments matches on."""
    with_x = str(arguments.get(X_MATCH)).endswith("-with-x")
    return tuple(
        (name, value, _comparable(value))
        for name, value in arguments.items()
        if name != X_MATCH and (with_x or not name.startswith("x-"))
    )


def _comparable(value: object) -> object:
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
        return [(name, type_name(field), _comparable(field)) for name, field in value.items()]
    if isinstance(value, list | tuple):
        return [(type_name(element), _comparable(element)) for element in value]
    if isinstance(value, bytearray):
        return bytes(value)
    raise TypeError(f"{value!r} is not a valid AMQP field value")
