"""Message TTL, as seen by consumers and dead-letter queues (rules 88 to 92, 94)."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.model.queues import Entry, Queue

from ..helpers import drained, ready

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel

DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
KINDS = pytest.mark.parametrize("kind", ["classic", "quorum"])


def publish(channel: Channel, body: bytes, expiration: str | None = None, **more: int) -> None:
    properties = Properties(expiration=expiration).replace(**more)
    channel.publish("", "q", body, properties)


@pytest.fixture
def declare(channel: Channel) -> Callable[..., None]:
    """Return a function that declares the queue `q`, which dead-letters to `dead`."""

    def make(kind: str = "classic", **arguments: int) -> None:
        channel.declare_queue("dead", durable=True)
        given = {name.replace("_", "-"): value for name, value in arguments.items()}
        channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind, **DEAD, **given})

    return make


# -- 88: the shorter TTL applies


@KINDS
@pytest.mark.semantics(88)
@pytest.mark.parametrize(
    ("queue_ttl", "expiration", "effective"),
    [(1000, "300", 300), (300, "1000", 300), (1000, None, 1000), (None, "1000", 1000)],
)
def test_a_message_expires_after_the_shorter_of_queue_ttl_and_its_own_expiration(
    clock: ManualClock,
    channel: Channel,
    declare: Callable[..., None],
    kind: str,
    queue_ttl: int | None,
    expiration: str | None,
    effective: int,
) -> None:
    declare(kind, **({} if queue_ttl is None else {"x_message_ttl": queue_ttl}))
    publish(channel, b"m", expiration)
    clock.advance((effective - 1) / 1000)
    assert (ready(channel), ready(channel, "dead")) == (1, 0)
    clock.advance("1ms")
    assert (ready(channel), ready(channel, "dead")) == (0, 1)


# -- 89: only at the head


@pytest.mark.semantics(89)
def test_an_expired_message_behind_a_live_one_stays_counted_until_it_is_the_head(
    clock: ManualClock, channel: Channel, declare: Callable[..., None]
) -> None:
    declare()
    publish(channel, b"live")
    publish(channel, b"brief", "100")
    publish(channel, b"also brief", "50")
    clock.advance("1s")
    assert (ready(channel), ready(channel, "dead")) == (3, 0)
    live = channel.get("q")
    assert live is not None
    assert live.entry.message.body == b"live"
    clock.advance(0)
    assert (ready(channel), drained(channel, "dead")) == (0, [b"brief", b"also brief"])


@pytest.mark.semantics(89)
def test_an_expired_low_priority_message_behind_a_live_higher_one_stays(
    clock: ManualClock, channel: Channel, declare: Callable[..., None]
) -> None:
    declare(x_max_priority=5)
    publish(channel, b"low", "100", priority=1)
    publish(channel, b"high", priority=5)
    clock.advance("1s")
    assert (ready(channel), ready(channel, "dead")) == (2, 0)
    channel.get("q")
    clock.advance(0)
    assert (ready(channel), drained(channel, "dead")) == (0, [b"low"])


@pytest.mark.semantics(89)
def test_the_head_expires_on_time_and_with_it_all_that_are_due_behind_it(
    clock: ManualClock, channel: Channel, declare: Callable[..., None]
) -> None:
    declare()
    for body, expiration in ((b"a", "200"), (b"b", "100"), (b"c", "300")):
        publish(channel, body, expiration)
    clock.advance("199ms")
    assert ready(channel) == 3
    clock.advance("1ms")
    assert (ready(channel), drained(channel, "dead")) == (1, [b"a", b"b"])
    clock.advance("100ms")
    assert (ready(channel), drained(channel, "dead")) == (0, [b"c"])


@KINDS
@pytest.mark.semantics(89)
def test_an_expired_message_is_never_delivered(
    clock: ManualClock,
    connection: LocalConnection,
    channel: Channel,
    declare: Callable[..., None],
    kind: str,
) -> None:
    declare(kind)
    for body, expiration in ((b"a", None), (b"b", "100"), (b"c", None)):
        publish(channel, body, expiration)
    clock.advance("1s")
    channel.consume("q")
    items = list(connection.delivery_queue)
    bodies = [item.message.body for item in items if isinstance(item, Entry)]
    assert bodies == [b"a", b"c"]
    assert drained(channel, "dead") == [b"b"]


@pytest.mark.semantics(89)
def test_a_get_never_returns_an_expired_message(
    clock: ManualClock, channel: Channel, declare: Callable[..., None]
) -> None:
    declare()
    for body, expiration in ((b"a", None), (b"b", "100"), (b"c", None)):
        publish(channel, body, expiration)
    clock.advance("1s")
    assert drained(channel, "q") == [b"a", b"c"]
    assert drained(channel, "dead") == [b"b"]


@pytest.mark.semantics(89)
def test_an_expired_message_without_a_dead_letter_exchange_is_dropped(
    clock: ManualClock, channel: Channel
) -> None:
    channel.declare_queue("q", arguments={"x-message-ttl": 100})
    channel.publish("", "q", b"m")
    clock.advance("100ms")
    assert channel.get("q") is None
    assert channel.purge_queue("q") == 0


# -- 90: TTL 0


@KINDS
@pytest.mark.semantics(90)
@pytest.mark.parametrize("by_queue", [True, False])
def test_ttl_0_is_delivered_when_a_consumer_can_take_it_at_once_and_expires_otherwise(
    connection: LocalConnection,
    channel: Channel,
    declare: Callable[..., None],
    kind: str,
    by_queue: bool,
) -> None:
    declare(kind, **({"x_message_ttl": 0} if by_queue else {}))
    expiration = None if by_queue else "0"
    publish(channel, b"nobody there", expiration)
    assert drained(channel, "dead") == [b"nobody there"]
    channel.qos(1)
    channel.consume("q")
    publish(channel, b"taken", expiration)
    publish(channel, b"no credit left", expiration)
    bodies = [item.message.body for item in connection.delivery_queue if isinstance(item, Entry)]
    assert bodies == [b"taken"]
    assert drained(channel, "dead") == [b"no credit left"]


@pytest.mark.semantics(90)
def test_ttl_0_without_a_dead_letter_exchange_is_gone_at_once(channel: Channel) -> None:
    channel.declare_queue("q", arguments={"x-message-ttl": 0})
    channel.publish("", "q", b"m")
    assert ready(channel) == 0


# -- 91: unacked


@KINDS
@pytest.mark.semantics(91)
def test_ttl_does_not_run_out_while_unacked_and_a_requeue_goes_straight_to_the_dead_letters(
    clock: ManualClock, channel: Channel, declare: Callable[..., None], kind: str
) -> None:
    declare(kind)
    publish(channel, b"m", "100")
    answer = channel.get("q")
    assert answer is not None
    clock.advance("10s")
    assert ready(channel, "dead") == 0
    channel.nack(answer.entry.tag, requeue=True)
    assert (ready(channel), ready(channel, "dead")) == (0, 1)
    letter = channel.get("dead")
    assert letter is not None
    assert letter.entry.message.headers["x-first-death-reason"] == "expired"


@KINDS
@pytest.mark.semantics(91)
def test_an_expired_message_is_not_redelivered_after_a_requeue(
    clock: ManualClock,
    connection: LocalConnection,
    channel: Channel,
    declare: Callable[..., None],
    kind: str,
) -> None:
    declare(kind)
    channel.consume("q", tag="c")
    publish(channel, b"m", "100")
    clock.advance("1s")
    first = connection.drain(0)
    assert isinstance(first, Entry)
    channel.reject(first.tag, requeue=True)
    assert not connection.delivery_queue
    assert drained(channel, "dead") == [b"m"]


@pytest.mark.semantics(91)
def test_a_message_requeued_in_time_keeps_its_deadline(
    clock: ManualClock, channel: Channel, declare: Callable[..., None]
) -> None:
    declare(x_message_ttl=1000)
    publish(channel, b"m")
    clock.advance("600ms")
    answer = channel.get("q")
    assert answer is not None
    channel.nack(answer.entry.tag)
    clock.advance("399ms")
    assert ready(channel) == 1
    clock.advance("1ms")
    assert (ready(channel), ready(channel, "dead")) == (0, 1)


# -- 92: the expiration property is preserved


@KINDS
@pytest.mark.semantics(92)
def test_the_property_expiration_is_delivered_as_published(
    clock: ManualClock, channel: Channel, declare: Callable[..., None], kind: str
) -> None:
    declare(kind, x_message_ttl=500)
    publish(channel, b"m", "60000")
    clock.advance("100ms")
    answer = channel.get("q")
    assert answer is not None
    assert answer.entry.message.properties.expiration == "60000"
    channel.nack(answer.entry.tag)
    again = channel.get("q")
    assert again is not None
    assert again.entry.message.properties.expiration == "60000"


# -- 94: a policy's TTL


@KINDS
@pytest.mark.semantics(94)
def test_a_policy_ttl_applies_only_to_later_publishes(
    clock: ManualClock, broker: Broker, channel: Channel, declare: Callable[..., None], kind: str
) -> None:
    # Observed on RabbitMQ 3.10.8: messages that are already queued get no deadline.
    declare(kind)
    publish(channel, b"before")
    broker.set_policy("ttl", "^q$", {"message-ttl": 1000})
    publish(channel, b"after")
    clock.advance("10s")
    assert ready(channel) == 2
    assert drained(channel, "q") == [b"before"]
    assert drained(channel, "dead") == [b"after"]


@KINDS
@pytest.mark.semantics(94)
def test_messages_keep_their_deadline_when_the_ttl_policy_is_removed(
    clock: ManualClock, broker: Broker, channel: Channel, declare: Callable[..., None], kind: str
) -> None:
    declare(kind)
    broker.set_policy("ttl", "^q$", {"message-ttl": 1000})
    publish(channel, b"m")
    broker.delete_policy("ttl")
    publish(channel, b"later")
    clock.advance("1s")
    assert drained(channel, "dead") == [b"m"]
    assert drained(channel, "q") == [b"later"]


@pytest.mark.semantics(94)
def test_a_requeue_does_not_give_a_message_the_ttl_of_a_newer_policy(
    clock: ManualClock, broker: Broker, channel: Channel, declare: Callable[..., None]
) -> None:
    declare()
    publish(channel, b"m")
    answer = channel.get("q")
    assert answer is not None
    broker.set_policy("ttl", "^q$", {"message-ttl": 1000})
    channel.nack(answer.entry.tag)
    clock.advance("10s")
    assert drained(channel, "q") == [b"m"]


# -- 95: the timestamp property is ignored


@pytest.mark.semantics(95)
def test_a_ttl_counts_from_the_publish_to_the_millisecond_whatever_the_timestamp_says(
    clock: ManualClock, channel: Channel, declare: Callable[..., None]
) -> None:
    # LavinMQ counts from the property, in steps of 100 ms.
    declare(x_message_ttl=1234)
    long_ago = datetime(2020, 1, 1, tzinfo=UTC)
    channel.publish("", "q", b"m", Properties(timestamp=long_ago))
    clock.advance("1233ms")
    assert ready(channel) == 1
    clock.advance("1ms")
    assert drained(channel, "dead") == [b"m"]


# -- the deadline of the head


def queue_of(broker: Broker, name: str = "q") -> Queue:
    queue = broker.vhosts["/"].queues[name]
    assert isinstance(queue, Queue)
    return queue


def test_a_queue_has_one_timer_for_its_head(
    broker: Broker, channel: Channel, clock: ManualClock
) -> None:
    channel.declare_queue("q")
    channel.publish("", "q", b"1", Properties(expiration="5000"))
    channel.publish("", "q", b"2", Properties(expiration="1000"))
    assert len(broker.timers) == 1
    assert broker._next_deadline() == clock.now() + 5000
    channel.get("q", no_ack=True)
    assert broker._next_deadline() == clock.now() + 1000
    clock.advance("1s")
    assert broker._next_deadline() is None
    assert not queue_of(broker).expiring


def test_a_message_that_expired_before_the_timer_ran_is_not_delivered(
    connection: LocalConnection, channel: Channel, clock: ManualClock
) -> None:
    # An expired low-priority message waits behind an unexpired high-priority one.
    channel.declare_queue("q", arguments={"x-max-priority": 1})
    channel.publish("", "q", b"low", Properties(expiration="1000"))
    channel.publish("", "q", b"high", Properties(priority=1))
    clock.advance("2s")
    channel.consume("q", no_ack=True)
    delivered = [item for item in connection.delivery_queue if isinstance(item, Entry)]
    assert [entry.message.body for entry in delivered] == [b"high"]


def test_purge_clears_the_timer_and_returns_the_count(broker: Broker, channel: Channel) -> None:
    channel.declare_queue("q", arguments={"x-message-ttl": 1000, "x-max-length-bytes": 100})
    for _ in range(3):
        channel.publish("", "q", b"body")
    assert channel.purge_queue("q") == 3
    assert broker._next_deadline() is None
    assert queue_of(broker).ready_bytes == 0


def test_overtaking_an_expiring_entry_neither_delays_nor_inherits_its_expiry(
    channel: Channel, clock: ManualClock
) -> None:
    channel.declare_queue("levels", arguments={"x-max-priority": 5})
    channel.publish("", "levels", b"expires", Properties(priority=1, expiration="100"))
    channel.publish("", "levels", b"stays", Properties(priority=2))
    clock.advance("50ms")
    answer = channel.get("levels")
    assert answer is not None
    assert answer.entry.message.body == b"stays"
    clock.advance("50ms")
    assert channel.get("levels") is None
