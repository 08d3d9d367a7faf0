"""The topic exchange, compared with a simple reference implementation without a trie."""

from __future__ import annotations

from itertools import product
from typing import TYPE_CHECKING
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker import PROFILES, Broker, Properties
from minibroker.errors import PreconditionFailed
from minibroker.model.broker_model import BrokerModel
from minibroker.model.exchanges import Binding, ExchangeDeclaration, FanoutExchange, TopicExchange
from minibroker.model.message import Message
from minibroker.model.profile import get_profile
from minibroker.model.vhost import VHost
from minibroker.wire.properties import PLAIN

from ...fuzz.cost import cost_of
from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.model.channel import Channel
    from minibroker.model.exchanges import Exchange

VHOST = VHost("/", BrokerModel(lambda: 0, str))


@pytest.fixture
def topic(declare: Callable[..., Exchange]) -> Exchange:
    return declare("topic")


@pytest.mark.sample(5)
@pytest.mark.semantics(48)
@pytest.mark.parametrize(
    ("pattern", "key", "does"),
    [
        ("a.b", "a.b", True),
        ("a.b", "a.c", False),
        ("a.b", "a", False),
        ("a.b", "a.b.c", False),
        ("a.*", "a.b", True),
        ("a.*", "a", False),
        ("a.*", "a.b.c", False),
        ("*", "a", True),
        ("*", "", False),
        ("*.*", "a..b", False),
        ("*.*.*", "a..b", True),
        ("*.b", ".b", True),
        ("*.b", "b", False),
        ("a.*", "a.", True),
        ("a.#", "a", True),
        ("a.#", "a.b", True),
        ("a.#", "a.b.c", True),
        ("a.#", "ab", False),
        ("#.a", "a", True),
        ("#.a", "b.c.a", True),
        ("#.a", "a.b", False),
        ("a.#.b", "a.b", True),
        ("a.#.b", "a..b", True),
        ("a.#.b", "a.x.y.b", True),
        ("a.#.b", "a", False),
        ("#", "", True),
        ("#", "a.b.c", True),
        ("", "", True),
        ("", "a", False),
        (".", ".", True),
        (".", "", False),
        ("#.*", "", False),
        ("#.*", "a", True),
        ("*.#.*", "a", False),
        ("*.#.*", "a.b", True),
        ("#.#", "", True),
        ("a*", "ab", False),
        ("a*", "a*", True),
        ("##", "a", False),
        ("a", "*", False),
        ("a", "#", False),
        ("*", "#", True),
        ("#", "*.#", True),
    ],
)
def test_a_pattern_matches_word_by_word(
    topic: Exchange,
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
    pattern: str,
    key: str,
    *,
    does: bool,
) -> None:
    bind(topic, topic, pattern)
    assert matched(topic, key) == (["x"] if does else [])


