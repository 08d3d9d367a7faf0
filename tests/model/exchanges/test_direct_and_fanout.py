"""The direct exchange, the default exchange and the fanout exchange."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import pytest

from minibroker.errors import AccessRefused
from minibroker.model.exchanges import Binding, DefaultExchange

from ...support.invariants import check_invariants
from ..helpers import taken
from .routes import make, reached, returned

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.model.direct_reply import ReplyQueue
    from minibroker.model.exchanges import Exchange
    from minibroker.model.queues.base import BaseQueue
    from minibroker.model.vhost import VHost


@pytest.fixture
def default(vhost: VHost) -> DefaultExchange:
    """Return the default exchange of a virtual host without queues."""
    return DefaultExchange(vhost)


@pytest.mark.semantics(47)
def test_a_direct_exchange_compares_the_whole_key(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    exchange, a, b = declare("direct"), declare(name="a"), declare(name="b")
    bind(exchange, a, "k")
    bind(exchange, b, "k.*")
    bind(exchange, b, "")
    assert matched(exchange, "k") == ["a"]
    assert matched(exchange, "k.x") == []
    assert matched(exchange, "k.*") == ["b"]
    assert matched(exchange, "") == ["b"]
    assert matched(exchange, "K") == []


def test_a_direct_exchange_matches_each_of_several_keys(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    exchange, a, b = declare("direct"), declare(name="a"), declare(name="b")
    bind(exchange, b, "1")
    bind(exchange, a, "1")
    bind(exchange, a, "2")
    assert matched(exchange, "2", "none", "1") == ["a", "b", "a"]


@pytest.mark.integration
def test_ten_thousand_bindings_of_one_key_are_matched_in_order(
    declare: Callable[..., Exchange], matched: Callable[..., list[str]]
) -> None:
    exchange = declare("direct")
    destinations = [declare(name=str(number)) for number in range(10_000)]
    for destination in destinations:
        exchange.bind(Binding(exchange, destination, "k", {}))
    check_invariants(exchange)
    assert matched(exchange, "k") == [destination.name for destination in destinations]


@pytest.mark.semantics(26)
def test_the_default_exchange_rejects_bind_and_unbind(
    default: DefaultExchange, declare: Callable[..., Exchange]
) -> None:
    a = declare(name="a")
    binding = Binding(default, a, "a", {})
    refused = "^operation not permitted on the default exchange$"
    with pytest.raises(AccessRefused, match=refused):
        default.bind(binding)
    with pytest.raises(AccessRefused, match=refused):
        default.unbind(a, "a", {})
    assert default.unbind_all(a) == 0
    assert not default.is_bound
    check_invariants(default)


def queue(named: Exchange) -> BaseQueue:
    """Use an exchange as a stub queue. The default exchange only requires a name."""
    return cast("BaseQueue", named)


@pytest.mark.semantics(41, 47)
def test_the_default_exchange_matches_the_key_to_a_queue_name(
    default: DefaultExchange,
    declare: Callable[..., Exchange],
    matched: Callable[..., list[str]],
) -> None:
    default.route_cache = {name: (queue(declare(name=name)),) for name in ("a", "b")}
    assert (default.name, default.type, default.durable) == ("", "direct", True)
    assert matched(default, "a") == ["a"]
    assert matched(default, "b", "c", "a") == ["b", "a"]
    assert matched(default, "c") == []
    assert [(b.source, b.destination.name, b.routing_key) for b in default.bindings] == (
        [(default, "a", "a"), (default, "b", "b")]
    )
    assert not default.is_bound
    check_invariants(default)


@pytest.mark.semantics(117)
def test_the_default_exchange_matches_reply_addresses(
    default: DefaultExchange,
    declare: Callable[..., Exchange],
    matched: Callable[..., list[str]],
) -> None:
    a, reply = declare(name="a"), declare(name="reply")
    default.route_cache = {"a": (queue(a),)}
    default.replies["reply"] = cast("ReplyQueue", reply)
    assert matched(default, "a", "reply", "other") == ["a", "reply"]


@pytest.mark.semantics(47)
def test_a_fanout_exchange_matches_every_binding_whatever_the_keys(
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    exchange, a, b = declare("fanout"), declare(name="a"), declare(name="b")
    bind(exchange, b, "k")
    bind(exchange, a, "#", {"x-match": "nonsense"})
    assert matched(exchange, "k") == ["b", "a"]
    assert matched(exchange, "") == ["b", "a"]
    assert matched(exchange, "one", "two") == ["b", "a"]


# -- through a channel


@pytest.mark.semantics(47)
def test_a_direct_exchange_compares_keys_literally(channel: Channel) -> None:
    make(channel, "a", "b", "c")
    channel.bind_queue("a", "amq.direct", "k")
    channel.bind_queue("b", "amq.direct", "k")
    channel.bind_queue("c", "amq.direct", "k.*")
    assert reached(channel, "amq.direct", "k") == ["a", "b"]
    assert reached(channel, "amq.direct", "k.x") == []
    assert reached(channel, "amq.direct", "k.*") == ["c"]
    assert reached(channel, "amq.direct", "") == []


@pytest.mark.semantics(47)
def test_a_fanout_exchange_ignores_keys(channel: Channel) -> None:
    make(channel, "a", "b", "c")
    channel.bind_queue("a", "amq.fanout", "k")
    channel.bind_queue("b", "amq.fanout", "")
    assert reached(channel, "amq.fanout", "k") == ["a", "b"]
    assert reached(channel, "amq.fanout", "other") == ["a", "b"]


@pytest.mark.semantics(47)
def test_the_default_exchange_routes_by_queue_name(
    connection: LocalConnection, channel: Channel
) -> None:
    make(channel, "a", "b")
    assert reached(channel, "", "a") == ["a"]
    channel.publish("", "missing", b"", mandatory=True)
    channel.publish("", "a", b"", mandatory=True)
    assert returned(connection) == ["missing"]
    assert len(taken(channel, "a")) == 1
    make(channel, "missing")
    assert reached(channel, "", "missing") == ["missing"]
    channel.delete_queue("missing")
    channel.publish("", "missing", b"", mandatory=True)
    assert returned(connection) == ["missing"]
