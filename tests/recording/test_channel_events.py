"""Channel events: emitted once the broker has replied, with omitted names filled in."""

from __future__ import annotations

import pytest

from minibroker.recording.events import (
    Bound,
    Cancelled,
    Closed,
    Confirmed,
    Consuming,
    Delivered,
    Event,
    ExchangeDeclared,
    ExchangeDeleted,
    Opened,
    Origin,
    Published,
    QueueDeclared,
    QueueDeleted,
    QueuePurged,
    Recovered,
    Returned,
    Selected,
    Settled,
    Transacted,
    Unbound,
)
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.spec import MethodRecord
from minibroker.wire.properties import Properties

from .conversation import Conversation, content

CLIENT: Origin = (1, 1, "client", 0.0, "/")
SERVER: Origin = (1, 1, "server", 0.0, "/")


def event_for(method: MethodRecord, reply: MethodRecord | None = None) -> Event:
    """Return the single event for a request, and assert that it is not emitted before the reply."""
    conversation = Conversation().open()
    conversation.client(method)
    if reply is not None:
        assert conversation.events == []
        conversation.server(reply)
    (event,) = conversation.events
    return event


def test_declaration_is_recorded_when_the_broker_replies() -> None:
    table = {"x-max-length": 3}
    request = spec.ExchangeDeclare("e", "topic", False, True, False, True, False, table)
    assert event_for(request, spec.ExchangeDeclareOk()) == ExchangeDeclared(
        *CLIENT, "e", "topic", True, False, True, table, False
    )
    queue = spec.QueueDeclare("q", False, True, False, True, False, table)
    assert event_for(queue, spec.QueueDeclareOk("q", 5, 2)) == QueueDeclared(
        *CLIENT, "q", True, False, True, table, False, False, 5, 2
    )


def test_rejected_request_is_not_recorded() -> None:
    conversation = Conversation().open()
    conversation.client(spec.QueueDeclare("q"))
    conversation.server(spec.ChannelClose(406, "PRECONDITION_FAILED", 50, 10))
    assert conversation.events == [Closed(*SERVER, 406, "PRECONDITION_FAILED", "queue.declare")]


def test_nowait_request_is_recorded_immediately() -> None:
    assert event_for(spec.QueueDeclare("q", nowait=True)) == QueueDeclared(
        *CLIENT, "q", False, False, False, {}, False, False
    )
    assert event_for(spec.ExchangeDelete("e", nowait=True)) == ExchangeDeleted(*CLIENT, "e")
    assert event_for(spec.QueueDelete("q", nowait=True)) == QueueDeleted(*CLIENT, "q", 0)
    assert event_for(spec.BasicConsume("q", "tag", nowait=True)) == Consuming(
        *CLIENT, "q", "tag", False, False, {}
    )


def test_remaining_request_types_are_recorded() -> None:
    assert event_for(spec.QueueBind("q", "e", "k"), spec.QueueBindOk()) == Bound(
        *CLIENT, "e", "q", True, "k", {}
    )
    assert event_for(spec.QueueUnbind("q", "e", "k"), spec.QueueUnbindOk()) == Unbound(
        *CLIENT, "e", "q", True, "k", {}
    )
    assert event_for(spec.ExchangeBind("to", "from", "k"), spec.ExchangeBindOk()) == Bound(
        *CLIENT, "from", "to", False, "k", {}
    )
    assert event_for(spec.ExchangeUnbind("to", "from", "k"), spec.ExchangeUnbindOk()) == Unbound(
        *CLIENT, "from", "to", False, "k", {}
    )
    assert event_for(spec.ExchangeDelete("e"), spec.ExchangeDeleteOk()) == ExchangeDeleted(
        *CLIENT, "e"
    )
    assert event_for(spec.QueueDelete("q"), spec.QueueDeleteOk(7)) == QueueDeleted(*CLIENT, "q", 7)
    assert event_for(spec.QueuePurge("q"), spec.QueuePurgeOk(8)) == QueuePurged(*CLIENT, "q", 8)
    assert event_for(spec.BasicCancel("tag"), spec.BasicCancelOk("tag")) == Cancelled(
        *CLIENT, "tag"
    )