def test_a_binding_matches_once_however_many_trie_paths_reach_it(
    topic: Exchange,
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    bind(topic, declare(name="a"), "#.a.#.a.#")
    assert matched(topic, "a.a.a.a.a.a") == ["a"]
    assert matched(topic, "a") == []


def test_destinations_come_in_the_order_of_the_bindings_for_each_key(
    topic: Exchange,
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    for name, pattern in (("a", "#"), ("b", "k.x"), ("c", "*.x"), ("d", "k.#"), ("e", "k.x")):
        bind(topic, declare(name=name), pattern)
    assert matched(topic, "k.x") == ["a", "b", "c", "d", "e"]
    assert matched(topic, "k.y", "j.x") == ["a", "d", "c"]


def test_a_key_of_255_dots_and_many_hashes_is_matched_quickly(
    topic: Exchange,
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    bind(topic, declare(name="hashes"), ".".join(["#"] * 128))
    bind(topic, declare(name="pairs"), ".".join(["#", "a"] * 64))
    bind(topic, declare(name="never"), ".".join(["#", "a"] * 63 + ["b"]))
    bind(topic, declare(name="stars"), ".".join(["*"] * 128))
    bind(topic, declare(name="empty"), "." * 255)
    assert matched(topic, "." * 255) == ["hashes", "empty"]
    assert matched(topic, ".".join(["a"] * 128)) == ["hashes", "pairs", "stars"]


@pytest.mark.semantics(45)
@pytest.mark.parametrize("key", ["#.#.#", "#.*.#.*.#", "a.#.b.#.c.#", ".".join(["#"] * 128)])
def test_rabbitmq_4_3_rejects_a_third_hash(vhost: VHost, key: str) -> None:
    vhost.profile = get_profile("rabbitmq-4.3")
    topic = TopicExchange(ExchangeDeclaration("x", "topic"), vhost)
    with pytest.raises(PreconditionFailed, match="more than 2 '#' words"):
        topic.bind(Binding(topic, topic, key, {}))
    assert not topic.is_bound
    check_invariants(topic)


@pytest.mark.semantics(45)
@pytest.mark.parametrize("key", ["", "a.b.c", "*.*.*", "#", "a.#", "#.a.#", "a#b", "##.##.##"])
def test_rabbitmq_4_3_accepts_two_hashes(vhost: VHost, key: str) -> None:
    vhost.profile = get_profile("rabbitmq-4.3")
    topic = TopicExchange(ExchangeDeclaration("x", "topic"), vhost)
    assert topic.bind(Binding(topic, topic, key, {}))


@pytest.mark.semantics(45)
def test_older_versions_accept_any_number_of_hashes(
    topic: Exchange, bind: Callable[..., bool]
) -> None:
    assert bind(topic, topic, "#.#.#.#")


def reference(pattern: list[str], words: list[str]) -> bool:
    """Match a topic pattern by following the specification literally."""
    if not pattern:
        return not words
    if pattern[0] == "#":
        return reference(pattern[1:], words) or (bool(words) and reference(pattern, words[1:]))
    return bool(words) and pattern[0] in ("*", words[0]) and reference(pattern[1:], words[1:])


def split(key: str) -> list[str]:
    return key.split(".") if key else []


PATTERNS = st.lists(st.sampled_from(["a", "b", "", "*", "#", "a*"]), max_size=5).map(".".join)
KEYS = st.lists(st.sampled_from(["a", "b", "", "c", "*", "#"]), max_size=6).map(".".join)


@settings(deadline=None)
@given(st.lists(PATTERNS, max_size=8, unique=True), KEYS, st.data())
def test_the_trie_agrees_with_the_specification_even_after_unbinding(
    patterns: list[str], key: str, data: st.DataObject
) -> None:
    topic = TopicExchange(ExchangeDeclaration("x", "topic"), VHOST)
    bound: list[Binding] = []
    for pattern in patterns:
        destination = FanoutExchange(ExchangeDeclaration(pattern, "fanout"), VHOST)
        bound.append(Binding(topic, destination, pattern, {}))
        assert topic.bind(bound[-1])
    check_invariants(topic)
    while True:
        expected = [b.destination for b in bound if reference(split(b.routing_key), split(key))]
        assert list(topic.match(Message("x", key, PLAIN, b""), (key,))) == expected
        if not bound:
            break
        gone = bound.pop(data.draw(st.integers(0, len(bound) - 1)))
        assert topic.unbind(gone.destination, gone.routing_key, {})
        check_invariants(topic)


# -- through a channel


def is_reached(channel: Channel, exchange: str, key: str, **properties: object) -> bool:
    """Publish a message, purge `q`, and return whether the message was in it."""
    channel.publish(exchange, key, b"", Properties().replace(**properties))
    return channel.purge_queue("q") == 1


TOPICS: list[tuple[str, list[str], list[str]]] = [
    ("a.#", ["a", "a.b", "a.b.c", "a."], ["ab", "b.a", "", ".a"]),
    ("#.a", ["a", "b.a", "c.b.a", ".a"], ["ab", "a.b", ""]),
    ("*.b", ["a.b", ".b"], ["b", "a.a.b", "b.", ""]),
    ("*", ["a"], ["", "a.b", "."]),
    ("#", ["", "a", "a.b", "."], []),
    ("", [""], ["a", "."]),
    ("a..b", ["a..b"], ["a.b", "a...b"]),
    ("a.*.b", ["a.x.b", "a..b"], ["a.b", "a.x.y.b"]),
    ("a.#.b", ["a.b", "a.x.b", "a..b", "a.x.y.b"], ["a", "b", "ab"]),
    ("*.*", [".", "a.b", "a."], ["", "a", ".."]),
    ("#.#", ["", "a", "a.b"], []),
    ("*.#", ["a", "a.b", "."], [""]),
    ("#.*.#", ["a", "a.b", "a.b.c"], [""]),
    ("a*", ["a*"], ["ab", "a"]),
    ("a#", ["a#"], ["a", "a.b"]),
    ("A", ["A"], ["a"]),
    ("ä.*", ["ä.ö"], ["a.ö"]),
]


@pytest.mark.semantics(48)
@pytest.mark.parametrize(("pattern", "matching", "others"), TOPICS)
def test_a_topic_pattern_matches_words_between_dots(
    channel: Channel, pattern: str, matching: list[str], others: list[str]
) -> None:
    channel.declare_queue("q")
    channel.bind_queue("q", "amq.topic", pattern)
    for _ in range(2):  # the second publish uses the route cache
        assert [key for key in matching if not is_reached(channel, "amq.topic", key)] == []
        assert [key for key in others if is_reached(channel, "amq.topic", key)] == []


@pytest.mark.semantics(45)
@pytest.mark.parametrize("profile", PROFILES)
def test_more_than_two_hashes_in_a_binding_key_are_rejected_from_4_3(
    make_broker: Callable[..., Broker], profile: str
) -> None:
    channel = make_broker(profile=profile).connect().channel()
    channel.declare_queue("q", durable=True)
    channel.declare_exchange("x", "topic")
    for key in ("#.a.#", "#.#", "a#.b#.c#"):
        channel.bind_queue("q", "amq.topic", key)
    for key in ("#.a.#.b.#", "#.#.#"):
        if profile == "rabbitmq-4.3":
            with pytest.raises(PreconditionFailed, match="more than 2 '#' words"):
                channel.bind_queue("q", "amq.topic", key)
            with pytest.raises(PreconditionFailed, match="more than 2 '#' words"):
                channel.bind_exchange("x", "amq.topic", key)
        else:
            channel.bind_queue("q", "amq.topic", key)
            channel.bind_exchange("x", "amq.topic", key)
    channel.bind_queue("q", "amq.direct", "#.#.#")  # an ordinary key for a direct exchange


@settings(deadline=None)
@given(st.lists(PATTERNS, max_size=8, unique=True), st.lists(KEYS, min_size=2), st.integers(1, 30))
def test_several_keys_reach_the_union_of_their_destinations(
    patterns: list[str], keys: list[str], batch_bits: int
) -> None:
    topic = TopicExchange(ExchangeDeclaration("x", "topic"), VHOST)
    for pattern in patterns:
        destination = FanoutExchange(ExchangeDeclaration(pattern, "fanout"), VHOST)
        topic.bind(Binding(topic, destination, pattern, {}))
    expected = [each for key in keys for each in patterns if reference(split(each), split(key))]
    with patch("minibroker.model.exchanges.topic.BATCH_BITS", batch_bits):
        found = topic.match(Message("x", "", PLAIN, b""), tuple(keys))
    assert [each.name for each in found] == list(dict.fromkeys(expected))


@pytest.mark.parametrize(
    "keys", [(".".join("a" * 128),), tuple(f"a.a.a.a.{number}" for number in range(2000))], ids=len
)
def test_the_work_is_not_the_product_of_words_and_wildcards(keys: tuple[str, ...]) -> None:
    topic = TopicExchange(ExchangeDeclaration("x", "topic"), VHOST)
    for words in product("*#", repeat=9):
        topic.bind(Binding(topic, topic, ".".join(words), {}))
    assert cost_of(topic.match, Message("x", "", PLAIN, b""), keys).steps < 50_000
