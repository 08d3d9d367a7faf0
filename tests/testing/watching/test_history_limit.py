"""The limits of the recorded message history, and eviction from it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.testing import TestBroker
from minibroker.testing.watching import Recorder

from ..vhosts import new_vhost

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue


@pytest.fixture(autouse=True)
def queue(channel: Channel) -> None:
    """Declare the queue `q`."""
    channel.declare_queue("q")


def publish(channel: Channel, count: int, body: bytes = b"") -> None:
    for number in range(count):
        channel.publish("", "q", b"%d" % number + body)


def bodies(recorder: Recorder) -> list[bytes]:
    return [each.message.body for each in recorder.publications("/")]


def requeue(channel: Channel) -> None:
    got = channel.get("q")
    assert got is not None
    channel.reject(got.entry.tag)


def test_every_change_notifies_waiting_threads(
    channel: Channel, recorder: Recorder, monkeypatch
) -> None:
    seen: list[int] = []
    monkeypatch.setattr(recorder.activity, "notify_all", lambda: seen.append(recorder.changes))
    before = recorder.changes
    channel.publish("", "q", b"1")
    assert seen == [before + 1, before + 2]


# -- Limits


def test_oldest_messages_are_evicted_beyond_the_limit(channel: Channel, recorder: Recorder) -> None:
    recorder.limit = 3
    publish(channel, 5)
    assert [each.body for each in recorder.trails] == bodies(recorder) == [b"2", b"3", b"4"]


def test_dead_letter_record_is_evicted_with_its_message(
    channel: Channel, recorder: Recorder
) -> None:
    recorder.limit = 3
    channel.declare_queue("short", arguments={"x-max-length": 1})
    for number in range(5):
        channel.publish("", "short", b"%d" % number)
    assert [each.message.body for each in recorder.dead_letters("/")] == [b"2", b"3"]


def test_large_messages_are_evicted_earlier(channel: Channel, recorder: Recorder) -> None:
    recorder.max_bytes = 1_000_000
    publish(channel, 20, bytes(100_000))
    assert len(recorder.publications("/")) == 9
    assert recorder.size < recorder.max_bytes
    channel.publish("", "q", bytes(2_000_000))
    assert bodies(recorder) == [bytes(2_000_000)]  # the newest message is never evicted


def test_endlessly_requeued_message_keeps_both_ends_of_its_trail(
    channel: Channel, recorder: Recorder
) -> None:
    publish(channel, 1)
    for _ in range(1000):
        requeue(channel)
    ((_, trail),) = recorder.trails.items()
    assert trail.count("requeued") == 1000
    assert len(trail.steps) < 300
    assert [each.what for each in trail.steps[:3]] == ["published", "entered", "delivered"]
    assert trail.steps[-1].number == recorder.changes
    assert recorder.size < 100_000


def test_endlessly_cycling_dead_letters_do_not_retain_each_other(
    channel: Channel, recorder: Recorder
) -> None:
    recorder.limit = 10
    arguments: dict[str, FieldValue] = {"x-dead-letter-exchange": ""}
    channel.declare_queue("round", arguments=arguments)
    channel.publish("", "round", b"1")
    for _ in range(50):
        got = channel.get("round")
        assert got is not None
        channel.reject(got.entry.tag, requeue=False)
    oldest = next(iter(recorder.trails.values()))
    assert len(recorder.trails) == len(list(oldest.walk())) == 10


def test_set_of_read_queues_is_bounded_by_the_limit(channel: Channel, recorder: Recorder) -> None:
    recorder.limit = 2
    for name in ("a", "b", "c"):
        channel.declare_queue(name)
        channel.publish("", name, b"1")
        channel.get(name)
    assert list(recorder.read) == [("/", "b"), ("/", "c")]


def test_eviction_leaves_nothing_behind(broker: TestBroker, recorder: Recorder) -> None:
    recorder.limit = 5
    channel = broker.connect().channel()
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    arguments: dict[str, FieldValue] = {"x-delayed-type": "fanout"}
    channel.declare_exchange("later", "x-delayed-message", arguments=arguments)
    for _ in range(20):
        channel.publish("", "s", b"1")
        publish(channel, 1)
        channel.get("q", no_ack=True)
    named = sum(len(recorder._aliases_of.get(trail, ())) for trail in recorder.trails.values())
    assert len(recorder._aliases) == named
    recorder.forget("/")
    assert (len(recorder.trails), len(recorder._aliases), recorder.size) == (0, 0, 0)


# -- Reporting an incomplete history


def test_history_gap_is_described_per_virtual_host(
    broker: TestBroker, channel: Channel, recorder: Recorder
) -> None:
    recorder.limit = 3
    publish(channel, 3)
    assert recorder.history_gap("/") == ""
    new_vhost(broker, "other").connect().channel().publish("", "nowhere", b"")
    assert recorder.history_gap("other") == ""
    assert recorder.history_gap("/") == (
        "the history of virtual host '/' is incomplete: the oldest message has been "
        "discarded (dead letters included); a test broker stores the last 3 messages, or "
        "fewer if they are large"
    )
    recorder.forget("/")
    assert recorder.history_gap("/") == ""


# -- Clearing the history


def test_forget_clears_only_one_virtual_host(
    broker: TestBroker, channel: Channel, recorder: Recorder
) -> None:
    other = new_vhost(broker, "other").connect().channel()
    other.declare_queue("q")
    for each in (channel, other):
        publish(each, 1)
        got = each.get("q")
        assert got is not None
        each.reject(got.entry.tag, requeue=False)
    recorder.forget("other")
    assert [each.vhost for each in recorder.publications("/")] == ["/"]
    assert [each.vhost for each in recorder.dead_letters("/")] == ["/"]
    assert list(recorder.read) == [("/", "q")]
    assert {each.vhost for each in recorder.trails.values()} == {"/"}


def test_clear_discards_the_entire_history(channel: Channel, recorder: Recorder) -> None:
    publish(channel, 1)
    requeue(channel)
    recorder.clear()
    assert (recorder.publications("/"), recorder.dead_letters("/"), recorder.size) == ([], [], 0)
    assert not recorder.trails
    assert not recorder.read


def test_nothing_is_recorded_while_paused(channel: Channel, recorder: Recorder) -> None:
    publish(channel, 1)
    ((_, trail),) = recorder.trails.items()
    with recorder.paused():
        publish(channel, 1)
        channel.purge_queue("q")
    assert [each.what for each in trail.steps] == ["published", "entered"]
    assert len(recorder.trails) == 1