def test_server_generated_queue_name_replaces_empty_names() -> None:
    conversation = Conversation().open()
    # The requests are pipelined, so the client does not have the queue's name yet.
    conversation.client(
        spec.QueueDeclare(exclusive=True),
        spec.QueueBind("", "e", "k"),
        spec.QueueBind("", "e", "", nowait=True),
        spec.BasicConsume(),
        spec.QueuePurge(nowait=True),
    )
    assert conversation.events == []
    conversation.server(
        spec.QueueDeclareOk("amq.gen-1"), spec.QueueBindOk(), spec.BasicConsumeOk("t")
    )
    declared, first, second, consuming, purged = conversation.events
    assert isinstance(declared, QueueDeclared)
    assert (declared.queue, declared.server_named) == ("amq.gen-1", True)
    assert isinstance(first, Bound)
    assert (first.destination, first.routing_key) == ("amq.gen-1", "k")
    assert isinstance(second, Bound)
    # An empty queue name and an empty routing key both default to the last declared queue.
    assert (second.destination, second.routing_key) == ("amq.gen-1", "amq.gen-1")
    assert isinstance(consuming, Consuming)
    assert (consuming.queue, consuming.consumer_tag) == ("amq.gen-1", "t")
    assert isinstance(purged, QueuePurged)
    assert purged.queue == "amq.gen-1"


def test_missing_reply_does_not_block_later_requests() -> None:
    conversation = Conversation().open()
    conversation.client(spec.QueuePurge("q"), spec.QueueBind("q", "e", "k"))
    conversation.server(spec.QueueDeclareOk("q"), spec.QueueBindOk())
    assert [type(each) for each in conversation.events] == [Bound]


def test_passive_declaration_is_not_server_named() -> None:
    conversation = Conversation().open()
    conversation.call(spec.QueueDeclare("q"), spec.QueueDeclareOk("q"))
    conversation.call(spec.QueueDeclare("", passive=True), spec.QueueDeclareOk("q"))
    declared = conversation.last(QueueDeclared)
    assert (declared.queue, declared.passive, declared.server_named) == ("q", True, False)


def test_publishes_are_numbered_once_confirms_are_enabled() -> None:
    conversation = Conversation().open()
    properties = Properties(message_id="m")
    conversation.publish("e", "k", b"0")
    conversation.client(spec.ConfirmSelect())
    conversation.publish("e", "k", b"1", properties)
    conversation.server(spec.ConfirmSelectOk())
    conversation.publish("e", "k", b"2")
    conversation.server(spec.BasicAck(1), spec.BasicNack(2, True))
    assert conversation.events == [
        Published(1, 1, "client", 0.0, "/", "e", "k", False, 0, 1, Properties(), b"0"),
        Selected(1, 1, "client", 1.0, "/", "confirm"),
        Published(1, 1, "client", 2.0, "/", "e", "k", False, 1, 1, properties, b"1"),
        Published(1, 1, "client", 3.0, "/", "e", "k", False, 2, 1, Properties(), b"2"),
        Confirmed(1, 1, "server", 4.0, "/", 1, False, True),
        Confirmed(1, 1, "server", 5.0, "/", 2, True, False),
    ]


def test_deliveries_have_their_queue_and_settlements_their_outcome() -> None:
    conversation = Conversation().open()
    conversation.call(spec.BasicConsume("q"), spec.BasicConsumeOk("t"))
    properties = Properties(message_id="m")
    deliver = spec.BasicDeliver("t", 1, True, "e", "k")
    conversation.recorder.received("server", content(deliver, b"body", properties))
    conversation.client(
        spec.BasicAck(1, True), spec.BasicReject(2, False), spec.BasicNack(3, True, True),
        spec.BasicRecover(True), spec.BasicRecoverAsync(False),
    )  # fmt: skip
    conversation.server(spec.BasicCancel("t"))
    assert conversation.events[1:] == [
        Delivered(1, 1, "server", 1.0, "/", "q", "t", 1, True, "e", "k", 4, "m", properties,
                  b"body"),
        Settled(1, 1, "client", 2.0, "/", 1, True, "ack", False),
        Settled(1, 1, "client", 3.0, "/", 2, False, "reject", False),
        Settled(1, 1, "client", 4.0, "/", 3, True, "nack", True),
        Recovered(1, 1, "client", 5.0, "/", True),
        Recovered(1, 1, "client", 6.0, "/", False),
        Cancelled(1, 1, "server", 7.0, "/", "t"),
    ]  # fmt: skip


