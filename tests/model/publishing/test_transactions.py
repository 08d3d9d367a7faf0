"""Transactions, as seen by their own channel and by other channels (rule 66)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.errors import ChannelInvalid, NotFound, PreconditionFailed
from minibroker.events import Returned
from minibroker.model.queues import Entry

from ...support.invariants import check_invariants
from ..helpers import next_message, ready, returned_bodies, take_events

if TYPE_CHECKING:
    from minibroker import ManualClock
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel

pytestmark = pytest.mark.semantics(66)


@pytest.fixture
def tx(connection: LocalConnection) -> Channel:
    """Return a transactional channel, and declare the queue `q`."""
    channel = connection.channel()
    channel.declare_queue("q")
    channel.tx_select()
    return channel


def delivered(connection: LocalConnection) -> list[tuple[bytes, bool]]:
    """Clear the delivery queue and return each delivered body with its redelivered flag."""
    items = take_events(connection)
    return [(item.message.body, item.redelivered) for item in items if isinstance(item, Entry)]


def tags(channel: Channel, count: int) -> list[int]:
    """Get up to `count` messages from `q`, and return their tags."""
    return [answer.entry.tag for _ in range(count) if (answer := channel.get("q")) is not None]


# -- publishing


def test_nothing_is_visible_before_the_commit(tx: Channel, channel: Channel) -> None:
    assert tx.publish("", "q", b"1") == 0
    tx.publish("", "q", b"2")
    assert ready(channel) == 0
    assert channel.get("q") is None
    tx.tx_commit()
    assert ready(channel) == 2


def test_a_commit_begins_the_next_transaction(tx: Channel) -> None:
    tx.publish("", "q", b"1")
    tx.tx_commit()
    tx.tx_commit()
    tx.publish("", "q", b"2")
    assert ready(tx) == 1
    tx.tx_rollback()
    assert ready(tx) == 1


def test_a_rollback_discards_publishes(tx: Channel) -> None:
    tx.publish("", "q", b"1")
    tx.tx_rollback()
    tx.tx_commit()
    assert ready(tx) == 0


def test_mandatory_messages_are_returned_at_commit(
    connection: LocalConnection, tx: Channel
) -> None:
    tx.publish("", "nowhere", b"1", mandatory=True)
    tx.publish("", "nowhere", b"2", Properties(headers={"a": 1}), mandatory=True)
    assert take_events(connection) == []
    tx.tx_commit()
    returned = [item for item in take_events(connection) if isinstance(item, Returned)]
    assert [(item.reply_code, item.message.body) for item in returned] == [
        (312, b"1"),
        (312, b"2"),
    ]


def test_publish_errors_are_raised_immediately(tx: Channel) -> None:
    with pytest.raises(NotFound):
        tx.publish("missing", "", b"")
    with pytest.raises(PreconditionFailed, match="invalid expiration"):
        tx.publish("", "q", b"", Properties(expiration="abc"))
    with pytest.raises(PreconditionFailed, match="routing key"):
        tx.publish("", "k" * 256, b"")
    tx.tx_commit()
    assert ready(tx) == 0


def test_a_binding_added_after_the_publish_does_not_count(tx: Channel, channel: Channel) -> None:
    tx.publish("amq.direct", "key", b"")
    channel.bind_queue("q", "amq.direct", "key")
    tx.tx_commit()
    assert ready(channel) == 0


def test_a_binding_removed_before_the_commit_still_counts(tx: Channel, channel: Channel) -> None:
    channel.bind_queue("q", "amq.direct", "key")
    tx.publish("amq.direct", "key", b"")
    channel.unbind_queue("q", "amq.direct", "key")
    tx.tx_commit()
    assert ready(channel) == 1


def returned(connection: LocalConnection) -> list[tuple[int, bytes]]:
    """Clear the delivery queue and return the reply code and body of each returned message."""
    items = [item for item in take_events(connection) if isinstance(item, Returned)]
    return [(item.reply_code, item.message.body) for item in items]


def test_a_mandatory_message_is_returned_if_its_last_queue_is_gone_at_commit(
    connection: LocalConnection, tx: Channel, channel: Channel, clock: ManualClock
) -> None:
    channel.declare_queue("passing", arguments={"x-expires": 1000})
    channel.declare_exchange("main", "direct", arguments={"alternate-exchange": "amq.fanout"})
    channel.declare_queue("spare")
    channel.bind_queue("spare", "amq.fanout")
    channel.bind_queue("q", "main", "key")
    tx.publish("", "q", b"by name", mandatory=True)
    tx.publish("main", "key", b"bound", mandatory=True)
    tx.publish("", "passing", b"expired", mandatory=True)
    tx.publish("", "q", b"not mandatory")
    channel.delete_queue("q")
    clock.advance("2s")
    tx.tx_commit()
    assert returned(connection) == [(312, b"by name"), (312, b"bound"), (312, b"expired")]
    assert ready(channel, "spare") == 0  # the route was chosen at publish time


def test_a_message_reaches_the_queue_that_has_the_name_at_the_commit(
    connection: LocalConnection, tx: Channel, channel: Channel
) -> None:
    channel.bind_queue("q", "amq.direct", "key")
    tx.publish("", "q", b"1", mandatory=True)
    tx.publish("amq.direct", "key", b"2", mandatory=True)
    tx.publish("", "later", b"3", Properties(headers={"CC": ["copies"]}), mandatory=True)
    channel.delete_queue("q")
    channel.declare_queue("q", durable=True)
    channel.declare_queue("later")
    channel.declare_queue("copies")
    tx.tx_commit()
    assert returned(connection) == []
    assert [ready(channel, name) for name in ("q", "later", "copies")] == [2, 1, 1]


def test_a_delayed_message_is_returned_if_its_exchange_is_gone_at_commit(
    connection: LocalConnection, tx: Channel, channel: Channel
) -> None:
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    tx.publish("later", "", b"1", Properties(headers={"x-delay": 1000}), mandatory=True)
    channel.delete_exchange("later")
    tx.tx_commit()
    assert returned(connection) == [(312, b"1")]


def test_a_queue_or_exchange_deleted_before_the_commit_is_no_error(
    connection: LocalConnection, tx: Channel, channel: Channel
) -> None:
    channel.declare_exchange("x", "fanout")
    channel.declare_queue("r")
    channel.bind_queue("q", "x")
    channel.bind_queue("r", "x")
    tx.publish("x", "", b"", mandatory=True)
    channel.delete_exchange("x")
    channel.delete_queue("r")
    tx.tx_commit()
    assert ready(channel) == 1
    assert take_events(connection) == []


def test_a_time_to_live_begins_at_the_commit(tx: Channel, clock: ManualClock) -> None:
    tx.publish("", "q", b"", Properties(expiration="1000"))
    clock.advance("5s")
    tx.tx_commit()
    assert ready(tx) == 1
    clock.advance("1s")
    assert ready(tx) == 0


def test_a_delayed_message_is_held_from_the_commit_on(tx: Channel, clock: ManualClock) -> None:
    tx.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    tx.bind_queue("q", "later")
    carried = Properties(headers={"x-delay": 1000})
    tx.publish("later", "", b"1", carried)
    tx.tx_rollback()
    tx.publish("later", "", b"2", carried, mandatory=True)
    clock.advance("5s")
    assert ready(tx) == 0
    tx.tx_commit()
    clock.advance("999ms")
    assert ready(tx) == 0
    clock.advance("1ms")
    assert ready(tx) == 1


def test_a_commit_raises_if_a_full_queue_rejects_a_message(tx: Channel) -> None:
    tx.declare_queue("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    for queue in ("full", "full", "q"):
        tx.publish("", queue, b"")
    with pytest.raises(PreconditionFailed) as caught:
        tx.tx_commit()
    assert str(caught.value) == "partial tx completion"
    assert (ready(tx, "full"), ready(tx)) == (1, 1)


# -- settling


def test_an_ack_takes_effect_at_the_commit(tx: Channel, connection: LocalConnection) -> None:
    other = connection.channel()
    other.publish("", "q", b"1")
    other.publish("", "q", b"2")
    first, second = tags(tx, 2)
    tx.ack(first)
    tx.ack(second)
    tx.tx_commit()
    tx.close()
    assert ready(other) == 0


def test_a_rollback_discards_acks_so_the_messages_are_unacked_again(
    tx: Channel, channel: Channel
) -> None:
    channel.publish("", "q", b"1")
    channel.publish("", "q", b"2")
    first, second = tags(tx, 2)
    tx.ack(second)
    tx.ack(first)
    tx.tx_rollback()
    assert list(tx._unacked) == [first, second]
    tx.ack(second, multiple=True)
    tx.tx_commit()
    with pytest.raises(PreconditionFailed, match=f"unknown delivery tag {first}"):
        tx.ack(first)


@pytest.mark.parametrize("requeue", [True, False])
def test_a_nack_or_reject_takes_effect_at_the_commit(
    tx: Channel, channel: Channel, requeue: bool
) -> None:
    channel.publish("", "q", b"1")
    channel.publish("", "q", b"2")
    first, second = tags(tx, 2)
    tx.nack(first, requeue=requeue)
    tx.reject(second, requeue=requeue)
    assert ready(channel) == 0
    tx.tx_rollback()
    assert ready(channel) == 0
    tx.nack(second, multiple=True, requeue=requeue)
    tx.tx_commit()
    assert ready(channel) == (2 if requeue else 0)


def test_a_delivery_settled_in_a_transaction_cannot_be_settled_again(
    tx: Channel, channel: Channel
) -> None:
    for body in (b"1", b"2", b"3"):
        channel.publish("", "q", body)
    first, second, third = tags(tx, 3)
    tx.ack(first)
    with pytest.raises(PreconditionFailed, match=f"unknown delivery tag {first}"):
        tx.ack(first)
    tx.ack(third, multiple=True)
    with pytest.raises(PreconditionFailed, match=f"unknown delivery tag {second}"):
        tx.ack(second)
    with pytest.raises(PreconditionFailed, match="unknown delivery tag 99"):
        tx.ack(99)
    tx.tx_commit()
    assert tx._unacked == {}


def test_a_channel_that_ends_discards_its_transaction(tx: Channel, channel: Channel) -> None:
    channel.publish("", "q", b"1")
    (tag,) = tags(tx, 1)
    tx.ack(tag)
    tx.publish("", "q", b"2")
    tx.close()
    answer = channel.get("q", no_ack=True)
    assert answer is not None
    assert (answer.entry.message.body, answer.entry.redelivered) == (b"1", True)
    assert channel.get("q") is None


def test_recover_is_immediate_but_skips_deliveries_settled_in_the_transaction(
    tx: Channel, channel: Channel
) -> None:
    for body in (b"1", b"2"):
        channel.publish("", "q", body)
    first, _ = tags(tx, 2)
    tx.ack(first)
    tx.recover()
    assert ready(channel) == 1
    tx.tx_commit()
    answer = channel.get("q", no_ack=True)
    assert answer is not None
    assert (answer.entry.message.body, answer.entry.redelivered) == (b"2", True)
    assert channel.get("q") is None


@pytest.mark.parametrize("shared", [True, False])
def test_credit_is_restored_at_the_commit(
    connection: LocalConnection, tx: Channel, channel: Channel, shared: bool
) -> None:
    for body in (b"1", b"2"):
        channel.publish("", "q", body)
    tx.qos(1, global_=shared)
    tx.consume("q")
    assert delivered(connection) == [(b"1", False)]
    tx.ack(1)
    check_invariants(tx.vhost)
    assert delivered(connection) == []
    tx.tx_rollback()
    assert delivered(connection) == []
    tx.ack(1)
    tx.tx_commit()
    assert delivered(connection) == [(b"2", False)]


def test_a_global_limit_set_in_a_transaction_counts_uncommitted_settlements(
    connection: LocalConnection, tx: Channel, channel: Channel
) -> None:
    for body in (b"1", b"2", b"3", b"4"):
        channel.publish("", "q", body)
    tx.qos(2)
    tx.consume("q")
    assert len(delivered(connection)) == 2
    tx.ack(2, multiple=True)
    tx.qos(2, global_=True)
    assert delivered(connection) == []
    tx.tx_commit()
    assert delivered(connection) == [(b"3", False), (b"4", False)]
    channel.publish("", "q", b"5")
    assert delivered(connection) == []


# -- modes


def test_commit_and_rollback_need_a_transactional_channel(channel: Channel) -> None:
    for method in (channel.tx_commit, channel.tx_rollback):
        with pytest.raises(PreconditionFailed) as caught:
            method()
        assert caught.value.reply_code == 406
        assert str(caught.value) == "channel is not transactional"


def test_a_second_tx_select_changes_nothing(tx: Channel) -> None:
    tx.publish("", "q", b"")
    tx.tx_select()
    tx.tx_commit()
    assert ready(tx) == 1


@pytest.fixture
def q(channel: Channel) -> Channel:
    """Declare the queue `q` with three messages, and return the channel."""
    channel.declare_queue("q")
    for body in (b"1", b"2", b"3"):
        channel.publish("", "q", body)
    return channel


def test_a_commit_publishes_and_then_settles(q: Channel) -> None:
    q.tx_select()
    q.get("q")
    q.ack(1)
    q.publish("", "q", b"4")
    q.get("q")
    q.nack(2)
    assert ready(q) == 1
    q.tx_commit()
    assert [q.get("q") is not None for _ in range(4)] == [True, True, True, False]


def test_a_commit_completes_even_if_a_queue_rejects_a_message(q: Channel) -> None:
    q.declare_queue("full", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    q.tx_select()
    q.get("q")
    q.ack(1)
    q.publish("", "full", b"")
    q.publish("", "q", b"4")
    with pytest.raises(PreconditionFailed, match="partial tx completion"):
        q.tx_commit()
    assert ready(q) == 3
    q.tx_commit()


def test_a_rollback_restores_settled_deliveries_in_tag_order(q: Channel) -> None:
    q.tx_select()
    for _ in range(3):
        q.get("q")
    q.ack(3)
    q.nack(1)
    q.tx_rollback()
    assert list(q._unacked) == [1, 2, 3]


@pytest.mark.parametrize("call", ["tx_commit", "tx_rollback"])
def test_commit_and_rollback_fail_on_a_plain_or_closed_channel(q: Channel, call: str) -> None:
    with pytest.raises(PreconditionFailed, match="channel is not transactional"):
        getattr(q, call)()
    q.tx_select()
    q.close()
    with pytest.raises(ChannelInvalid):
        getattr(q, call)()


def test_a_transaction_publishes_where_its_messages_were_routed(
    channel: Channel, clock: ManualClock
) -> None:
    for queue in ("q", "r"):
        channel.declare_queue(queue)
    for name in ("later", "never"):
        channel.declare_exchange(name, "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        channel.bind_queue("q", name)
    channel.tx_select()
    delayed = Properties(headers={"x-delay": 1000})
    for exchange in ("later", "never"):
        channel.publish(exchange, "", b"delayed", delayed, mandatory=True)
    channel.publish("", "q", b"kept")
    channel.publish("", "r", b"no queue", mandatory=True)
    channel.delete_exchange("never")
    channel.delete_queue("r")
    channel.tx_commit()
    assert returned_bodies(channel) == [b"delayed", b"no queue"]
    assert next_message(channel).body == b"kept"
    clock.advance("1s")
    assert next_message(channel).body == b"delayed"
    assert channel.get("q") is None
