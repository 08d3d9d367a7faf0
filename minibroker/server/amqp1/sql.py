"""SQL filter expressions, which select the messages that a client reads from a stream.

`compile_filter` turns an expression into a function once. Evaluation uses SQL's three-valued logic
(`True`, `False`, or `None` for unknown), and only `True` selects the message.

Source: OASIS "AMQP Filter Expressions 1.0", section 6; RabbitMQ documentation, "Stream Filtering";
RabbitMQ's `rabbit_amqp_filter_sql` for the supported subset.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from dataclasses import fields
from decimal import Decimal
from functools import partial
from math import isfinite
from typing import Any, NamedTuple
from uuid import UUID

from ...wire.amqp1.records import MessageProperties
from ...wire.amqp1.sections import Sections

type Term = Callable[[Sections], Any]
"""Evaluates a subexpression for a message. Strings evaluate to bytes, and unknown to `None`."""

MAX_LENGTH = 4096
"""Maximum length of an expression, in characters."""
MAX_TOKENS = 200
"""Maximum number of tokens, and of `%` signs. Both add work for every message of the stream."""
MAX_LIKE_COMPARISONS = 2_000_000
"""Maximum product of a value's length and the width of a `LIKE` part such as `%a_b%`."""
DEFAULT_PRIORITY = 4
"""The priority of a message that has none."""
_TOKEN = re.compile(
    r"""[ \t\f\n\r]*(?:
    (?P<text>'(?:[^']|'')*'|"(?:[^"]|"")*")
    |(?P<binary>0x(?:[0-9A-F]{2})+)
    |(?P<number>[0-9]+(?:\.[0-9]+(?:E[+-]?[0-9]+)?)?)
    |(?P<field>[a-zA-Z][a-zA-Z_-]*\.[a-zA-Z][a-zA-Z0-9_]*)
    |(?P<name>[a-zA-Z][a-zA-Z0-9_]*)
    |\[(?P<delimited>(?:[^\[\]]|\[\[|\]\])*)\]
    |(?P<sign><>|!=|>=|<=|[-=<>+*/%(),])
    |(?P<end>\Z)
    )""",
    re.VERBOSE | re.ASCII,
)
KEYWORDS = {"AND", "OR", "NOT", "LIKE", "IN", "IS", "NULL", "ESCAPE", "TRUE", "FALSE", "UTC"}
RESERVED = KEYWORDS | {
    "DATE", "EXISTS", "INF", "LEFT", "LOWER", "NAN", "RIGHT", "SUBSTRING", "UPPER",
}  # fmt: skip
APPLICATION = {"a", "application_properties"}
FIELDS = {field.name for field in fields(MessageProperties)}
OR, AND, NOT, COMPARISON, SUM, PRODUCT = range(1, 7)
"""Operator precedence levels, from lowest to highest."""
_LEVELS = {
    "OR": OR, "AND": AND,
    "=": COMPARISON, "<>": COMPARISON, "!=": COMPARISON, "<": COMPARISON, ">": COMPARISON,
    "<=": COMPARISON, ">=": COMPARISON, "LIKE": COMPARISON, "IN": COMPARISON, "IS": COMPARISON,
    "NOT": COMPARISON,
    "+": SUM, "-": SUM, "*": PRODUCT, "/": PRODUCT, "%": PRODUCT,
}  # fmt: skip


class BadExpression(Exception):
    """The expression is invalid or unsupported. The message gives the reason."""


class _Token(NamedTuple):
    kind: str
    text: str


class _Part(NamedTuple):
    """The text before, between or after the `%` signs of a LIKE pattern."""

    regex: re.Pattern[str]
    width: int
    is_literal: bool
    """Whether it has no `_`, so that a search for it takes linear time."""


def compile_filter(expression: str, now: Callable[[], int]) -> Callable[[Sections], bool]:
    """Compile an SQL expression to a predicate on messages.

    `now` supplies the value of `UTC()`, in milliseconds. Raises `BadExpression`.
    """
    if len(expression) > MAX_LENGTH:
        raise BadExpression(
            f"expression has {len(expression)} characters; the maximum is {MAX_LENGTH}"
        )
    if expression.count("%") > MAX_TOKENS:
        raise BadExpression(f"expression has more than {MAX_TOKENS} '%' signs")
    parser = _Parser(_tokenize(expression), now)
    term = parser.expression(OR)
    parser.expect("")
    return lambda message: term(message) is True


def _tokenize(expression: str) -> list[_Token]:
    tokens, at = [], 0
    while True:
        found = _TOKEN.match(expression, at)
        if found is None:
            raise BadExpression(f"invalid syntax at {expression[at : at + 20]!r}")
        kind, text = found.lastgroup or "", found[found.lastgroup or 0]
        if kind == "name" and text.upper() in RESERVED:
            if text not in KEYWORDS:
                raise BadExpression(
                    f"{text!r} is a reserved word; write [{text}] to use it as a name"
                )
            kind = "sign"
        tokens.append(_Token(kind, text))
        if kind == "end":
            break
        at = found.end()
    if len(tokens) - 1 > MAX_TOKENS:
        raise BadExpression(f"expression has {len(tokens) - 1} tokens; the maximum is {MAX_TOKENS}")
    return tokens


