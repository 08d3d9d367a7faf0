"""Each prefetched message is handed to the application or requeued, exactly once and in order."""

from __future__ import annotations

from itertools import count
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker_client.lifecycle.consumers import stop_consumer
from minibroker_client.lifecycle.deliveries import DeliveryBuffer
from minibroker_client.transport.steps import run

from ...support.client_invariants import check_invariants
from .fakes import FakeConnection


def delivery(tag, consumer="a"):
    return SimpleNamespace(tag=tag, consumer=SimpleNamespace(tag=consumer))


def message(tag, consumer="a", no_ack=False):
    return SimpleNamespace(acknowledged=no_ack, _delivery=delivery(tag, consumer))


def tags(messages):
    return [each._delivery.tag for each in messages]


@pytest.fixture
def raw():
    return FakeConnection().channel()


ACTIONS = st.sampled_from(["append", "append", "auto-ack", "hold", "read", "requeue", "discard"])


@given(st.lists(st.tuples(ACTIONS, st.sampled_from("ab")), min_size=20, max_size=60))
def test_each_message_leaves_exactly_once_and_in_order(steps):
    buffer, raw, numbers = DeliveryBuffer(), FakeConnection().channel(), count(1)
    readable, unacked = [], {}
    for action, consumer in [*steps, ("requeue", None)]:
        tag, gone = next(numbers), []
        if action in {"append", "hold"}:
            unacked[tag] = consumer
        match action:
            case "append" | "auto-ack":
                buffer.append(message(tag, consumer, no_ack=action == "auto-ack"))
                readable.append(tag)
            case "hold":
                buffer.hold(delivery(tag, consumer))
            case "read" if readable:
                gone = readable[:1]
                assert tags([buffer.popleft()]) == gone
            case "requeue":
                gone = [each for each, owner in unacked.items() if consumer in {owner, None}]
                assert run(buffer.requeue(raw, consumer)) == raw.requeued == gone
                raw.requeued.clear()
            case "discard":
                gone = list(unacked)
                buffer.discard_unacked()
        readable = [each for each in readable if each not in gone]
        unacked = {each: owner for each, owner in unacked.items() if each not in gone}
        assert (tags(buffer), raw.requeued) == (readable, [])
        check_invariants(buffer)
    assert all(each.acknowledged for each in buffer)


def test_requeuing_on_a_closed_channel_is_left_to_the_broker(raw):
    buffer = DeliveryBuffer([message(1)])
    raw.close()
    run(buffer.requeue(raw))
    assert not buffer
    assert not raw.requeued


def test_a_failed_requeue_on_an_open_channel_is_raised(raw):
    def fail(_):
        raise TimeoutError

    raw.requeue_unseen = fail
    with pytest.raises(TimeoutError):
        run(DeliveryBuffer([message(1)]).requeue(raw))


@pytest.mark.parametrize(("change", "left"), [(None, [1, 2]), ("closed", [2]), ("replaced", [2])])
def test_unacked_messages_are_stale_once_their_channel_has_ended(raw, change, left):
    buffer = DeliveryBuffer()
    buffer.discard_stale(raw)
    buffer.extend([message(1), message(2, no_ack=True)])
    raw.closed = change == "closed"
    buffer.discard_stale(FakeConnection().channel() if change == "replaced" else raw)
    assert tags(buffer) == left


def test_a_cancel_requeues_buffered_and_late_deliveries_together(raw):
    raw.arrived = [delivery(3), delivery(4)]
    run(stop_consumer(raw, "a", None, False, DeliveryBuffer([message(1), message(2)])))
    assert raw.requeued == [1, 2, 3, 4]


@pytest.mark.parametrize(
    ("no_ack", "error", "handed_over", "requeued"),
    [
        (False, ValueError, [1, 2], [3]),
        (False, KeyboardInterrupt, [1, 2], [3]),
        (True, ValueError, [1, 2, 3], []),
        (True, KeyboardInterrupt, [1, 2], []),
    ],
)
def test_a_callback_that_fails_during_a_cancel(raw, no_ack, error, handed_over, requeued):
    raw.arrived, seen = [delivery(tag) for tag in (1, 2, 3)], []

    def callback(each):
        seen.append(each.tag)
        if each.tag == 2:
            raise error

    with pytest.raises(error):
        run(stop_consumer(raw, "a", callback, no_ack, None))
    assert (seen, raw.requeued) == (handed_over, requeued)
