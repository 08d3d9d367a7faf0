"""The broker activity summary in the report of a failed test."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker import Properties
from minibroker.clock import SystemClock
from minibroker.testing import TestBroker

from .vhosts import new_vhost

if TYPE_CHECKING:
    from minibroker.model.channel import Channel

FULL_TEXT = """\
published (4):
  default exchange, routing key 'jobs': b'held' -> 'jobs'
  default exchange, routing key 'jobs': b'bad' -> 'jobs'
  default exchange, routing key 'jbos': b'lost' -> no queue
  exchange 'later', routing key '': b'late' -> held by a delayed-message exchange
dead-lettered or dropped (1):
  1. queue 'jobs' (rejected, dropped because there is no dead-letter exchange): b'bad'
queues:
  'idle': 0 ready, 0 unacked, 0 consumers
  'jobs': 0 ready, 1 unacked, 1 consumer
in flight:
  consumer 'worker' on channel 1 of connection 1 holds 1 unacked from queue 'jobs': b'held'
the clock is stopped at 2026-01-01 00:00:00.000; call `broker.clock.advance` to move it"""


def test_summary_is_empty_without_activity(broker: TestBroker) -> None:
    assert broker._summary() == ""


def test_summary_lists_published_dropped_and_remaining_messages(
    broker: TestBroker, channel: Channel
) -> None:
    for name in ("jobs", "idle"):
        channel.declare_queue(name)
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.consume("jobs", tag="worker")
    channel.publish("", "jobs", b"held")
    channel.publish("", "jobs", b"bad")
    channel.reject(2, requeue=False)
    channel.publish("", "jbos", b"lost")
    channel.publish("later", "", b"late", Properties(headers={"x-delay": 1000}))
    assert broker._summary() == FULL_TEXT


def test_pending_deadline_mentions_the_stopped_clock(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("codes", arguments={"x-message-ttl": 1500})
    channel.publish("", "codes", b"1234")
    assert broker._summary().splitlines()[-2:] == [
        "  'codes': 1 ready, 0 unacked, 0 consumers; "
        "the next message expires at 2026-01-01 00:00:01.500",
        "the clock is stopped at 2026-01-01 00:00:00.000; call `broker.clock.advance` to move it",
    ]


def test_system_clock_is_not_mentioned() -> None:
    with TestBroker(clock=SystemClock()) as broker, broker.connect() as connection:
        connection.channel().declare_queue("codes", arguments={"x-message-ttl": 60_000})
        connection.channel().publish("", "codes", b"1234")
        assert "the clock" not in broker._summary()


def test_only_the_latest_messages_are_shown(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("q")
    for number in range(12):
        channel.publish("", "q", b"%d" % number)
    lines = broker._summary().splitlines()
    assert lines[:3] == [
        "published (12):",
        "  ... 2 earlier messages omitted",
        "  default exchange, routing key 'q': b'2' -> 'q'",
    ]
    assert lines[11].endswith("b'11' -> 'q'")


def test_injected_faults_are_shown(broker: TestBroker, channel: Channel) -> None:
    broker.faults.after(publish=1).drop_message()
    channel.publish("", "q", b"1")
    assert (
        "\ninjected faults:\n  2026-01-01 00:00:00.000  drop_message() at publish"
        in broker._summary()
    )


def test_incomplete_history_is_mentioned(broker: TestBroker, channel: Channel) -> None:
    broker.recorder.limit = 1
    for _ in range(2):
        channel.publish("", "q", b"1")
    assert broker._summary().endswith(f"\n{broker.recorder.history_gap('/')}")


def test_virtual_host_shows_only_its_own_activity(broker: TestBroker, channel: Channel) -> None:
    channel.publish("", "q", b"1")
    assert new_vhost(broker, "other")._summary() == ""


def test_summary_of_a_deleted_virtual_host_is_empty(broker: TestBroker) -> None:
    with broker.fresh_vhost() as vhost:
        broker.reset()
        assert vhost._summary() == ""  # an error in the report hook would abort pytest
