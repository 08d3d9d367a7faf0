"""Exclusive queues (rules 33, 34)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.errors import NotFound, ResourceLocked

from ..helpers import ready
from .refusals import error_text, locked

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel


@pytest.mark.semantics(33)
def test_an_exclusive_queue_is_never_durable_whatever_was_asked_for(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", durable=True, exclusive=True)
    channel.declare_queue("q", durable=False, exclusive=True)
    channel.declare_queue("q", durable=True, exclusive=True)
    assert not broker.vhosts["/"].queues["q"].declaration.survives_restart
    channel.declare_queue("p", durable=True)
    assert broker.vhosts["/"].queues["p"].declaration.survives_restart
    connection.close()
    assert list(broker.vhosts["/"].queues) == ["p"]


@pytest.mark.semantics(33)
def test_redeclaring_an_exclusive_queue_compares_everything_except_durable(
    channel: Channel,
) -> None:
    channel.declare_queue("q", exclusive=True)
    assert error_text(lambda: channel.declare_queue("q", exclusive=True, auto_delete=True)) == (
        "inequivalent arg 'auto_delete' for queue 'q' in vhost '/': "
        "received 'true' but current is 'false'"
    )
    assert error_text(lambda: channel.declare_queue("q"), ResourceLocked) == locked("q")


@pytest.mark.semantics(34)
def test_an_exclusive_queue_is_locked_for_other_connections(
    broker: Broker, channel: Channel
) -> None:
    channel.declare_queue("q", exclusive=True)
    channel.bind_queue("q", "amq.direct", "k")
    other = broker.connect().channel()
    calls: list[Callable[[], object]] = [
        lambda: other.declare_queue("q", exclusive=True),
        lambda: other.declare_queue("q"),
        lambda: other.declare_queue("q", durable=True, auto_delete=True),
        lambda: other.declare_queue("q", passive=True),
        lambda: other.consume("q"),
        lambda: other.get("q"),
        lambda: other.purge_queue("q"),
        lambda: other.delete_queue("q"),
        lambda: other.bind_queue("q", "amq.direct", "other"),
        lambda: other.bind_queue("q", "amq.direct", "k"),
        lambda: other.unbind_queue("q", "amq.direct", "k"),
    ]
    for call in calls:
        assert error_text(call, ResourceLocked) == locked("q")
    channel.publish("amq.direct", "k", b"")
    assert channel.declare_queue("q", passive=True).message_count == 1


@pytest.mark.semantics(34)
def test_any_connection_may_publish_to_an_exclusive_queue(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("q", exclusive=True)
    broker.connect().channel().publish("", "q", b"from elsewhere")
    answer = channel.get("q")
    assert answer is not None
    assert answer.entry.message.body == b"from elsewhere"


@pytest.mark.semantics(34)
def test_another_channel_of_the_same_connection_is_not_locked_out(
    connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", exclusive=True)
    other = connection.channel()
    channel.close()
    assert other.declare_queue("q", passive=True) == ("q", 0, 0)
    assert other.declare_queue("q", exclusive=True) == ("q", 0, 0)
    other.bind_queue("q", "amq.direct", "k")
    assert other.get("q") is None
    assert other.delete_queue("q") == 0


@pytest.mark.semantics(34, 37)
def test_removing_a_missing_binding_skips_the_ownership_check(
    broker: Broker, channel: Channel
) -> None:
    channel.declare_queue("q", exclusive=True)
    channel.bind_queue("q", "amq.direct", "k", {"n": 1})
    other = broker.connect().channel()
    other.unbind_queue("q", "amq.direct", "other")
    other.unbind_queue("q", "amq.direct", "k")
    other.unbind_queue("q", "amq.topic", "k", {"n": 1})
    assert error_text(
        lambda: other.unbind_queue("q", "amq.direct", "k", {"n": 1}), ResourceLocked
    ) == locked("q")


def test_closing_a_connection_deletes_its_remaining_exclusive_queues(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", exclusive=True)
    channel.declare_queue("p", exclusive=True)
    channel.delete_queue("p")
    assert list(connection._exclusive_queues) == ["q"]
    connection.close()
    other = broker.connect().channel()
    with pytest.raises(NotFound):
        other.declare_queue("q", passive=True)
    other.declare_queue("p")
    assert ready(other, "p") == 0