def test_a_message_that_is_fetched_is_a_delivery_without_a_consumer() -> None:
    conversation = Conversation().open()
    conversation.client(spec.BasicGet("q"), spec.BasicGet("r"))
    conversation.server(spec.BasicGetEmpty())
    assert conversation.events == []
    conversation.recorder.received("server", content(spec.BasicGetOk(9, False, "e", "k", 3), b"x"))
    assert conversation.events == [
        Delivered(*SERVER, "r", "", 9, False, "e", "k", 1, "", Properties(), b"x")
    ]


def test_delivery_records_whether_it_is_auto_ack() -> None:
    conversation = Conversation().open()
    for tag, no_ack in (("t", True), ("u", False)):
        conversation.call(spec.BasicConsume("q", tag, no_ack=no_ack), spec.BasicConsumeOk(tag))
        conversation.recorder.received(
            "server", content(spec.BasicDeliver(tag, 1, False, "e", "k"), b"x")
        )
    conversation.client(spec.BasicGet("q", no_ack=True), spec.BasicGet("q"))
    for number in (1, 2):
        conversation.recorder.received(
            "server", content(spec.BasicGetOk(number, False, "e", "k"), b"x")
        )
    delivered = [event for event in conversation.events if isinstance(event, Delivered)]
    assert [event.no_ack for event in delivered] == [True, False, True, False]


def test_returned_message_has_its_reason() -> None:
    conversation = Conversation().open()
    conversation.recorder.received(
        "server", content(spec.BasicReturn(312, "NO_ROUTE", "e", "k"), b"x")
    )
    assert conversation.events == [
        Returned(*SERVER, "e", "k", 312, "NO_ROUTE", 1, "", Properties(), b"x")
    ]


def test_transactions_are_recorded() -> None:
    conversation = Conversation().open()
    conversation.client(spec.TxSelect(), spec.TxCommit(), spec.TxRollback())
    assert conversation.events == [
        Selected(1, 1, "client", 0.0, "/", "tx"),
        Transacted(1, 1, "client", 1.0, "/", "commit"),
        Transacted(1, 1, "client", 2.0, "/", "rollback"),
    ]


def test_client_methods_after_a_broker_close_are_ignored() -> None:
    conversation = Conversation().open()
    conversation.publish("none", "k")
    conversation.server(spec.ChannelClose(404, "NOT_FOUND", 60, 40))
    conversation.publish("none", "k")
    conversation.client(spec.ChannelCloseOk())
    conversation.call(spec.ChannelOpen(), spec.ChannelOpenOk())
    conversation.publish("e", "k")
    assert [type(each) for each in conversation.events] == [Published, Closed, Opened, Published]


def test_broker_methods_after_a_client_close_are_ignored() -> None:
    conversation = Conversation().open()
    conversation.client(spec.ChannelClose(200, "bye"))
    conversation.server(spec.BasicAck(1), spec.ChannelCloseOk())
    assert conversation.events == [Closed(*CLIENT, 200, "bye", "")]


def test_reused_channel_number_starts_with_fresh_state() -> None:
    conversation = Conversation().open()
    conversation.client(spec.ConfirmSelect())
    conversation.call(spec.QueueDeclare(), spec.QueueDeclareOk("amq.gen-1"))
    conversation.call(spec.ChannelClose(200, ""), spec.ChannelCloseOk())
    conversation.call(spec.ChannelOpen(), spec.ChannelOpenOk())
    conversation.publish("e", "k")
    assert conversation.last(Published).number == 0
    conversation.client(spec.QueueBind("", "e", "k", nowait=True))
    assert conversation.last(Bound).destination == ""


@pytest.mark.parametrize(
    "method", [spec.BasicQos(0, 1), spec.ChannelFlow(), spec.AccessRequest("/data")]
)
def test_other_methods_produce_no_events(method: MethodRecord) -> None:
    conversation = Conversation().open()
    conversation.client(method)
    conversation.server(spec.BasicQosOk(), spec.ChannelFlowOk(), spec.AccessRequestOk())
    assert conversation.events == []


def test_cancelled_consumers_are_released() -> None:
    conversation = Conversation().open()
    for tag in "ab":
        conversation.call(spec.BasicConsume("q", tag), spec.BasicConsumeOk(tag))
    conversation.call(spec.BasicCancel("a"), spec.BasicCancelOk("a"))
    conversation.server(spec.BasicCancel("b"))
    assert not conversation.recorder._channels[1]._consumers
