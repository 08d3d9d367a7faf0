"""The keys and values of topology entries, and the process-local topology store."""

from __future__ import annotations

import secrets
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.model.arguments import QueueDeclaration
from minibroker.model.exchanges import ExchangeDeclaration
from minibroker_client.backends.core.topology import (
    BindingEntry,
    LocalTopology,
    binding_key,
    encode_exchange,
    encode_queue,
    entity_key,
    parse_key,
)
from minibroker_client.serialization import typed_json

NAMES = st.text(max_size=20)
VALUES = st.none() | st.booleans() | st.integers() | NAMES | st.binary(max_size=9)
ARGUMENTS = st.dictionaries(NAMES, VALUES | st.lists(VALUES, max_size=2), max_size=4).filter(
    lambda arguments: not {"__type__", "__value__"} <= arguments.keys()
)


def new_topology() -> LocalTopology:
    return LocalTopology.for_endpoint(secrets.token_hex(8))


@given(st.sampled_from("eq"), NAMES)
def test_any_name_round_trips_through_its_key(kind: str, name: str) -> None:
    assert parse_key(entity_key(kind, name)) == (kind, name)


@given(NAMES, st.booleans(), NAMES, NAMES, ARGUMENTS)
def test_any_binding_round_trips_through_its_key(
    source: str, to_exchange: bool, destination: str, key: str, arguments: dict[str, Any]
) -> None:
    fact = BindingEntry(source, to_exchange, destination, key, arguments)
    assert parse_key(binding_key(fact)) == fact


def test_a_bindings_key_does_not_depend_on_argument_order() -> None:
    one = {"x-match": "all", "a": 1, "table": {"x": 1, "y": [{"p": 1, "q": 2}]}}
    other = {"table": {"y": [{"q": 2, "p": 1}], "x": 1}, "a": 1, "x-match": "all"}
    keys = {binding_key(BindingEntry("e", False, "q", "k", each)) for each in (one, other)}
    assert len(keys) == 1


def test_no_two_bindings_have_the_same_key() -> None:
    topology = [
        BindingEntry("a", False, "b", "c", {}),
        BindingEntry("a", True, "b", "c", {}),
        BindingEntry("a", False, 'b","c', "", {}),
        BindingEntry("a", False, "b", "c", {"n": 1}),
        BindingEntry("a", False, "b", "c", {"n": "1"}),
        BindingEntry("", False, "ab", "c", {}),
    ]
    assert len({binding_key(each) for each in topology}) == len(topology)


@pytest.mark.parametrize(
    "key", ['["x","name"]', '["e"]', '["b","e",false,"q","k"]', "{}", "[]", "1", "no json"]
)
def test_an_unknown_key_is_rejected(key: str) -> None:
    with pytest.raises(ValueError, match="."):
        parse_key(key)


def test_a_queues_value_contains_only_non_default_settings() -> None:
    plain = QueueDeclaration("q")
    assert typed_json.decode(encode_queue(plain, "me")) == {}
    full = QueueDeclaration("q", True, True, True, {"b": 1, "a": 2})
    fields = {"owner": "me", "durable": True, "auto_delete": True, "exclusive": True}
    assert typed_json.decode(encode_queue(full, "me")) == {
        **fields,
        "arguments": {"a": 2, "b": 1},
    }


def test_an_exchanges_value_contains_its_type_and_non_default_settings() -> None:
    plain = ExchangeDeclaration("e", "topic")
    assert typed_json.decode(encode_exchange(plain)) == {"type": "topic"}
    full = ExchangeDeclaration("e", "fanout", True, True, True, {"alternate-exchange": "a"})
    assert typed_json.decode(encode_exchange(full)) == {
        "type": "fanout",
        "durable": True,
        "auto_delete": True,
        "internal": True,
        "arguments": {"alternate-exchange": "a"},
    }


def test_a_declarations_value_does_not_depend_on_argument_order() -> None:
    one = QueueDeclaration("q", arguments={"x-message-ttl": 1, "x-max-priority": 2})
    other = QueueDeclaration("q", arguments={"x-max-priority": 2, "x-message-ttl": 1})
    assert encode_queue(one, "me") == encode_queue(other, "me")


def test_a_local_store_is_shared_per_endpoint() -> None:
    endpoint = secrets.token_hex(8)
    LocalTopology.for_endpoint(endpoint).add("k", "v")
    assert LocalTopology.for_endpoint(endpoint).load() == {"k": "v"}
    assert new_topology().load() == {}


def test_an_entry_is_not_replaced() -> None:
    topology = new_topology()
    assert topology.add("k", "first") == "first"
    assert topology.add("k", "second") == "first"
    assert topology.load() == {"k": "first"}


def test_the_version_changes_only_with_the_entries() -> None:
    topology = new_topology()
    versions = [topology.version()]
    topology.add("k", "v")
    versions.append(topology.version())
    topology.add("k", "other")
    topology.load()["k"] = "mine alone"
    assert topology.version() == versions[-1]
    topology.remove(["k", "not there"])
    versions.append(topology.version())
    assert len(set(versions)) == 3
    assert topology.load() == {}


def test_next_version_predicts_the_version_after_a_change() -> None:
    topology = new_topology()
    before = topology.version()
    topology.add("k", "v")
    assert topology.next_version(before) == topology.version()
