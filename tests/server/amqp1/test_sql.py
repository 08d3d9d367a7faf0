"""SQL filter expressions: their evaluation, and the rejection of invalid ones.

The expected results come from RabbitMQ's documentation, "Stream Filtering".
"""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.server.amqp1.sql import (
    MAX_LIKE_COMPARISONS,
    MAX_TOKENS,
    BadExpression,
    compile_filter,
)
from minibroker.wire.amqp1.records import Header, MessageProperties
from minibroker.wire.amqp1.sections import Sections
from minibroker.wire.amqp1.values import Symbol

NOW = 1_753_365_622_460
MESSAGE = Sections(
    properties=MessageProperties(subject="order.created", user_id=b"John", group_sequence=6),
    application={
        "region": Symbol("EMEA"), "city": "Zürich", "odd name]": 1, "raw": b"\xff",
        "price": 99.5, "count": 7, "cold": -5, "none": 0, "rush": True, "gift": False,
    },
)  # fmt: skip


def matches(expression: str, message: Sections = MESSAGE) -> bool:
    return compile_filter(expression, lambda: NOW)(message)


@pytest.mark.parametrize(
    "expression",
    [
        "region = 'EMEA' AND price < 100",
        'region = "EMEA"',
        "a.region != 'APJ' AND application_properties.region <> 'AMER'",
        "p.subject LIKE 'order%' AND properties.user_id = 'John'",
        "p.user_id = 0x4A6F686E",
        "p.group_sequence % 3 = 0",
        "h.priority = 4",
        "[odd name]]] = 1",
        "UTC ( ) - 1000 < 1753365622460",
        "rush",
        "NOT gift AND NOT region = 'APJ'",
        "gift OR region = 'APJ' OR rush",
        "region IN ('APJ', 'EMEA') AND 'EMEA' IN (city, region)",
        "region NOT IN ('APJ')",
        "missing IS NULL AND region IS NOT NULL",
        "count + 2 * 3 = 13 AND (count + 2) * 3 = 27",
        "count - -2 = 9 AND count -2 = 5 AND +cold = -5",
        "10 - 2 - 3 = 5 AND 101 % 75 % 7 = 5",
        "cold % 3 = -2 AND 7 % cold = 2",
        "count = 7.0 AND 1.5E2 = 150",
        "region > 'AMER' AND 'It''s' = \"It's\"",
    ],
)
def test_an_expression_matches(expression: str) -> None:
    assert matches(expression)


@pytest.mark.parametrize(
    "expression",
    [
        "region = 'APJ'",
        "rush = 1",
        "count = '7'",
        "count > 'a'",
        "count AND rush",
        "price",
        "region + 1 = 2",
        "count / none > 0",
        "price % 2 = 1",
        "REGION = 'EMEA'",
        "[p.subject] = 'order.created'",
    ],
)
def test_an_expression_does_not_match(expression: str) -> None:
    assert not matches(expression)


@pytest.mark.parametrize(
    "unknown",
    [
        "missing = missing",
        "missing > 0",
        "missing + 1 = 1",
        "missing LIKE '%'",
        "count LIKE '7'",
        "raw LIKE '%'",
        "missing IN ('a')",
        "-city = 1",
    ],
)
def test_unknown_is_neither_true_nor_false(unknown: str) -> None:
    for expression in (unknown, f"NOT ({unknown})", f"{unknown} AND rush", f"gift OR {unknown}"):
        assert not matches(expression)
    assert matches(f"rush OR {unknown}")
    assert matches(f"NOT ({unknown} AND gift)")


