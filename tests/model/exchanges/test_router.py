"""The router and its route cache, with real exchanges and queues."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker.model.arguments import QueueDeclaration, QueueSettings
from minibroker.model.broker_model import BrokerModel
from minibroker.model.exchanges import (
    Binding,
    DefaultExchange,
    DelayedExchange,
    Destination,
    Exchange,
    ExchangeDeclaration,
    create,
)
from minibroker.model.message import ExtendedMessage, Message
from minibroker.model.queues import BaseQueue, Queue
from minibroker.model.routing import HELD, ROUTE_CACHE_SIZE, Router
from minibroker.model.vhost import VHost
from minibroker.wire.properties import PLAIN, Properties

from ...support.invariants import check_invariants
from ...support.timers import run_due


class StandaloneVHost:
    """A standalone virtual host and router."""

    def __init__(self) -> None:
        self.vhost = VHost("/", BrokerModel(lambda: 0, str))
        self.released: list[tuple[BaseQueue, ...]] = []
        self.exchanges: dict[str, Exchange] = {}
        self.router = Router(self.exchanges)
        self.vhost.release_delayed = self._release
        self.default = DefaultExchange(self.vhost)
        self.exchanges[""] = self.default

    def exchange(self, name: str, type: str = "fanout", **arguments: str) -> Exchange:
        named = {key.replace("_", "-"): value for key, value in arguments.items()}
        exchange = create(ExchangeDeclaration(name, type, arguments=named), self.vhost)
        self.exchanges[name] = exchange
        return exchange

    def queue(self, name: str) -> Queue:
        queue = Queue(QueueDeclaration(name), QueueSettings(), self.vhost)
        self.default.route_cache[name] = (queue,)
        return queue

    def bind(self, source: Exchange, *destinations: Destination, key: str = "k") -> None:
        for destination in destinations:
            source.bind(Binding(source, destination, key, {}))
        self.router.clear_cache()

    def route(self, exchange: Exchange, message: Message) -> tuple[BaseQueue, ...]:
        queues = self.router.route(exchange, message)
        check_invariants(self.router)
        return queues

    def _release(self, exchange: Exchange, _: Message, message: Message) -> None:
        keys = message.routing_key, *message.extra_keys
        self.released.append(self.router.walk(exchange, message, keys))


def message(key: str = "k", properties: Properties = PLAIN) -> Message:
    return Message("x", key, properties, b"")


@pytest.fixture
def host() -> StandaloneVHost:
    """Return a virtual host with only the default exchange."""
    return StandaloneVHost()


@pytest.mark.semantics(50)
def test_a_queue_with_several_bindings_gets_a_message_once(host: StandaloneVHost) -> None:
    x, a, b = host.exchange("x", "topic"), host.queue("a"), host.queue("b")
    host.bind(x, a, key="#")
    host.bind(x, b, a, key="k")
    host.bind(x, a, key="*")
    assert host.route(x, message()) == (a, b)


@pytest.mark.semantics(50)
def test_a_queue_that_several_exchanges_lead_to_gets_a_message_once(host: StandaloneVHost) -> None:
    x, y, z, a = host.exchange("x"), host.exchange("y"), host.exchange("z"), host.queue("a")
    host.bind(x, y, z, a)
    host.bind(y, a)
    host.bind(z, a)
    assert host.route(x, message()) == (a,)


@pytest.mark.semantics(50)
def test_bindings_between_exchanges_may_form_cycles(host: StandaloneVHost) -> None:
    x, y, a, b = host.exchange("x"), host.exchange("y"), host.queue("a"), host.queue("b")
    host.bind(x, x, y, a)
    host.bind(y, x, y, b)
    assert host.route(x, message()) == (a, b)
    assert host.route(y, message()) == (b, a)


def test_queues_nearer_to_the_first_exchange_come_first(host: StandaloneVHost) -> None:
    x, y, z = host.exchange("x"), host.exchange("y"), host.exchange("z")
    far, middle, near = host.queue("far"), host.queue("middle"), host.queue("near")
    host.bind(x, y, near)
    host.bind(y, z, middle)
    host.bind(z, far)
    assert host.route(x, message()) == (near, middle, far)


@pytest.mark.integration
def test_a_chain_of_ten_thousand_exchanges_is_followed_to_its_end(host: StandaloneVHost) -> None:
    chain = [host.exchange(str(number)) for number in range(10_000)]
    for source, destination in pairwise(chain):
        source.bind(Binding(source, destination, "", {}))
    a = host.queue("a")
    host.bind(chain[-1], a)
    assert host.route(chain[0], message()) == (a,)


@pytest.mark.semantics(47)
def test_a_message_without_any_queue_is_unroutable(host: StandaloneVHost) -> None:
    x = host.exchange("x", "direct")
    assert host.route(x, message()) == ()
    assert host.route(x, message()) is not HELD
    assert host.route(host.default, message("no such queue")) == ()


@pytest.mark.semantics(51)
def test_all_keys_of_a_message_count_and_a_queue_gets_it_once(host: StandaloneVHost) -> None:
    x, a, b = host.exchange("x", "direct"), host.queue("a"), host.queue("b")
    host.bind(x, a, key="1")
    host.bind(x, a, b, key="2")
    copied = ExtendedMessage("x", "1", PLAIN, b"", extra_keys=("2", "3"))
    assert host.route(x, copied) == (a, b)
    assert host.route(host.default, ExtendedMessage("", "b", PLAIN, b"", extra_keys=("a",))) == (
        b,
        a,
    )
    assert host.router.walk(x, copied, ("3",)) == ()


def test_a_route_with_several_keys_is_not_cached(host: StandaloneVHost) -> None:
    x, a = host.exchange("x", "direct"), host.queue("a")
    host.bind(x, a, key="2")
    assert host.route(x, ExtendedMessage("x", "1", PLAIN, b"", extra_keys=("2",))) == (a,)
    assert x.route_cache == {}
    assert host.route(x, message("1")) == ()


@pytest.mark.semantics(52)
def test_the_alternate_exchange_is_used_when_no_binding_matches(host: StandaloneVHost) -> None:
    x, other = host.exchange("x", "direct", alternate_exchange="other"), host.exchange("other")
    a, b = host.queue("a"), host.queue("b")
    host.bind(x, a, key="k")
    host.bind(other, b)
    assert host.route(x, message("k")) == (a,)
    assert host.route(x, message("nothing")) == (b,)


@pytest.mark.semantics(52)
def test_alternate_exchanges_are_followed_through_chains_and_cycles(host: StandaloneVHost) -> None:
    x = host.exchange("x", "direct", alternate_exchange="y")
    y = host.exchange("y", "direct", alternate_exchange="z")
    z = host.exchange("z", "direct", alternate_exchange="x")
    a = host.queue("a")
    assert host.route(x, message()) == ()
    host.bind(z, a)
    assert host.route(x, message()) == (a,)
    assert host.route(y, message()) == (a,)
    assert host.route(x, message("other")) == ()


@pytest.mark.semantics(52)
def test_a_binding_to_an_exchange_that_leads_nowhere_counts_as_a_destination(
    host: StandaloneVHost,
) -> None:
    x, other = host.exchange("x", alternate_exchange="other"), host.exchange("other")
    host.bind(other, host.queue("a"))
    host.bind(x, host.exchange("empty"))
    assert host.route(x, message()) == ()


@pytest.mark.semantics(52)
def test_an_exchange_on_the_way_uses_its_own_alternate_exchange(host: StandaloneVHost) -> None:
    x, y = host.exchange("x"), host.exchange("y", "direct", alternate_exchange="other")
    other, a, b = host.exchange("other"), host.queue("a"), host.queue("b")
    host.bind(x, y, a)
    host.bind(other, b)
    assert host.route(x, message()) == (a, b)


@pytest.mark.semantics(52)
def test_a_missing_alternate_exchange_is_ignored_until_it_exists(host: StandaloneVHost) -> None:
    x, a = host.exchange("x", alternate_exchange="later"), host.queue("a")
    assert host.route(x, message()) == ()
    host.bind(host.exchange("later"), a)
    assert host.route(x, message()) == (a,)


def test_the_default_exchange_leads_nowhere_as_an_alternate(host: StandaloneVHost) -> None:
    x = host.exchange("x", alternate_exchange="")
    host.queue("a")
    assert host.route(x, message("a")) == ()


def test_the_default_exchange_routes_from_its_own_cache(host: StandaloneVHost) -> None:
    a = host.queue("a")
    assert host.route(host.default, message("a")) == (a,)
    host.router.clear_cache()
    assert host.default.route_cache == {"a": (a,)}


def test_a_route_is_cached_until_the_topology_changes(host: StandaloneVHost) -> None:
    x, a, b = host.exchange("x", "topic"), host.queue("a"), host.queue("b")
    host.bind(x, a, key="#")
    assert host.route(x, message("k")) == (a,)
    assert host.route(x, message("l")) == (a,)
    assert x.route_cache == {"k": (a,), "l": (a,)}
    assert host.route(x, message("k")) is x.route_cache["k"]
    host.bind(x, b, key="k")
    assert x.route_cache == {}
    assert host.route(x, message("k")) == (a, b)


def test_an_unroutable_key_is_cached_too(host: StandaloneVHost) -> None:
    x = host.exchange("x", "direct")
    assert host.route(x, message()) == ()
    assert x.route_cache == {"k": ()}


def test_routes_that_depend_on_more_than_the_key_are_not_cached(host: StandaloneVHost) -> None:
    x, a = host.exchange("x", "headers"), host.queue("a")
    first = host.exchange("first")
    x.bind(Binding(x, a, "", {"n": 1}))
    host.bind(first, x)
    matching = message("k", Properties(headers={"n": 1}))
    for exchange in (x, first):
        assert host.route(exchange, message()) == ()
        assert host.route(exchange, matching) == (a,)
        assert exchange.route_cache == {}


def test_consistent_hashing_of_the_routing_key_is_cached(host: StandaloneVHost) -> None:
    x, a = host.exchange("x", "x-consistent-hash"), host.queue("a")
    host.bind(x, a, key="1")
    assert host.route(x, message()) == (a,)
    assert x.route_cache == {"k": (a,)}


def test_the_route_cache_is_bounded(host: StandaloneVHost) -> None:
    x, a = host.exchange("x"), host.queue("a")
    host.bind(x, a)
    for number in range(ROUTE_CACHE_SIZE):
        host.router.route(x, message(str(number)))
    assert len(x.route_cache) == ROUTE_CACHE_SIZE
    assert host.route(x, message("one more")) == (a,)
    assert x.route_cache == {"one more": (a,)}
    host.router.clear_cache()
    assert x.route_cache == {}
    check_invariants(host.router)


def test_walk_bypasses_the_cache(host: StandaloneVHost) -> None:
    x, a = host.exchange("x"), host.queue("a")
    host.bind(x, a)
    assert host.router.walk(x, message(), ("k",)) == (a,)
    assert x.route_cache == {}


def delayed(host: StandaloneVHost, name: str) -> DelayedExchange:
    exchange = host.exchange(name, "x-delayed-message", x_delayed_type="fanout")
    assert isinstance(exchange, DelayedExchange)
    return exchange


DELAYED = message("k", Properties(headers={"x-delay": 5}))


@pytest.mark.semantics("113b")
def test_a_message_that_is_held_is_neither_routed_nor_unroutable(host: StandaloneVHost) -> None:
    d, a = delayed(host, "d"), host.queue("a")
    host.bind(d, a)
    routed = host.route(d, DELAYED)
    assert routed is HELD
    assert routed == ()
    assert not routed
    assert repr(routed) == "HELD"
    assert d.held == 1
    run_due(host.vhost.timers, 5)
    assert host.released == [(a,)]
    assert host.route(d, message()) == (a,)


@pytest.mark.semantics("113b")
def test_a_delayed_exchange_behind_another_one_holds_its_part(host: StandaloneVHost) -> None:
    x, d, a, b = host.exchange("x"), delayed(host, "d"), host.queue("a"), host.queue("b")
    host.bind(x, d, a)
    host.bind(d, a, b, x)
    assert host.route(x, DELAYED) == (a,)
    assert host.route(x, message()) == (a, b)
    assert x.route_cache == {}
    run_due(host.vhost.timers, 5)
    assert host.released == [(a, b)]
    assert d.held == 0


@pytest.mark.semantics("113b")
def test_a_held_message_does_not_go_to_the_alternate_exchange(host: StandaloneVHost) -> None:
    d, other, a = delayed(host, "d"), host.exchange("other"), host.queue("a")
    d.alternate = "other"
    host.bind(other, a)
    assert host.route(d, DELAYED) is HELD
    run_due(host.vhost.timers, 5)
    assert host.released == [(a,)]


@pytest.mark.semantics("113b")
def test_a_delayed_exchange_can_be_the_alternate(host: StandaloneVHost) -> None:
    x, d, a = host.exchange("x"), delayed(host, "d"), host.queue("a")
    x.alternate = "d"
    host.bind(d, a)
    assert host.route(x, DELAYED) is HELD
    run_due(host.vhost.timers, 5)
    assert host.released == [(a,)]


@settings(deadline=None)
@given(
    st.lists(st.tuples(st.integers(0, 5), st.integers(0, 9), st.sampled_from("kl")), max_size=30),
    st.lists(st.tuples(st.integers(0, 5), st.integers(0, 6)), max_size=4),
    st.integers(0, 5),
)
def test_a_route_is_the_set_of_reachable_queues_and_the_cache_agrees(
    bindings: list[tuple[int, int, str]], alternates: list[tuple[int, int]], start: int
) -> None:
    host = StandaloneVHost()
    exchanges = [host.exchange(str(number), "direct") for number in range(6)]
    nodes: list[Destination] = [*exchanges, *(host.queue(name) for name in "abcd")]
    for source, destination, key in bindings:
        host.bind(exchanges[source], nodes[destination], key=key)
    for source, alternate in alternates:
        exchanges[source].alternate = str(alternate)
    host.router.clear_cache()
    for key in ("k", "l"):
        reached = {start}
        while True:
            more = set(reached)
            for node in reached & set(range(6)):
                ways = {to for source, to, k in bindings if (source, k) == (node, key)}
                other = exchanges[node].alternate
                if not ways and other is not None and int(other) < 6:
                    ways = {int(other)}
                more |= ways
            if more == reached:
                break
            reached = more
        expected = {nodes[number] for number in reached if number >= 6}
        routed = host.route(exchanges[start], message(key))
        assert set(routed) == expected
        assert len(routed) == len(expected)
        assert host.route(exchanges[start], message(key)) is routed
        assert host.router.walk(exchanges[start], message(key), (key,)) == routed
