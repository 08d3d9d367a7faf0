"""Explanations of routes through exchanges.

`tests/testing/test_explaining.py` compares them with the router.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import AMQPError
from minibroker.model.explaining import explain
from minibroker.testing import TestBroker
from minibroker.wire.properties import Properties

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.model.vhost import VHost
    from minibroker.wire.fields import Table


def test_route_through_exchanges_is_shown_as_a_tree(channel: Channel, vhost: VHost) -> None:
    channel.declare_exchange("orders", "topic", arguments={"alternate-exchange": "lost"})
    channel.declare_exchange("lost", "fanout")
    channel.declare_exchange("files", "headers")
    channel.declare_queue("all")
    channel.declare_queue("pdfs")
    channel.bind_queue("all", "orders", "order.#")
    channel.bind_exchange("files", "orders", "*.paid")
    channel.bind_queue("pdfs", "files", "", {"x-match": "all", "type": "pdf"})
    channel.bind_queue("all", "lost")
    assert str(explain(vhost, "orders", "order.paid", {"type": "doc"})).splitlines() == [
        "a message to exchange 'orders' with routing key 'order.paid', headers {'type': 'doc'}",
        "  exchange 'orders' (topic), where it is published",
        "    + queue 'all' by 'order.#': routing key 'order.paid' matches: '#' matches 'paid'",
        "    + exchange 'files' by '*.paid': routing key 'order.paid' matches: '*' matches 'order'",
        "      exchange 'files' (headers), bound to exchange 'orders'",
        "        - queue 'pdfs' with {'x-match': 'all', 'type': 'pdf'}: x-match all: header "
        "'type' is 'doc', expected 'pdf'",
        "    - alternate exchange 'lost' is not used: a binding matched",
        "  goes to queue 'all'",
    ]


def test_alternate_exchange_is_used_if_no_binding_matched(channel: Channel, vhost: VHost) -> None:
    channel.declare_exchange("orders", "direct", arguments={"alternate-exchange": "lost"})
    channel.declare_exchange("lost", "fanout")
    channel.declare_queue("found")
    channel.bind_queue("found", "lost")
    explanation = explain(vhost, "orders", "k")
    assert explanation.queues == ("found",)
    assert explanation.hops[0].alternate is not None
    assert str(explanation.hops[0].alternate) == (
        "+ alternate exchange 'lost' is used: no binding matched"
    )
    assert (
        str(explanation.hops[1]) == "exchange 'lost' (fanout), the alternate of exchange 'orders'"
    )


def test_binding_to_an_unbound_exchange_prevents_the_alternate(
    channel: Channel, vhost: VHost
) -> None:
    channel.declare_exchange("orders", "fanout", arguments={"alternate-exchange": "lost"})
    channel.declare_exchange("lost", "fanout")
    channel.declare_exchange("empty", "fanout")
    channel.bind_exchange("empty", "orders")
    explanation = explain(vhost, "orders")
    assert explanation.unroutable
    assert str(explanation.hops[0].alternate) == (
        "- alternate exchange 'lost' is not used: a binding matched, even if that exchange "
        "routes to no queue"
    )
    assert "goes to no queue: unroutable, returned if it is mandatory" in str(explanation)


def test_missing_alternate_exchange_is_named(channel: Channel, vhost: VHost) -> None:
    channel.declare_exchange("lost-orders", "fanout")
    channel.declare_exchange("orders", "fanout", arguments={"alternate-exchange": "lost_orders"})
    assert str(explain(vhost, "orders").hops[0].alternate) == (
        "- alternate exchange 'lost_orders' is not used: no binding matched, but it does not "
        "exist; did you mean 'lost-orders'?"
    )


def test_visited_alternate_exchange_is_not_visited_again(channel: Channel, vhost: VHost) -> None:
    channel.declare_exchange("one", "direct", arguments={"alternate-exchange": "two"})
    channel.declare_exchange("two", "direct", arguments={"alternate-exchange": "one"})
    explanation = explain(vhost, "one", "k")
    assert [hop.exchange for hop in explanation.hops] == ["one", "two"]
    assert explanation.hops[1].alternate is not None
    assert explanation.hops[1].alternate.because == "no binding matched; already visited"


def test_exchange_cycle_is_visited_once(channel: Channel, vhost: VHost) -> None:
    channel.declare_exchange("one", "fanout")
    channel.bind_exchange("one", "one")
    (binding,) = explain(vhost, "one").hops[0].bindings
    assert binding.because == "fanout matches every message; already visited"


def test_cc_and_bcc_add_keys_and_bcc_is_hidden_from_header_bindings(
    channel: Channel, vhost: VHost
) -> None:
    channel.declare_exchange("x", "direct")
    channel.declare_exchange("h", "headers")
    for name in ("one", "two", "three"):
        channel.declare_queue(name)
        channel.bind_queue(name, "x", name)
    channel.bind_exchange("h", "x", "one")
    channel.bind_queue("three", "h", "", {"BCC": None})
    explanation = explain(vhost, "x", "two", {"CC": ["one"], "BCC": ["one"]})
    assert explanation.queues == ("two", "one")
    assert [binding.because for binding in explanation.hops[0].bindings] == [
        "CC key 'one' and BCC key 'one' are the binding key",
        "routing key 'two' is the binding key",
        "none of routing key 'two', CC key 'one', BCC key 'one' is 'three'",
        "CC key 'one' and BCC key 'one' are the binding key",
    ]
    assert explanation.hops[1].bindings[0].because == (
        "x-match defaults to all: header 'BCC' is missing"
    )


def test_delayed_message_is_explained_for_its_release(channel: Channel, vhost: VHost) -> None:
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    channel.declare_queue("jobs")
    channel.bind_queue("jobs", "later", "k")
    explanation = explain(vhost, "later", "k", {"x-delay": 1500})
    assert (explanation.queues, explanation.later, explanation.unroutable) == ((), ("jobs",), False)
    assert "held for 1500 ms, and then:" in str(explanation)
    assert "later to queue 'jobs'" in str(explanation)
    assert vhost.timers.next is None


def test_missing_exchange_gives_404_with_a_suggestion(channel: Channel, vhost: VHost) -> None:
    channel.declare_exchange("orders", "fanout")
    explanation = explain(vhost, "Orders", "k")
    assert explanation.refused == "404 NOT_FOUND - no exchange 'Orders' in vhost '/'"
    assert explanation.notes == [
        "there is no exchange 'Orders'; did you mean 'orders'? (it differs only in case)"
    ]
    assert not explanation.unroutable
    assert "the channel would be closed" in str(explanation)


@pytest.mark.parametrize(
    ("exchange", "headers", "expiration", "refused"),
    [
        (
            "amq.rabbitmq.trace",
            {},
            None,
            "403 ACCESS_REFUSED - cannot publish to internal exchange 'amq.rabbitmq.trace' in "
            "vhost '/'",
        ),
        (
            "",
            {"CC": "a"},
            None,
            '406 PRECONDITION_FAILED - invalid message: {unacceptable_type_in_header,"CC",longstr}',
        ),
        ("", {}, "1x", None),
    ],
)
def test_rejected_publish_is_explained_with_the_channel_error_text(
    channel: Channel,
    vhost: VHost,
    exchange: str,
    headers: Table,
    expiration: str | None,
    refused: str | None,
) -> None:
    properties = Properties(headers=headers, expiration=expiration)
    explanation = explain(vhost, exchange, "k", properties=properties)
    assert explanation.refused is not None
    if refused is not None:
        assert explanation.refused == refused
    with pytest.raises(AMQPError) as raised:
        channel.publish(exchange, "k", b"", properties)
    assert explanation.refused.endswith(f" - {raised.value}")


@pytest.mark.parametrize("profile", ["rabbitmq-3.10", "rabbitmq-4.2"])
def test_direct_reply_to_address_is_distinguished_from_a_queue(profile: str) -> None:
    with TestBroker(profile=profile) as broker:
        vhost = broker.vhosts["/"]
        channel = broker.connect().channel()
        channel.declare_queue("asked")
        channel.consume("amq.rabbitmq.reply-to", no_ack=True)
        channel.publish("", "asked", b"", Properties(reply_to="amq.rabbitmq.reply-to"))
        got = channel.get("asked", no_ack=True)
        assert got is not None
        address = got.entry.message.properties.reply_to
        assert address is not None
        explanation = explain(vhost, "", address)
        assert explanation.hops[0].bindings[0].kind == "reply"
        route = vhost.router.plan(vhost.exchanges[""], got.entry.message)
        assert route.queues  # explaining the address sent no message to it
        assert (explanation.replies or explanation.queues) == (address,)
        assert bool(explanation.replies) == vhost.profile.replies_leave_at_once
        channel.close()
        dead = explain(vhost, "", address)
        assert dead.hops[0].notes == [
            f"the direct reply-to address {address!r} is inactive: its consumer is gone"
        ]


def test_non_string_name_raises_type_error(vhost: VHost) -> None:
    with pytest.raises(TypeError, match="routing key must be a str, not 1"):
        explain(vhost, "", 1)  # type: ignore[arg-type]  # invalid on purpose
