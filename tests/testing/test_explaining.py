"""Property test: on any topology, `explain` and a real publish reach the same queues."""

from __future__ import annotations

import json
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from hypothesis import event, given
from hypothesis import strategies as st

from minibroker.clock import ManualClock
from minibroker.model.exchanges import ConsistentHashExchange, DelayedExchange
from minibroker.model.explaining import Explanation, explain
from minibroker.testing import TestBroker
from minibroker.wire.properties import Properties

from ..support.invariants import check_invariants

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.model.vhost import VHost
    from minibroker.wire.fields import FieldValue, Table

EXCHANGES = ("e0", "e1", "e2", "e3", "e4")
QUEUES = ("q0", "q1", "q2", "q3")
INNER = ("direct", "topic", "fanout", "headers", "x-consistent-hash")
HEADERS = ("n", "m", "x-a")
VALUES = (1, 2.0, "1", "b", True, None)
MODES = ("all", "any", "all-with-x", "any-with-x")
HASHED: tuple[Table, ...] = ({}, {"hash-header": "n"}, {"hash-property": "message_id"})

words = st.sampled_from(["a", "b", ""])
routing_keys = st.lists(words, max_size=3).map(".".join)
patterns = st.lists(st.sampled_from(["a", "b", "*", "#", ""]), max_size=5).map(".".join)
tables = st.dictionaries(st.sampled_from(HEADERS), st.sampled_from(VALUES), max_size=3)
arguments = st.tuples(tables, st.none() | st.sampled_from(MODES)).map(
    lambda drawn: drawn[0] if drawn[1] is None else {**drawn[0], "x-match": drawn[1]}
)


class BindingSpec(NamedTuple):
    """A binding to create."""

    source: str
    destination: str
    key: str
    weight: str
    arguments: Table


class ExchangeSpec(NamedTuple):
    """An exchange to declare."""

    type: str
    inner: str
    hashed: Table
    alternate: str | None


exchanges = st.builds(
    ExchangeSpec,
    st.sampled_from((*INNER, "x-delayed-message", "x-delayed-message", "x-delayed-message")),
    st.sampled_from(INNER),
    st.sampled_from(HASHED),
    st.none() | st.sampled_from((*EXCHANGES, "missing")),
)
binding_specs = st.builds(
    BindingSpec,
    st.sampled_from(EXCHANGES),
    st.sampled_from((*EXCHANGES, *QUEUES)),
    routing_keys | patterns,
    st.sampled_from("123"),
    arguments,
)
headers = st.builds(
    lambda table, cc, bcc, delay: {**table, **cc, **bcc, **delay},
    tables,
    st.just({}) | st.lists(routing_keys, max_size=2).map(lambda keys: {"CC": keys}),
    st.just({}) | st.lists(routing_keys, max_size=2).map(lambda keys: {"BCC": keys}),
    st.just({}) | st.sampled_from([500, "700", 500, 0, -1, "x"]).map(lambda ms: {"x-delay": ms}),
)


def build(channel: Channel, declarations: list[ExchangeSpec], bound: list[BindingSpec]) -> None:
    weighted = set()
    for name, each in zip(EXCHANGES, declarations, strict=True):
        options: dict[str, FieldValue] = {}
        if "x-consistent-hash" in {each.type, each.inner if "delayed" in each.type else ""}:
            options.update(each.hashed)
            weighted.add(name)
        if each.type == "x-delayed-message":
            options["x-delayed-type"] = each.inner
        if each.alternate is not None:
            options["alternate-exchange"] = each.alternate
        channel.declare_exchange(name, each.type, arguments=options)
    for queue in QUEUES:
        channel.declare_queue(queue)
    for binding in bound:
        key = binding.weight if binding.source in weighted else binding.key
        bind = channel.bind_queue if binding.destination in QUEUES else channel.bind_exchange
        bind(binding.destination, binding.source, key, binding.arguments)


def state(broker: TestBroker) -> object:
    """Return all state that `explain` could change by mistake."""
    vhost = broker.vhosts["/"]
    check_invariants(vhost)
    inner = [
        exchange.inner if isinstance(exchange, DelayedExchange) else exchange
        for exchange in vhost.exchanges.values()
    ]
    return (
        [(queue.name, queue.message_count, queue.seq) for queue in vhost.queues.values()],
        [(exchange.name, dict(exchange.route_cache)) for exchange in vhost.exchanges.values()],
        [each._buckets.total for each in inner if isinstance(each, ConsistentHashExchange)],
        [(binding.identity, binding.order) for each in inner for binding in each.bindings],
        held(vhost),
        broker.recorder.changes,
        vhost.timers.next,
    )


def held(vhost: VHost) -> Counter[str]:
    return Counter(
        {
            exchange.name: exchange.held
            for exchange in vhost.exchanges.values()
            if isinstance(exchange, DelayedExchange) and exchange.held
        }
    )


def counts(vhost: VHost) -> Counter[str]:
    return Counter(
        {queue.name: queue.message_count for queue in vhost.queues.values() if queue.message_count}
    )


@given(
    st.lists(exchanges, min_size=5, max_size=5),
    st.lists(binding_specs, min_size=5, max_size=20),
    st.sampled_from((*EXCHANGES, "")),
    routing_keys | st.sampled_from(QUEUES),
    headers,
    st.none() | st.sampled_from(["m1", "m2"]),
)
def test_explanation_predicts_the_routed_queues_and_changes_nothing(
    declarations: list[ExchangeSpec],
    bound: list[BindingSpec],
    exchange: str,
    key: str,
    table: Table,
    message_id: str | None,
) -> None:
    clock = ManualClock()
    with TestBroker(clock=clock) as broker:
        vhost = broker.vhosts["/"]
        channel = broker.connect().channel()
        build(channel, declarations, bound)
        before = state(broker)
        properties = Properties(headers=table, message_id=message_id)
        explanation = explain(vhost, exchange, key, properties=properties)
        assert state(broker) == before
        channel.publish(exchange, key, b"", properties)
        (published,) = broker.recorder.publications("/")
        event("queues" if explanation.queues else "held" if explanation.held else "unroutable")
        assert explanation.queues == published.queues, str(explanation)
        assert explanation.unroutable == published.unroutable, str(explanation)
        assert Counter(each.exchange for each in explanation.held) == held(vhost), str(explanation)
        arrived = counts(vhost)
        assert set(arrived) == set(explanation.queues)
        for each in explanation.held:
            assert each.milliseconds in {500, 700}
        clock.advance(1)
        assert set(counts(vhost) - arrived) == set(explanation.later), str(explanation)
        json.dumps(explanation.as_dict())
        assert_coherent(explanation)


def assert_coherent(explanation: Explanation) -> None:
    """Assert that an explanation's hops, queues and text agree."""
    matched = {
        binding.destination
        for hop in explanation.hops
        for binding in hop.bindings
        if binding.matched and binding.kind == "queue"
    }
    assert matched == set(explanation.queues)
    assert len({hop.exchange for hop in explanation.hops}) == len(explanation.hops)
    text = str(explanation)
    for hop in explanation.hops:
        assert str(hop) in text
        for binding in hop.bindings:
            assert str(binding) in text
