"""Queue length limits and overflow modes (rules 96 to 100)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.events import Confirmed
from minibroker.model.queues import Entry, Queue
from minibroker.wire.properties import Properties

from ..helpers import drained, ready

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import ManualClock
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue, Table

KINDS = pytest.mark.parametrize("kind", ["classic", "quorum"])
LIMITS = pytest.mark.parametrize("limit", [{"x-max-length": 2}, {"x-max-length-bytes": 2}])


def publish(channel: Channel, *bodies: bytes, priority: int | None = None) -> None:
    for body in bodies:
        channel.publish("", "q", body, Properties(priority=priority))


def delivered(connection: LocalConnection) -> list[bytes]:
    return [item.message.body for item in connection.delivery_queue if isinstance(item, Entry)]


def confirms(connection: LocalConnection) -> list[bool]:
    """Clear the delivery queue and return each confirm: True for an ack, False for a nack."""
    items = list(connection.delivery_queue)
    connection.delivery_queue.clear()
    return [item.ok for item in items if isinstance(item, Confirmed)]


@pytest.fixture
def declare(channel: Channel) -> Callable[..., None]:
    """Return a function that declares the queue `q`, which dead-letters to `dead`."""

    def make(kind: str = "classic", arguments: dict[str, FieldValue] | None = None) -> None:
        channel.declare_queue("dead", durable=True)
        dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        channel.declare_queue(
            "q", durable=True, arguments={"x-queue-type": kind, **dead, **(arguments or {})}
        )

    return make


# -- 96: messages and bytes that count


@KINDS
@LIMITS
@pytest.mark.semantics(96)
def test_only_ready_messages_count(
    channel: Channel, declare: Callable[..., None], kind: str, limit: dict[str, FieldValue]
) -> None:
    declare(kind, limit)
    publish(channel, b"a", b"b")
    channel.get("q")
    publish(channel, b"c")
    assert (ready(channel), ready(channel, "dead")) == (2, 0)
    publish(channel, b"d")
    assert (drained(channel, "q"), drained(channel, "dead")) == ([b"c", b"d"], [b"b"])


@KINDS
@pytest.mark.semantics(96)
def test_the_byte_limit_counts_only_bodies(
    channel: Channel, declare: Callable[..., None], kind: str
) -> None:
    declare(kind, {"x-max-length-bytes": 10})
    heavy = Properties(headers={"h": "x" * 1000}, correlation_id="y" * 200)
    channel.publish("", "q", b"12345", heavy)
    channel.publish("", "q", b"67890", heavy)
    channel.publish("", "q", b"", heavy)
    assert ready(channel) == 3
    publish(channel, b"!")
    assert drained(channel, "dead") == [b"12345"]
    assert drained(channel, "q") == [b"67890", b"", b"!"]


@KINDS
@pytest.mark.semantics(96)
def test_a_body_larger_than_the_limit_evicts_everything_including_itself(
    channel: Channel, declare: Callable[..., None], kind: str
) -> None:
    declare(kind, {"x-max-length-bytes": 3})
    publish(channel, b"a", b"b", b"long one")
    assert (drained(channel, "q"), drained(channel, "dead")) == ([], [b"a", b"b", b"long one"])


@KINDS
@LIMITS
@pytest.mark.semantics(96)
def test_a_purge_an_expiry_or_a_delivery_frees_capacity(
    clock: ManualClock,
    channel: Channel,
    declare: Callable[..., None],
    kind: str,
    limit: dict[str, FieldValue],
) -> None:
    declare(kind, {**limit, "x-message-ttl": 1000})
    publish(channel, b"a", b"b")
    channel.purge_queue("q")
    publish(channel, b"c", b"d")
    assert ready(channel, "dead") == 0
    clock.advance("1s")
    assert drained(channel, "dead") == [b"c", b"d"]
    publish(channel, b"e", b"f")
    assert drained(channel, "q") == [b"e", b"f"]
    publish(channel, b"g", b"h")
    assert (drained(channel, "q"), ready(channel, "dead")) == ([b"g", b"h"], 0)


# -- 97: drop-head


@KINDS
@LIMITS
@pytest.mark.semantics(97)
@pytest.mark.parametrize("overflow", [{}, {"x-overflow": "drop-head"}])
def test_drop_head_is_the_default_and_dead_letters_in_order_with_reason_maxlen(
    channel: Channel,
    declare: Callable[..., None],
    kind: str,
    limit: dict[str, FieldValue],
    overflow: dict[str, FieldValue],
) -> None:
    declare(kind, {**limit, **overflow})
    publish(channel, b"a", b"b", b"c", b"d")
    assert drained(channel, "q") == [b"c", b"d"]
    letter = channel.get("dead")
    assert letter is not None
    assert letter.entry.message.body == b"a"
    assert letter.entry.message.headers["x-first-death-reason"] == "maxlen"
    assert drained(channel, "dead") == [b"b"]


@KINDS
@pytest.mark.semantics(97)
def test_max_length_0_dead_letters_each_message_unless_a_consumer_takes_it_at_once(
    connection: LocalConnection, channel: Channel, declare: Callable[..., None], kind: str
) -> None:
    declare(kind, {"x-max-length": 0})
    publish(channel, b"nobody there")
    assert drained(channel, "dead") == [b"nobody there"]
    channel.qos(1)
    channel.consume("q")
    publish(channel, b"taken", b"no credit left")
    assert delivered(connection) == [b"taken"]
    assert drained(channel, "dead") == [b"no credit left"]


@KINDS
@pytest.mark.semantics(97, 111)
def test_a_limit_set_by_policy_applies_immediately_to_queued_messages(
    broker: Broker, channel: Channel, declare: Callable[..., None], kind: str
) -> None:
    declare(kind)
    publish(channel, b"a", b"b", b"c")
    broker.set_policy("short", "^q$", {"max-length": 2})
    assert drained(channel, "dead") == [b"a"]
    broker.set_policy("short", "^q$", {"max-length-bytes": 1})
    assert drained(channel, "dead") == [b"b"]
    broker.delete_policy("short")
    publish(channel, b"d")
    assert drained(channel, "q") == [b"c", b"d"]


# -- 98: priorities


@pytest.mark.semantics(98)
def test_overflow_of_a_priority_queue_drops_the_highest_priority_message(
    channel: Channel, declare: Callable[..., None]
) -> None:
    declare("classic", {"x-max-length": 2, "x-max-priority": 9})
    publish(channel, b"low", priority=1)
    publish(channel, b"high", priority=9)
    publish(channel, b"middle", priority=5)
    assert drained(channel, "dead") == [b"high"]
    assert drained(channel, "q") == [b"middle", b"low"]


@pytest.mark.semantics(98)
def test_a_new_message_of_the_highest_priority_does_not_get_into_a_full_priority_queue(
    channel: Channel, declare: Callable[..., None]
) -> None:
    declare("classic", {"x-max-length": 1, "x-max-priority": 9})
    publish(channel, b"low", priority=1)
    publish(channel, b"high", priority=9)
    assert (drained(channel, "dead"), drained(channel, "q")) == ([b"high"], [b"low"])


# -- 99: requeue


@KINDS
@LIMITS
@pytest.mark.semantics(99)
def test_a_requeue_into_a_full_queue_drops_the_requeued_message(
    channel: Channel, declare: Callable[..., None], kind: str, limit: dict[str, FieldValue]
) -> None:
    declare(kind, limit)
    publish(channel, b"a", b"b")
    answer = channel.get("q")
    assert answer is not None
    publish(channel, b"c")
    channel.nack(answer.entry.tag, requeue=True)
    assert (drained(channel, "dead"), drained(channel, "q")) == ([b"a"], [b"b", b"c"])


@LIMITS
@pytest.mark.semantics(99)
def test_a_requeued_message_is_dropped_before_it_can_be_redelivered(
    connection: LocalConnection,
    channel: Channel,
    declare: Callable[..., None],
    limit: dict[str, FieldValue],
) -> None:
    # Observed on RabbitMQ 3.10.8: the limit comes first, then the consumers.
    declare("classic", limit)
    channel.qos(2)
    channel.consume("q")
    publish(channel, b"a", b"b", b"c", b"d")
    channel.nack(1, requeue=True)
    assert delivered(connection) == [b"a", b"b", b"c"]
    assert (drained(channel, "dead"), drained(channel, "q")) == ([b"a"], [b"d"])


@pytest.mark.semantics(97, 99)
@pytest.mark.parametrize(("kind", "again"), [("classic", []), ("quorum", [b"a"])])
def test_with_max_length_0_a_requeued_message_is_dropped_though_a_consumer_waits(
    connection: LocalConnection,
    channel: Channel,
    declare: Callable[..., None],
    kind: str,
    again: list[bytes],
) -> None:
    # A quorum queue serves its consumers first, and applies its limits then.
    declare(kind, {"x-max-length": 0})
    channel.consume("q")
    publish(channel, b"a")
    channel.nack(1, requeue=True)
    assert delivered(connection) == [b"a", *again]
    assert drained(channel, "dead") == ([] if again else [b"a"])


# -- 100: reject-publish


@LIMITS
@pytest.mark.semantics(100)
@pytest.mark.parametrize(
    ("kind", "overflow"),
    [
        ("classic", "reject-publish"),
        ("classic", "reject-publish-dlx"),
        ("quorum", "reject-publish"),
    ],
)
def test_reject_publish_nacks_the_new_message_and_only_the_dlx_mode_dead_letters_it(
    connection: LocalConnection,
    channel: Channel,
    declare: Callable[..., None],
    kind: str,
    overflow: str,
    limit: dict[str, FieldValue],
) -> None:
    declare(kind, {**limit, "x-overflow": overflow})
    channel.confirm_select()
    publish(channel, b"a", b"b", b"c")
    assert confirms(connection) == [True, True, False]
    letter = channel.get("dead", no_ack=True)
    if overflow == "reject-publish-dlx":
        assert letter is not None
        assert letter.entry.message.body == b"c"
        assert letter.entry.message.headers["x-first-death-reason"] == "maxlen"
    else:
        assert letter is None
    assert drained(channel, "q") == [b"a", b"b"]
    publish(channel, b"d")
    assert confirms(connection) == [True]


@pytest.mark.semantics(100)
def test_reject_publish_drops_silently_without_confirm_mode(
    connection: LocalConnection, channel: Channel, declare: Callable[..., None]
) -> None:
    declare("classic", {"x-max-length": 1, "x-overflow": "reject-publish"})
    publish(channel, b"a", b"b")
    assert not connection.delivery_queue
    assert (drained(channel, "q"), ready(channel, "dead")) == ([b"a"], 0)


@pytest.mark.semantics(100)
def test_reject_publish_dlx_without_a_dead_letter_exchange_only_rejects(
    connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_queue("q", arguments={"x-max-length": 0, "x-overflow": "reject-publish-dlx"})
    channel.confirm_select()
    publish(channel, b"a")
    assert confirms(connection) == [False]


@pytest.mark.semantics(100)
def test_a_full_queue_rejects_even_when_a_consumer_could_take_the_message(
    connection: LocalConnection, channel: Channel, declare: Callable[..., None]
) -> None:
    declare("classic", {"x-max-length": 0, "x-overflow": "reject-publish"})
    channel.consume("q")
    channel.confirm_select()
    publish(channel, b"a")
    assert delivered(connection) == []
    assert confirms(connection) == [False]


@pytest.mark.semantics(100)
def test_a_requeue_may_exceed_a_reject_publish_limit(
    channel: Channel, declare: Callable[..., None]
) -> None:
    declare("classic", {"x-max-length": 1, "x-overflow": "reject-publish"})
    publish(channel, b"a")
    answer = channel.get("q")
    assert answer is not None
    publish(channel, b"b")
    channel.nack(answer.entry.tag)
    assert drained(channel, "q") == [b"a", b"b"]


@pytest.mark.semantics(100)
def test_a_quorum_queue_treats_reject_publish_dlx_as_drop_head(
    connection: LocalConnection, channel: Channel, declare: Callable[..., None]
) -> None:
    declare("quorum", {"x-max-length": 1, "x-overflow": "reject-publish-dlx"})
    channel.confirm_select()
    publish(channel, b"a", b"b")
    assert confirms(connection) == [True, True]
    assert (drained(channel, "q"), drained(channel, "dead")) == ([b"b"], [b"a"])


@KINDS
@pytest.mark.semantics(100)
@pytest.mark.parametrize(
    ("bodies", "kept"), [([b"a", b"b", b"c"], [b"b", b"c"]), ([b"aaaa", b"bb"], [b"bb"])]
)
def test_the_first_of_two_limits_to_be_reached_applies(
    channel: Channel,
    declare: Callable[..., None],
    kind: str,
    bodies: list[bytes],
    kept: list[bytes],
) -> None:
    declare(kind, {"x-max-length": 2, "x-max-length-bytes": 5})
    publish(channel, *bodies)
    assert drained(channel, "q") == kept


# -- the cost of a limit


def queue_of(broker: Broker, name: str = "q") -> Queue:
    queue = broker.vhosts["/"].queues[name]
    assert isinstance(queue, Queue)
    return queue


@pytest.mark.parametrize(
    ("arguments", "plain"),
    [
        ({}, True),
        ({"x-max-priority": 5}, True),
        ({"x-dead-letter-exchange": "d"}, True),
        ({"x-max-length": 5}, False),
        ({"x-max-length-bytes": 5}, False),
        ({"x-message-ttl": 5}, True),
    ],
)
def test_only_limits_disable_the_fast_path(
    broker: Broker, channel: Channel, arguments: Table, plain: bool
) -> None:
    channel.declare_queue("q", arguments=arguments)
    assert queue_of(broker).fast_path is plain


def test_a_policy_disables_and_restores_the_fast_path(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("q")
    for body in (b"1", b"22", b"333"):
        channel.publish("", "q", body)
    broker.set_policy("p", ".*", {"max-length-bytes": 5})
    assert not queue_of(broker).fast_path
    assert queue_of(broker).ready_bytes == 5
    channel.publish("", "q", b"4")
    assert drained(channel) == [b"333", b"4"]
    broker.delete_policy("p")
    assert queue_of(broker).fast_path


def test_bytes_are_counted_in_and_out(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("q", arguments={"x-max-length-bytes": 10})
    queue = queue_of(broker)
    channel.publish("", "q", b"12345")
    got = channel.get("q")
    assert got is not None
    assert queue.ready_bytes == 0
    channel.nack(got.entry.tag)
    assert queue.ready_bytes == 5
    channel.consume("q")
    assert queue.ready_bytes == 0
    channel.close()
    assert queue.ready_bytes == 5