class _Parser:
    """A precedence-climbing parser that turns tokens into a `Term`."""

    def __init__(self, tokens: list[_Token], now: Callable[[], int]) -> None:
        self._tokens = tokens
        self._at = 0
        self._now = now

    def _next(self) -> _Token:
        token = self._tokens[self._at]
        self._at += 1
        return token

    def _accept(self, text: str) -> bool:
        """Consume the next token if it is this operator or keyword; return whether it was."""
        token = self._tokens[self._at]
        matches = token.kind in {"sign", "end"} and token.text == text
        self._at += matches
        return matches

    def expect(self, text: str) -> None:
        """Consume the given token ("" for the end of input), or raise `BadExpression`."""
        if not self._accept(text):
            found = self._tokens[self._at].text or "end of expression"
            raise BadExpression(f"expected {text or 'end of expression'!r}, found {found!r}")

    def expression(self, min_level: int) -> Term:
        """Parse an expression whose operators have a precedence of at least `min_level`."""
        left: Term
        max_level = PRODUCT
        if min_level <= NOT and self._accept("NOT"):
            left, max_level = partial(_negation, self.expression(NOT)), AND
        else:
            left = self._operand()
        while True:
            token = self._tokens[self._at]
            level = _LEVELS.get(token.text, 0) if token.kind == "sign" else 0
            if not min_level <= level <= max_level:
                return left
            self._at += 1
            if level == COMPARISON:
                left, max_level = self._comparison(left, token.text), AND
            else:
                left = partial(_OPERATORS[token.text], left, self.expression(level + 1))
                max_level = min(max_level, level)

    def _comparison(self, left: Term, sign: str) -> Term:
        if sign == "NOT":
            follows = self._next().text
            if follows not in {"LIKE", "IN"}:
                raise BadExpression(f"expected LIKE or IN after NOT, found {follows!r}")
            return partial(_negation, self._comparison(left, follows))
        if sign == "LIKE":
            pattern = _pattern(
                self._string_literal(), self._string_literal() if self._accept("ESCAPE") else None
            )
            return partial(_like, left, pattern)
        if sign == "IN":
            return self._in_list(left)
        if sign == "IS":
            return self._is_null(left)
        return partial(_comparison, sign, left, self.expression(SUM))

    def _string_literal(self) -> str:
        kind, text = self._next()
        if kind != "text":
            raise BadExpression(f"expected a string literal, found {text!r}")
        return _unquoted(text)

    def _in_list(self, left: Term) -> Term:
        self.expect("(")
        values = [self.expression(SUM)]
        while self._accept(","):
            values.append(self.expression(SUM))
        self.expect(")")
        return partial(_is_in, left, values)

    def _is_null(self, left: Term) -> Term:
        if self._tokens[self._at - 2].kind not in {"field", "name", "delimited"}:
            raise BadExpression("IS must follow a field name")
        is_not = self._accept("NOT")
        self.expect("NULL")
        return lambda message: (left(message) is None) is not is_not

    def _operand(self) -> Term:
        for sign, apply in (("+", operator.pos), ("-", operator.neg)):
            if self._accept(sign):
                return partial(_signed, apply, self._primary())
        return self._primary()

    def _primary(self) -> Term:
        kind, text = self._next()
        if kind in {"name", "delimited", "field"}:
            return _field_term(kind, text)
        if text == "(":
            term = self.expression(OR)
            self.expect(")")
            return term
        if text == "UTC":
            self.expect("(")
            self.expect(")")
            return lambda _: self._now()
        constant = _constant(kind, text)
        return lambda _: constant


def _constant(kind: str, text: str) -> bool | float | bytes:
    if kind == "text":
        return _unquoted(text).encode()
    if kind == "binary":
        return bytes.fromhex(text[2:])
    if kind == "number" and "." not in text:
        return int(Decimal(text))  # An application can lower the number of digits that `int` reads.
    if kind == "number" and isfinite(float(text)):
        return float(text)
    if text in {"TRUE", "FALSE"}:
        return text == "TRUE"
    raise BadExpression(f"expected a value, found {text or 'end of expression'!r}")


def _unquoted(text: str) -> str:
    return text[1:-1].replace(2 * text[0], text[0])


def _field_term(kind: str, text: str) -> Term:
    """Return a term that reads the named field of a message. Raises `BadExpression`."""
    section, name = text.split(".") if kind == "field" else ("a", text)
    if kind == "delimited":
        _check_printable(text)
        name = text.replace("[[", "[").replace("]]", "]")
    if section in APPLICATION:
        return lambda message: _term_value(message.application.get(name))
    if section in {"p", "properties"} and name in FIELDS:
        return lambda message: _term_value(getattr(message.properties, name))
    if section in {"h", "header"} and name == "priority":
        return lambda m: DEFAULT_PRIORITY if m.header.priority is None else m.header.priority
    raise BadExpression(f"unknown field {text}")


