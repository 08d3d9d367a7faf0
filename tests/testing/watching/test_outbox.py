"""What is put into the outbox of a connection is told, and comes out as ever."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.events import Returned
from minibroker.model.queues import Entry
from minibroker.testing import TestBroker
from minibroker.testing.faults.channel import FaultyOutbox
from minibroker.testing.watching import Recorder

if TYPE_CHECKING:
    from minibroker.model.channel import Channel


def texts(recorder: Recorder, index: int = 0) -> list[str]:
    return [step.text for step in recorder.trails[recorder.publications("/")[index].message].steps]


def test_every_connection_has_an_outbox_that_is_watched(broker: TestBroker) -> None:
    assert isinstance(broker.connect().outbox, FaultyOutbox)


def test_a_delivery_is_told_and_comes_out(channel: Channel, recorder: Recorder) -> None:
    channel.declare_queue("q")
    channel.consume("q", tag="c")
    channel.publish("", "q", b"1")
    item = channel.connection.outbox.popleft()
    assert isinstance(item, Entry)
    assert item.message.body == b"1"
    assert texts(recorder)[-1] == (
        "delivered from queue 'q' to consumer 'c' on channel 1 of connection 1"
    )
    assert list(recorder.read) == [("/", "q")]


def test_a_delivery_to_a_consumer_that_does_not_ack_is_told_as_such(
    channel: Channel, recorder: Recorder
) -> None:
    channel.declare_queue("q")
    channel.consume("q", tag="c", no_ack=True)
    channel.publish("", "q", b"1")
    assert texts(recorder)[-1] == (
        "delivered from queue 'q' to consumer 'c' on channel 1 of connection 1, which does not ack"
    )


def test_a_mandatory_message_that_goes_back_is_told(channel: Channel, recorder: Recorder) -> None:
    channel.publish("", "nowhere", b"1", mandatory=True)
    assert type(channel.connection.outbox.popleft()) is Returned
    assert texts(recorder)[-1] == "returned to its publisher: 312 NO_ROUTE"


def test_any_other_event_counts_as_a_change(channel: Channel, recorder: Recorder) -> None:
    channel.declare_queue("q")
    channel.consume("q", tag="c")
    before = recorder.changes
    channel.delete_queue("q")
    assert len(channel.connection.outbox) == 1
    assert recorder.changes > before
    assert recorder.trails == {}
