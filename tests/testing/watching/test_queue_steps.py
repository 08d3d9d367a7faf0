"""The steps that expiration, dead-lettering, overflow and purging add to a message's trail."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import ManualClock, Properties
from minibroker.testing.watching import Recorder, Trail
from minibroker.testing.watching.messages import DeadMessage

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue

TO_DEAD: dict[str, FieldValue] = {
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "dead",
}


@pytest.fixture(autouse=True)
def dead(channel: Channel) -> None:
    """Declare the dead-letter queue."""
    channel.declare_queue("dead")


def trail(recorder: Recorder, index: int = 0) -> Trail:
    return recorder.trails[recorder.publications("/")[index].message]


def texts(recorder: Recorder, index: int = 0) -> list[str]:
    return [step.text for step in trail(recorder, index).all_steps()]


def only_death(recorder: Recorder) -> DeadMessage:
    (death,) = recorder.dead_letters("/")
    return death


def reject(channel: Channel, queue: str, requeue: bool = False) -> None:
    got = channel.get(queue)
    assert got is not None
    channel.reject(got.entry.tag, requeue=requeue)


# -- Dead letters


def test_expiration_is_recorded_with_its_time_and_target_queue(
    channel: Channel, recorder: Recorder, clock: ManualClock
) -> None:
    channel.declare_queue("q", arguments={**TO_DEAD, "x-message-ttl": 1_800_000})
    channel.publish("", "q", b"1")
    published = clock.now()
    clock.advance("30m")
    death = only_death(recorder)
    assert (death.time - published, death.vhost, death.queue) == (1_800_000, "/", "q")
    assert (death.reason, death.dead_letter_exchange, death.to) == ("expired", "", ("dead",))
    assert death.message is recorder.publications("/")[0].message
    assert death.letter is not None
    assert death.letter.routing_key == "dead"
    assert texts(recorder)[2:] == [
        "expired in queue 'q'",
        "dead-lettered to the default exchange with routing key 'dead'; routed to queue 'dead'",
        "entered queue 'dead'",
    ]


def test_expired_message_without_a_dead_letter_exchange_is_discarded(
    channel: Channel, recorder: Recorder, clock: ManualClock
) -> None:
    channel.declare_queue("q", arguments={"x-message-ttl": 1000})
    channel.publish("", "q", b"1")
    clock.advance("1s")
    death = only_death(recorder)
    assert (death.reason, death.dead_letter_exchange, death.letter, death.to) == (
        "expired",
        None,
        None,
        (),
    )
    assert texts(recorder)[-1] == (
        "expired in queue 'q'; discarded because there is no dead-letter exchange"
    )


def test_rejected_message_is_recorded_as_dead_and_not_as_acked(
    channel: Channel, recorder: Recorder
) -> None:
    channel.declare_queue("q", arguments=TO_DEAD)
    channel.publish("", "q", b"1")
    reject(channel, "q")
    death = only_death(recorder)
    assert (death.reason, death.to) == ("rejected", ("dead",))
    assert [step.what for step in trail(recorder).steps] == [
        "published",
        "entered",
        "delivered",
        "rejected",
    ]
    (letter,) = trail(recorder).letters
    assert letter.message is death.letter
    assert [step.what for step in letter.steps] == ["dead-lettered", "entered"]


def test_rejected_message_without_a_dead_letter_exchange_is_discarded(
    channel: Channel, recorder: Recorder
) -> None:
    channel.declare_queue("q")
    channel.publish("", "q", b"1")
    reject(channel, "q")
    assert (only_death(recorder).reason, only_death(recorder).letter) == ("rejected", None)
    assert texts(recorder)[-1] == (
        "rejected by channel 1 of connection 1 without requeue, removed from queue 'q'; "
        "discarded because there is no dead-letter exchange"
    )


def test_length_limit_drops_the_oldest_message(channel: Channel, recorder: Recorder) -> None:
    channel.declare_queue("q", arguments={**TO_DEAD, "x-max-length": 1})
    for body in (b"1", b"2"):
        channel.publish("", "q", body)
    death = only_death(recorder)
    assert (death.reason, death.message.body, death.to) == ("maxlen", b"1", ("dead",))
    assert "dropped by queue 'q' because of its length limit" in texts(recorder)
    assert [step.what for step in trail(recorder, 1).steps] == ["published", "entered"]


def test_delivery_limit_drops_a_message_from_a_quorum_queue(
    channel: Channel, recorder: Recorder
) -> None:
    arguments = {**TO_DEAD, "x-queue-type": "quorum", "x-delivery-limit": 1}
    channel.declare_queue("q", durable=True, arguments=arguments)
    channel.publish("", "q", b"1")
    reject(channel, "q", requeue=True)
    assert recorder.dead_letters("/") == []
    reject(channel, "q", requeue=True)
    death = only_death(recorder)
    assert (death.reason, death.to) == ("delivery_limit", ("dead",))
    assert "dropped by queue 'q' because of its delivery limit" in texts(recorder)


def test_missing_dead_letter_exchange_is_named(channel: Channel, recorder: Recorder) -> None:
    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "missing"})
    channel.publish("", "q", b"1")
    reject(channel, "q")
    death = only_death(recorder)
    assert (death.dead_letter_exchange, death.letter, death.to) == ("missing", None, ())
    assert texts(recorder)[-2:] == [
        "rejected by channel 1 of connection 1 without requeue, removed from queue 'q'",
        "dropped: dead-letter exchange 'missing' does not exist",
    ]


def test_unroutable_dead_letter_is_dropped(channel: Channel, recorder: Recorder) -> None:
    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "amq.fanout"})
    channel.publish("", "q", b"1")
    reject(channel, "q")
    death = only_death(recorder)
    assert death.letter is not None
    assert death.to == ()
    assert texts(recorder)[-1] == (
        "dead-lettered to exchange 'amq.fanout' with routing key 'q'; routed to no queue (dropped)"
    )


def test_dead_letter_cycle_is_recorded(
    channel: Channel, recorder: Recorder, clock: ManualClock
) -> None:
    arguments: dict[str, FieldValue] = {"x-message-ttl": 10, "x-dead-letter-exchange": ""}
    channel.declare_queue("q", arguments=arguments)
    channel.publish("", "q", b"1")
    clock.advance("1s")
    death = only_death(recorder)
    assert (death.to, death.cycle) == ((), ("q",))
    assert texts(recorder)[-1] == (
        "dead-lettered to the default exchange with routing key 'q'; routed to no queue "
        "(dropped) (dead-letter cycle: skipped queue 'q', as no consumer has rejected the "
        "message since it was there)"
    )


def test_delayed_dead_letter_is_tracked_after_its_release(
    channel: Channel, recorder: Recorder, clock: ManualClock
) -> None:
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.bind_queue("dead", "later")
    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "later"})
    channel.publish("", "q", b"1", Properties(headers={"x-delay": 5000}))
    reject(channel, "q")
    assert (only_death(recorder).to, only_death(recorder).held) == ((), True)
    assert texts(recorder)[-1].endswith("; delayed by an exchange for 5000 ms")
    clock.advance("5s")
    assert (only_death(recorder).to, only_death(recorder).held) == (("dead",), False)
    assert texts(recorder)[-2:] == [
        "released by exchange 'later'; routed to queue 'dead'",
        "entered queue 'dead'",
    ]


# -- Rejected publishes


def test_overflow_rejection_is_recorded_with_its_time(
    channel: Channel, recorder: Recorder, clock: ManualClock
) -> None:
    channel.declare_queue("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    for body in (b"1", b"2"):
        channel.publish("", "q", body)
    assert recorder.dead_letters("/") == []
    refused = trail(recorder, 1).steps[-1]
    assert (refused.time, refused.what, refused.queue) == (clock.now(), "refused", "q")
    assert refused.text == "rejected by queue 'q', which is full"


def test_full_queue_can_dead_letter_a_rejected_publish(
    channel: Channel, recorder: Recorder
) -> None:
    arguments = {**TO_DEAD, "x-max-length": 1, "x-overflow": "reject-publish-dlx"}
    channel.declare_queue("q", arguments=arguments)
    for body in (b"1", b"2"):
        channel.publish("", "q", body)
    death = only_death(recorder)
    assert (death.reason, death.message.body, death.to) == ("maxlen", b"2", ("dead",))
    assert texts(recorder, 1)[1:] == [
        "rejected by queue 'q', which is full",
        "dead-lettered to the default exchange with routing key 'dead'; routed to queue 'dead'",
        "entered queue 'dead'",
    ]


# -- Removed messages


@pytest.mark.parametrize(
    ("way", "text"),
    [
        ("purge_queue", "removed from queue 'q', which was purged"),
        ("delete_queue", "deleted with queue 'q'"),
    ],
)
def test_purged_or_deleted_messages_are_not_dead_letters(
    channel: Channel, recorder: Recorder, way: str, text: str
) -> None:
    channel.declare_queue("q", arguments=TO_DEAD)
    channel.publish("", "q", b"1")
    assert getattr(channel, way)("q") == 1
    assert recorder.dead_letters("/") == []
    assert texts(recorder)[-1] == text


def test_message_past_stream_retention_is_removed(channel: Channel, recorder: Recorder) -> None:
    arguments: dict[str, FieldValue] = {"x-queue-type": "stream", "x-max-length-bytes": 1}
    channel.declare_queue("s", durable=True, arguments=arguments)
    for body in (b"1", b"2"):
        channel.publish("", "s", body)
    assert texts(recorder)[-1] == "removed from queue 's': purged or past its retention"
    assert texts(recorder, 1)[-1] == "entered queue 's'"
