"""Alternate exchanges (rule 52)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.errors import NotFound, PreconditionFailed
from minibroker.model.exchanges.exchange import parse_alternate_exchange

from ..helpers import taken
from .routes import make, reached, returned

if TYPE_CHECKING:
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue


@pytest.fixture
def alternate(channel: Channel) -> Channel:
    """Declare the direct exchange `x`, whose alternate exchange `ae` routes to `spare`."""
    make(channel, "spare", "q")
    channel.declare_exchange("ae", "fanout")
    channel.declare_exchange("x", arguments={"alternate-exchange": "ae"})
    channel.bind_queue("spare", "ae")
    return channel


@pytest.mark.semantics(52)
def test_the_alternate_exchange_gets_messages_that_match_no_binding(alternate: Channel) -> None:
    alternate.bind_queue("q", "x", "k")
    assert reached(alternate, "x", "k") == ["q"]
    assert reached(alternate, "x", "other") == ["spare"]
    alternate.unbind_queue("q", "x", "k")
    assert reached(alternate, "x", "k") == ["spare"]
    alternate.publish("x", "k", b"")
    (message,) = taken(alternate, "spare")
    assert message.exchange == "x"
    assert message.routing_key == "k"


@pytest.mark.semantics(52)
def test_a_binding_that_reaches_no_queue_still_counts_as_a_match(
    connection: LocalConnection, alternate: Channel
) -> None:
    alternate.declare_exchange("nowhere", "fanout")
    alternate.bind_exchange("nowhere", "x", "k")
    assert reached(alternate, "x", "k") == []
    alternate.publish("x", "k", b"", mandatory=True)
    assert returned(connection) == ["k"]
    assert reached(alternate, "x", "other") == ["spare"]


@pytest.mark.semantics(52)
def test_one_key_that_matches_is_enough_to_leave_the_alternate_out(alternate: Channel) -> None:
    alternate.bind_queue("q", "x", "k")
    assert reached(alternate, "x", "other", headers={"CC": ["k"]}) == ["q"]
    assert reached(alternate, "x", "other", headers={"CC": ["another"]}) == ["spare"]


@pytest.mark.semantics(52)
def test_alternates_of_alternates_are_tried_in_turn(alternate: Channel) -> None:
    for name, following in (("1", "2"), ("2", "3"), ("3", "x"), ("4", "4")):
        alternate.declare_exchange(name, arguments={"alternate-exchange": following})
    assert reached(alternate, "1", "k") == ["spare"]
    alternate.bind_queue("q", "3", "k")
    assert reached(alternate, "1", "k") == ["q"]
    assert reached(alternate, "4", "k") == []


@pytest.mark.semantics(52)
def test_downstream_exchanges_use_their_own_alternates(alternate: Channel) -> None:
    alternate.declare_exchange("entry", "fanout")
    alternate.bind_exchange("x", "entry")
    alternate.bind_queue("q", "entry")
    assert reached(alternate, "entry", "k") == ["q", "spare"]


@pytest.mark.semantics(52)
def test_messages_are_dropped_until_the_alternate_exchange_exists(
    connection: LocalConnection, alternate: Channel
) -> None:
    alternate.delete_exchange("ae")
    assert reached(alternate, "x", "k") == []
    alternate.publish("x", "k", b"", mandatory=True)
    assert returned(connection) == ["k"]
    alternate.declare_exchange("ae", "fanout")
    alternate.bind_queue("spare", "ae")
    assert reached(alternate, "x", "k") == ["spare"]


@pytest.mark.semantics(52)
def test_a_mandatory_message_routed_by_the_alternate_is_not_returned(
    connection: LocalConnection, alternate: Channel
) -> None:
    alternate.publish("x", "k", b"", mandatory=True)
    assert returned(connection) == []
    alternate.unbind_queue("spare", "ae")
    alternate.publish("x", "k", b"", mandatory=True)
    assert returned(connection) == ["k"]


@pytest.mark.semantics(52)
def test_an_alternate_exchange_by_policy_is_used_where_no_argument_names_one(
    broker: Broker, alternate: Channel
) -> None:
    alternate.declare_exchange("y")
    broker.set_policy("p", "^[xy]$", {"alternate-exchange": "amq.fanout"}, apply_to="exchanges")
    alternate.bind_queue("q", "amq.fanout")
    assert reached(alternate, "y", "k") == ["q"]
    assert reached(alternate, "x", "k") == ["spare"]
    broker.delete_policy("p")
    assert reached(alternate, "y", "k") == []


@pytest.mark.semantics(52)
def test_an_alternate_exchange_is_named_by_a_string(channel: Channel) -> None:
    with pytest.raises(PreconditionFailed) as caught:
        channel.declare_exchange("x", arguments={"alternate-exchange": 5})
    assert str(caught.value) == (
        "invalid type 'signedint' for arg 'alternate-exchange' in exchange 'x' in vhost '/'"
    )
    with pytest.raises(NotFound):
        channel.declare_exchange("x", passive=True)


# -- the argument


def test_an_alternate_exchange_is_a_name() -> None:
    assert parse_alternate_exchange({}, "x", "v") is None
    assert parse_alternate_exchange({"x-mine": 5}, "x", "v") is None
    assert parse_alternate_exchange({"alternate-exchange": "other"}, "x", "v") == "other"


@pytest.mark.parametrize(("value", "kind"), [(5, "signedint"), (None, "void"), ([], "array")])
def test_a_non_string_alternate_exchange_is_rejected(value: FieldValue, kind: str) -> None:
    with pytest.raises(PreconditionFailed) as caught:
        parse_alternate_exchange({"alternate-exchange": value}, "x", "v")
    assert str(caught.value) == (
        f"invalid type '{kind}' for arg 'alternate-exchange' in exchange 'x' in vhost 'v'"
    )
