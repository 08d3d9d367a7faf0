"""Explanations of how a queue would handle a message, checked against a real publish."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.model.explaining import explain
from minibroker.testing import TestBroker
from minibroker.wire.properties import Properties

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue, Table

FULL: dict[str, FieldValue] = {"x-max-length": 1}


def prepared(broker: TestBroker, arguments: Table, ready: int) -> Channel:
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True, arguments=arguments)
    for _ in range(ready):
        channel.publish("", "q", b"12345")
    return channel


@pytest.mark.parametrize(
    ("arguments", "ready", "expiration", "takes", "note"),
    [
        ({}, 3, None, True, None),
        ({"x-queue-type": "stream"}, 3, None, True, None),
        (FULL, 0, None, True, None),
        (
            FULL,
            1,
            None,
            True,
            "is full (max-length 1, 1 ready): to make room, its oldest message is dropped "
            "(no dead-letter exchange)",
        ),
        (
            {**FULL, "x-max-priority": 3, "x-dead-letter-exchange": "dlx"},
            1,
            None,
            True,
            "is full (max-length 1, 1 ready): to make room, its highest-priority message is "
            "dead-lettered to exchange 'dlx'",
        ),
        (
            {**FULL, "x-overflow": "reject-publish"},
            1,
            None,
            False,
            "is full (max-length 1, 1 ready) and rejects it because overflow is "
            "reject-publish: the publisher gets a nack",
        ),
        (
            {**FULL, "x-overflow": "reject-publish-dlx", "x-dead-letter-exchange": "dlx"},
            1,
            None,
            False,
            "is full (max-length 1, 1 ready) and rejects it because overflow is "
            "reject-publish-dlx: the publisher gets a nack, and it is dead-lettered to "
            "exchange 'dlx'",
        ),
        (
            {"x-max-length-bytes": 5, "x-overflow": "reject-publish"},
            1,
            None,
            False,
            "is full (max-length-bytes 5, 5 bytes ready) and rejects it because overflow is "
            "reject-publish: the publisher gets a nack",
        ),
        ({"x-max-length-bytes": 6, "x-overflow": "reject-publish"}, 1, None, True, None),
        (
            {"x-max-length": 0},
            0,
            None,
            False,
            "has max-length 0 and no available consumer, so the message is dropped (no "
            "dead-letter exchange)",
        ),
        (
            {"x-message-ttl": 0},
            0,
            None,
            False,
            "has no available consumer and the TTL is 0, so the message is dropped (no "
            "dead-letter exchange)",
        ),
        (
            {"x-message-ttl": 5, "x-dead-letter-exchange": "dlx"},
            0,
            "0",
            False,
            "has no available consumer and the TTL is 0, so the message is dead-lettered to "
            "exchange 'dlx'",
        ),
    ],
)
def test_queue_behaves_as_explained(
    arguments: Table,
    ready: int,
    expiration: str | None,
    takes: bool,
    note: str | None,
) -> None:
    with TestBroker() as broker:
        channel = prepared(broker, arguments, ready)
        queue = broker.vhosts["/"].queues["q"]
        properties = Properties(expiration=expiration)
        (report,) = explain(broker.vhosts["/"], "", "q", properties=properties).reports
        assert report.notes == ([] if note is None else [note])
        assert report.takes is takes
        before = [entry.message for entry in broker.messages("q")]
        channel.publish("", "q", b"1", properties)
        after = [entry.message for entry in broker.messages("q")]
        assert bool([message for message in after if message not in before]) is takes
        assert queue.message_count == len(after)


def test_waiting_consumer_receives_a_message_that_the_queue_would_not_store() -> None:
    with TestBroker() as broker:
        channel = prepared(broker, {"x-max-length": 0, "x-message-ttl": 0}, 0)
        channel.consume("q")
        explanation = explain(broker.vhosts["/"], "", "q")
        assert explanation.reports[0].takes
        assert explanation.reports[0].notes == [
            "delivers it to a consumer immediately (consumers: 1)"
        ]
        channel.publish("", "q", b"")
        assert len(channel._unacked) == 1


def test_consumers_without_credit_leave_it_in_the_queue() -> None:
    with TestBroker() as broker:
        channel = prepared(broker, {}, 1)
        channel.qos(1)
        channel.consume("q")
        explanation = explain(broker.vhosts["/"], "", "q")
        assert explanation.reports[0].notes == [
            "stores it: its consumers are at their prefetch limit or on standby"
        ]
        assert (
            "queue 'q' stores it: its consumers are at their prefetch limit or on standby"
            in str(explanation)
        )
