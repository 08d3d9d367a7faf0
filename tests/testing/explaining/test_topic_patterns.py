"""Explanations of topic patterns: wildcard matches and the first mismatch."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.model.broker_model import BrokerModel
from minibroker.model.exchanges import Binding, ExchangeDeclaration, TopicExchange
from minibroker.model.explaining.topic_patterns import (
    describe_mismatch,
    describe_wildcards,
    match_wildcards,
)
from minibroker.model.message import Message
from minibroker.model.vhost import VHost
from minibroker.wire.properties import PLAIN

keys = st.lists(st.sampled_from(["a", "b", ""]), max_size=6).map(".".join)
VHOST = VHost("/", BrokerModel(lambda: 0, str))
patterns = st.lists(st.sampled_from(["a", "b", "*", "#", ""]), max_size=6).map(".".join)


def exchange_matches(pattern: str, key: str) -> bool:
    exchange = TopicExchange(ExchangeDeclaration("x", "topic"), VHOST)
    exchange.bind(Binding(exchange, exchange, pattern, {}))
    return bool(exchange.match(Message("x", key, PLAIN, b""), (key,)))


@given(patterns, keys)
def test_explanation_agrees_with_the_exchange_and_covers_the_whole_key(
    pattern: str, key: str
) -> None:
    found = match_wildcards(pattern, key)
    assert (found is not None) == exchange_matches(pattern, key)
    if found is None:
        assert describe_mismatch(pattern, key)
        return
    in_pattern = iter(found)
    words: list[str] = []
    for word in pattern.split(".") if pattern else []:
        words += next(in_pattern)[1] if word in {"*", "#"} else [word]
    assert words == (key.split(".") if key else [])


@pytest.mark.parametrize(
    ("pattern", "key", "text"),
    [
        ("a.*", "a.b", "'*' matches 'b'"),
        ("#", "a.b", "'#' matches 'a.b'"),
        ("a.#", "a", "'#' matches nothing"),
        ("*.#.c", "a.b.c", "'*' matches 'a', '#' matches 'b'"),
        ("*", ".", None),
        ("a.b", "a.b", ""),
        ("#", "", "'#' matches nothing"),
    ],
)
def test_wildcard_matches_are_listed_in_order(pattern: str, key: str, text: str | None) -> None:
    found = match_wildcards(pattern, key)
    assert (None if found is None else describe_wildcards(found)) == text


@pytest.mark.parametrize(
    ("pattern", "key", "text"),
    [
        ("a.y", "a.x", "word 2 'x' is not 'y'"),
        ("a.Error", "a.error", "word 2 'error' is not 'Error'; they differ only in case"),
        ("a.*", "a", "it has 1 word, but the pattern has 2"),
        ("a", "a.b.c", "it has 3 words, but the pattern has 1"),
        ("*", "", "it has no words, but the pattern has 1"),
        ("a.#.b.*", "a.b", "it has 2 words, but the pattern needs at least 3"),
        ("#.c", "a.b", "the last word 'b' is not 'c'"),
        ("#.c.*", "a.b.d", "word 2 'b' is not 'c'"),
        ("a.#.x.#.z", "a.b.c.z", "'#.x.#' does not match 'b.c'"),
        ("b.#", "a.b", "word 1 'a' is not 'b'"),
    ],
)
def test_first_mismatching_word_is_named(pattern: str, key: str, text: str) -> None:
    assert match_wildcards(pattern, key) is None
    assert describe_mismatch(pattern, key) == text
