"""The client predicts a route only where the broker takes it."""

from itertools import product

import pytest

from minibroker.model.explaining.topic_patterns import match_wildcards
from minibroker.wire.amqp import spec
from minibroker.wire.properties import Properties
from minibroker_client.lifecycle.named_queues import declared_destination, topic_matches
from minibroker_client.lifecycle.topology import Topology


def bound(kind="direct", key="k", binding_arguments=None, exchange="x", **queue):
    topology = Topology()
    if kind is not None:
        topology.record(spec.ExchangeDeclare(exchange, kind))
    topology.record(spec.QueueDeclare(**{"queue": "q", **queue}), spec.QueueDeclareOk("q", 0, 0))
    topology.record(spec.QueueBind("q", exchange, key, arguments=binding_arguments or {}))
    return topology


def leads_to_queue(topology, headers=None, exchange="x", queues=("q",)):
    properties = Properties(headers=headers)
    return declared_destination(exchange, "k", properties, topology, queues) is not None


def test_topic_patterns_match_as_in_the_broker():
    def keys(*words):
        return [".".join(each) for size in range(4) for each in product(words, repeat=size)]

    for pattern, key in product(keys("a", "", "*", "#"), keys("a", "b", "")):
        assert topic_matches(pattern, key) == (match_wildcards(pattern, key) is not None)


@pytest.mark.parametrize(
    ("arguments", "headers", "expected"),
    [
        ({}, None, True),
        ({"x-match": "any"}, {"a": 1}, False),
        ({"a": 1, "b": 2}, {"a": 1}, False),
        ({"x-match": "any", "a": 1, "b": 2}, {"a": 1}, True),
        ({"a": None, "x-b": 2}, {"a": 5}, True),
        ({"x-match": "all-with-x", "x-b": 2}, {}, False),
        ({"a": 1}, {"a": True}, False),
    ],
)
def test_headers_are_matched_against_the_binding(arguments, headers, expected):
    assert leads_to_queue(bound("headers", "", arguments), headers) == expected


@pytest.mark.parametrize(
    "options",
    [
        {"auto_delete": True},
        {"exclusive": True},
        {"queue": ""},
        {"kind": "x-delayed-message"},
        {"kind": "direct", "key": "#"},
        {"kind": None, "key": "#"},
        {"kind": None, "binding_arguments": {"a": 1}},
    ],
    ids=str,
)
def test_temporary_queues_and_unknown_routes_require_no_queue(options):
    assert not leads_to_queue(bound(**options))


def test_an_expiring_queue_is_required():
    assert leads_to_queue(bound(arguments={"x-expires": 1000}))


def test_an_exchange_that_was_declared_elsewhere_leads_to_the_queue():
    assert leads_to_queue(bound(None))
    assert leads_to_queue(bound(None, "#", exchange="amq.topic"), exchange="amq.topic")


def test_only_the_given_queues_count():
    assert not leads_to_queue(bound(), queues=["other"])


@pytest.mark.parametrize(
    "removal",
    [spec.QueueUnbind("q", "x", "k", {}), spec.QueueDelete("q"), spec.ExchangeDelete("x")],
)
def test_a_removal_by_this_connection_ends_the_route(removal):
    topology = bound()
    assert leads_to_queue(topology)
    topology.record(removal)
    assert not leads_to_queue(topology)