@pytest.mark.parametrize(
    ("text", "pattern", "expected"),
    [
        ("John Doe", "John%", True),
        ("John Doe", "%Doe", True),
        ("John M. Doe", "John % Doe", True),
        ("John Doe", "John % Doe", False),
        ("a", "a%a", False),
        ("aa", "a%a", True),
        ("abcabd", "%ab_", True),
        ("a\nb", "a%b", True),
        ("🥕x", "__", True),
        ("x", "", False),
        ("", "%%", True),
        ("a.c", "a.c", True),
        ("abc", "a.c", False),
        ("xaxbxc", "%a%b%c", True),
        ("xbxaxc", "%a%b%c", False),
    ],
)
def test_a_like_pattern_must_match_the_whole_string(
    text: str, pattern: str, expected: bool
) -> None:
    assert matches(f"t LIKE '{pattern}'", Sections(application={"t": text})) is expected
    assert matches(f"t NOT LIKE '{pattern}'", Sections(application={"t": text})) is not expected


def test_an_escape_character_makes_a_wildcard_literal() -> None:
    message = Sections(application={"t": "_5%"})
    assert matches("t LIKE '!_%!%' ESCAPE '!'", message)
    assert not matches("t LIKE '!%%' ESCAPE '!'", message)


def test_a_long_near_match_fails_without_backtracking() -> None:
    pattern = "%a" * MAX_TOKENS
    assert not matches(f"t LIKE '{pattern[:-2]}b'", Sections(application={"t": "a" * 100_000}))


def test_an_explicit_priority_overrides_the_default() -> None:
    assert matches("header.priority > 6", Sections(header=Header(priority=7)))


@pytest.mark.parametrize(
    "expression",
    [
        "", "AND", "a =", "a = 1 = 2", "a b", "1 + NOT a", "(a", "a)", "a IN ()", "a NOT = 1",
        "1 IS NULL", "(a) IS NULL", "a IS 5", "a LIKE b", "a LIKE 0x48", "not a", "True", "upper",
        "m.a = 1", "p.colour = 'red'", "h.ttl = 1", "_a", "1a", "a$b", "a = 5.", "a = .5",
        "a = 5E2", "a = 1.0E999", "a = 0x1", "a = 0xab", "a = 'b", "UTC", "UTC(1)", "[\n]",
        "a LIKE '\n'", "a LIKE '%!' ESCAPE '!'", "a LIKE 'b' ESCAPE 'ab'", "é",
        "a" * 4097, "a LIKE '" + "%" * (MAX_TOKENS + 1) + "'", "a" + " OR a" * 100,
    ],
)  # fmt: skip
def test_an_invalid_expression_is_rejected(expression: str) -> None:
    with pytest.raises(BadExpression):
        compile_filter(expression, lambda: NOW)


def test_the_most_deeply_nested_expression_is_accepted() -> None:
    assert matches("(" * 99 + "rush" + ")" * 99)
    assert matches("NOT " * 198 + "rush")


@pytest.mark.parametrize("pattern", ["%{}b%", "%{}b", "%a%{}b%", "{}%_b"])
def test_like_takes_linear_time_on_a_long_value(pattern: str) -> None:
    like = f"t NOT LIKE '{pattern.format('a' * 4000)}'"
    assert matches(like, Sections(application={"t": "a" * 10_000_000}))


def test_a_search_with_underscores_in_a_very_long_value_is_unknown() -> None:
    def results(length: int) -> list[bool]:
        message = Sections(application={"t": "a" * length})
        return [matches(f"t {like} '%{'a_' * 500}%'", message) for like in ("LIKE", "NOT LIKE")]

    assert results(MAX_LIKE_COMPARISONS // 1000) == [True, False]
    assert results(MAX_LIKE_COMPARISONS // 1000 + 1) == [False, False]


@given(st.text("ab%_", max_size=7), st.text("ab", max_size=7))
def test_like_agrees_with_a_regular_expression(pattern: str, text: str) -> None:
    expected = re.fullmatch(pattern.replace("%", ".*").replace("_", "."), text) is not None
    assert matches(f"t LIKE '{pattern}'", Sections(application={"t": text})) is expected


def test_integers_may_exceed_the_range_of_a_float() -> None:
    huge = "9" * 400
    assert matches(f"price < {huge} AND {huge} * {huge} > {huge} AND {huge} % 2 = 1")
    assert not matches(f"price + {huge} > 0 OR {huge} / count > 0")