def _term_value(value: Any) -> Any:
    """Convert a message field to its form in a term: strings and UUIDs become bytes."""
    if isinstance(value, str):
        return value.encode(errors="surrogatepass")
    return value.bytes if isinstance(value, UUID) else value


def _check_printable(text: str) -> None:
    if any(each < " " or each == "\x7f" for each in text):
        raise BadExpression(f"{text!r} contains a control character")


# -- Operators: each becomes a `Term` once all arguments but the message are bound


def _negation(term: Term, message: Sections) -> bool | None:
    value = term(message)
    return not value if isinstance(value, bool) else None


def _junction(decides: bool, left: Term, right: Term, message: Sections) -> bool | None:
    """Evaluate AND (`decides=False`) or OR (`decides=True`), short-circuiting on `decides`."""
    first = left(message)
    second = decides if first is decides else right(message)
    if second is decides:
        return bool(decides)
    return not decides if first is second is (not decides) else None


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _are_comparable(left: Any, right: Any) -> bool:
    """Return whether two values can be ordered: both are strings or both are numbers."""
    if isinstance(left, bytes):
        return isinstance(right, bytes)
    return _is_number(left) and _is_number(right)


def _is_same(left: Any, right: Any) -> bool:
    return isinstance(left, bool) is isinstance(right, bool) and bool(left == right)


_ORDERS: dict[str, Callable[[Any, Any], bool]] = {
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip


def _comparison(sign: str, left: Term, right: Term, message: Sections) -> bool | None:
    first, second = left(message), right(message)
    if first is None or second is None:
        return None
    if sign in _ORDERS:
        return _are_comparable(first, second) and bool(_ORDERS[sign](first, second))
    return _is_same(first, second) is (sign == "=")


def _is_in(left: Term, terms: list[Term], message: Sections) -> bool | None:
    value = left(message)
    return None if value is None else any(_is_same(value, each(message)) for each in terms)


def _remainder(left: Any, right: Any) -> int | None:
    """Return the integer remainder, with the sign of the dividend."""
    if not (isinstance(left, int) and isinstance(right, int)):
        return None
    rest = abs(left) % abs(right)
    return rest if left >= 0 else -rest


def _arithmetic(
    apply: Callable[[Any, Any], Any], left: Term, right: Term, message: Sections
) -> Any:
    first, second = left(message), right(message)
    if not (_is_number(first) and _is_number(second)):
        return None
    try:
        return apply(first, second)
    except ArithmeticError:
        return None


def _signed(apply: Callable[[Any], Any], term: Term, message: Sections) -> Any:
    value = term(message)
    return apply(value) if _is_number(value) else None


_OPERATORS: dict[str, Callable[[Term, Term, Sections], Any]] = {
    "OR": partial(_junction, True),
    "AND": partial(_junction, False),
    "+": partial(_arithmetic, operator.add),
    "-": partial(_arithmetic, operator.sub),
    "*": partial(_arithmetic, operator.mul),
    "/": partial(_arithmetic, operator.truediv),
    "%": partial(_arithmetic, _remainder),
}


def _pattern(pattern: str, escape: str | None) -> list[_Part]:
    """Compile a LIKE pattern: `%` matches any string, `_` one character. Raises `BadExpression`."""
    _check_printable(pattern)
    if escape is not None and len(escape) != 1:
        raise BadExpression(f"ESCAPE requires exactly one character, not {escape!r}")
    parts: list[list[str]] = [[]]
    characters = iter(pattern)
    for each in characters:
        if each == escape:
            literal = next(characters, "")
            if not literal:
                raise BadExpression(
                    f"pattern {pattern!r} ends with the escape character {escape!r}"
                )
            parts[-1].append(re.escape(literal))
        elif each == "%":
            parts.append([])
        else:
            parts[-1].append("." if each == "_" else re.escape(each))
    return [_Part(re.compile("".join(p), re.DOTALL), len(p), "." not in p) for p in parts]


def _like(left: Term, parts: list[_Part], message: Sections) -> bool | None:
    value = left(message)
    if not isinstance(value, bytes):
        return None
    try:
        return _matches_parts(value.decode(), parts)
    except UnicodeDecodeError:
        return None


def _matches_parts(text: str, parts: list[_Part]) -> bool | None:
    """Match a LIKE pattern without backtracking. The result is unknown if that takes too long."""
    first, last = parts[0], parts[-1]
    if len(parts) == 1:
        return first.regex.fullmatch(text) is not None
    at, end = first.width, len(text) - last.width
    if at > end or not first.regex.match(text) or not last.regex.match(text, end):
        return False
    for part in parts[1:-1]:
        if not part.is_literal and len(text) * part.width > MAX_LIKE_COMPARISONS:
            return None
        found = part.regex.search(text, at, end)
        if found is None:
            return False
        at = found.end()
    return True
