"""Dead-letter cycles: loops of expiries are broken, loops with rejections are not (rule 108)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.model import dead_letter

from ..helpers import ready, rejected

if TYPE_CHECKING:
    from minibroker import ManualClock
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue

pytestmark = pytest.mark.semantics(108)
KINDS = pytest.mark.parametrize("kind", ["classic", "quorum"])


def declare(channel: Channel, name: str, to: str, kind: str = "classic", **more: int) -> None:
    """Declare a queue that dead-letters to the queue `to`, which may be the same queue."""
    arguments: dict[str, FieldValue] = {
        "x-queue-type": kind,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": to,
        **{f"x-{key.replace('_', '-')}": value for key, value in more.items()},
    }
    channel.declare_queue(name, durable=True, arguments=arguments)


def counts(channel: Channel, queue: str) -> list[tuple[FieldValue, FieldValue, FieldValue]]:
    """Return the queue, reason and count of each death of the head message, and requeue it."""
    answer = channel.get(queue)
    assert answer is not None
    channel.nack(answer.entry.tag)
    rows = answer.entry.message.headers["x-death"]
    assert isinstance(rows, list)
    return [(row["queue"], row["reason"], row["count"]) for row in rows if isinstance(row, dict)]


@KINDS
def test_a_queue_that_dead_letters_to_itself_by_expiry_drops_the_message(
    clock: ManualClock, channel: Channel, kind: str
) -> None:
    declare(channel, "q", "q", kind, message_ttl=1000)
    channel.publish("", "q", b"m")
    clock.advance("1s")
    assert ready(channel, "q") == 0


@KINDS
def test_a_queue_that_dead_letters_to_itself_by_overflow_drops_the_message(
    channel: Channel, kind: str
) -> None:
    declare(channel, "q", "q", kind, max_length=1)
    channel.publish("", "q", b"a")
    channel.publish("", "q", b"b")
    answer = channel.get("q")
    assert answer is not None
    assert (answer.entry.message.body, answer.message_count) == (b"b", 0)


@KINDS
def test_a_queue_that_dead_letters_to_itself_by_rejection_loops(
    channel: Channel, kind: str
) -> None:
    declare(channel, "q", "q", kind)
    channel.publish("", "q", b"m")
    for _ in range(3):
        rejected(channel, "q")
    assert counts(channel, "q") == [("q", "rejected", 3)]


def test_a_loop_of_two_queues_by_expiry_ends_where_it_began(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel, "a", "b", message_ttl=1000)
    declare(channel, "b", "a", message_ttl=1000)
    channel.publish("", "a", b"m")
    clock.advance("1s")
    assert (ready(channel, "a"), ready(channel, "b")) == (0, 1)
    clock.advance("1h")
    assert (ready(channel, "a"), ready(channel, "b")) == (0, 0)


def test_a_rejection_within_the_loop_keeps_it_going(clock: ManualClock, channel: Channel) -> None:
    declare(channel, "work", "wait")
    declare(channel, "wait", "work", message_ttl=1000)
    channel.publish("", "work", b"m")
    for count in (1, 2, 3):
        rejected(channel, "work")
        clock.advance("1s")
        assert counts(channel, "work") == [
            ("wait", "expired", count),
            ("work", "rejected", count),
        ]


def test_a_rejection_before_the_loop_does_not_keep_it_going(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel, "start", "a")
    declare(channel, "a", "b", message_ttl=1000)
    declare(channel, "b", "a", message_ttl=1000)
    channel.publish("", "start", b"m")
    rejected(channel, "start")
    clock.advance("1s")
    assert counts(channel, "b") == [("a", "expired", 1), ("start", "rejected", 1)]
    clock.advance("1s")
    assert (ready(channel, "a"), ready(channel, "b")) == (0, 0)


def test_only_the_queue_that_closes_the_cycle_is_left_out(
    clock: ManualClock, channel: Channel
) -> None:
    channel.declare_exchange("dlx", "fanout")
    channel.declare_queue("new")
    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "dlx", "x-message-ttl": 1000})
    for queue in ("q", "new"):
        channel.bind_queue(queue, "dlx")
    channel.publish("", "q", b"m")
    clock.advance("1s")
    assert (ready(channel, "q"), ready(channel, "new")) == (0, 1)


def test_a_message_that_is_published_again_starts_a_cycle_of_its_own(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel, "a", "b", message_ttl=1000)
    channel.declare_queue("b")
    for _ in range(3):
        channel.publish("", "a", b"m")
        clock.advance("1s")
    assert ready(channel, "b") == 3


def test_a_ring_of_hundreds_of_queues_needs_no_recursion(channel: Channel) -> None:
    size = 400
    for number in range(size):
        declare(channel, f"q{number}", f"q{(number + 1) % size}", max_length=0)
    channel.publish("", "q0", b"m")
    assert all(not ready(channel, f"q{number}") for number in range(size))


def declare_multiplying_queues(channel: Channel, count: int, **more: int) -> None:
    """Declare queues that dead-letter to each other and to the queue "audit"."""
    arguments = {f"x-{key.replace('_', '-')}": value for key, value in more.items()}
    for number in range(count):
        name = f"q{number}"
        channel.declare_queue(name, arguments={"x-dead-letter-exchange": "amq.fanout", **arguments})
        channel.bind_queue(name, "amq.fanout")
    channel.declare_queue("audit")
    channel.bind_queue("audit", "amq.fanout")


@pytest.mark.parametrize("cause", [{"max_length": 0}, {"message_ttl": 0}, {"message_ttl": 1}])
def test_dead_letters_stop_multiplying_at_the_copy_limit(
    clock, channel, monkeypatch, caplog, cause
):
    monkeypatch.setattr(dead_letter, "COPY_LIMIT", 200)
    declare_multiplying_queues(channel, 8, **cause)  # 13,700 dead letters without the limit
    for body in (b"first", b"second"):
        channel.publish("", "q0", body)
        clock.advance("1s")
        assert 20 < channel.purge_queue("audit") < 50
    assert "too many copies" in caplog.text


def test_a_rejection_starts_a_new_count_of_copies(clock, channel, monkeypatch):
    monkeypatch.setattr(dead_letter, "COPY_LIMIT", 0)
    declare_multiplying_queues(channel, 1)
    channel.declare_queue("retry", arguments={"x-dead-letter-exchange": "back", "x-message-ttl": 1})
    channel.unbind_queue("q0", "amq.fanout")
    channel.bind_queue("retry", "amq.fanout")
    channel.declare_exchange("back", "fanout")
    channel.bind_queue("q0", "back")
    channel.bind_queue("audit", "back")
    channel.publish("", "q0", b"m")
    for _ in range(50):
        channel.nack(channel.get("q0").entry.tag, requeue=False)
        clock.advance("1s")
    assert (ready(channel, "q0"), ready(channel, "audit")) == (1, 100)
