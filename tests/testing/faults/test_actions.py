"""The effect of each fault action on the model, and invalid trigger and action combinations."""

from __future__ import annotations

from typing import Any

import pytest

from minibroker import ManualClock
from minibroker.errors import ChannelInvalid, ConnectionForced, PreconditionFailed
from minibroker.events import Blocked, ChannelClosed, Unblocked
from minibroker.model.channel import Channel
from minibroker.model.queues import Queue
from minibroker.testing import TestBroker
from minibroker.testing.faults import Case, Fault, Faults
from minibroker.testing.faults.case import Action
from minibroker.testing.faults.fault import error_for_code
from minibroker.testing.faults.faulty_channel import reordered

from ...support.invariants import check_invariants
from .outboxes import bodies, confirms, deliveries, drained


def publish(channel: Channel, *some: bytes, queue: str = "q") -> None:
    for body in some:
        channel.publish("", queue, body)


# -- Closing connections and channels


def test_a_connection_is_closed_after_the_publish_and_before_its_confirm(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    faults.after(publish=3).close_connection(320)
    publish(channel, b"1", b"2")
    with pytest.raises(ConnectionForced, match="^an injected fault$"):
        publish(channel, b"3")
    assert bodies(broker) == [b"1", b"2", b"3"]
    assert confirms(channel) == [(1, True), (2, True)]
    publish(channel, b"4")  # the model leaves closing the connection to the protocol layer
    assert confirms(channel) == [(4, True)]


def test_a_channel_is_closed_after_the_publish_and_before_its_confirm(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    faults.after(publish=1).close_channel(406, "no more")
    with pytest.raises(PreconditionFailed, match="^no more$"):
        publish(channel, b"1")
    assert bodies(broker) == [b"1"]
    assert confirms(channel) == []


def test_abort_closes_the_connection_and_requeues_its_deliveries(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    publish(channel, b"1")
    channel.get("q")
    faults.after(publish=1).abort()
    with pytest.raises(ConnectionForced):
        publish(channel, b"2")
    assert channel.connection.closed
    assert bodies(broker) == [b"1", b"2"]
    with pytest.raises(ChannelInvalid):
        publish(channel, b"3")


def test_close_faults_work_for_each_kind_of_client_request(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    publish(channel, b"1", b"2")
    faults.after(get=1).close_channel(404)
    with pytest.raises(Exception, match="an injected fault") as raised:
        channel.get("q")
    assert raised.value.reply_code == 404  # type: ignore[attr-defined]  # an AMQPError
    assert list(channel._unacked) == [1]  # the message was dequeued before the fault
    faults.after(ack=1).close_connection(541)
    with pytest.raises(Exception, match="an injected fault"):
        channel.ack(1)
    assert not channel._unacked
    faults.after(declare=2).close_connection(506)
    channel.declare_queue("q", durable=True)
    with pytest.raises(Exception, match="an injected fault"):
        channel.declare_exchange("x")
    assert "x" in broker.vhosts["/"].exchanges
    faults.after(connect=1).close_connection(530, "no room")
    with pytest.raises(Exception, match="^no room$"):
        broker.connect()
    assert len(broker.vhosts["/"].connections) == 1
    assert broker.connect() in broker.vhosts["/"].connections


def test_delivery_is_received_before_its_channel_or_connection_closes(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    publish(channel, b"1", b"2", b"3")
    drained(channel)
    faults.after(delivery=2).close_channel(406)
    channel.consume("q")
    outbox = channel.connection.delivery_queue
    assert not channel.closed, "the client must receive the delivery first"
    outbox.popleft()
    assert not channel.closed
    taken = outbox.popleft()
    assert channel.closed
    assert taken.message.body == b"2"
    assert bodies(broker) == [b"1", b"2", b"3"]
    assert [type(item).__name__ for item in outbox] == ["ChannelClosed"]
    other = channel.connection.channel()
    faults.after(delivery=1).close_connection(320, "gone")
    outbox.clear()
    other.consume("q")
    outbox.popleft()
    assert channel.connection.closed
    assert str(channel.connection._close_reason()) == "gone"
    assert bodies(broker) == [b"1", b"2", b"3"]


# -- Publishes


def test_nack_discards_the_message_and_nacks_in_confirm_mode(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    faults.after(publish=2).nack()
    publish(channel, b"1", b"2", b"3")
    assert confirms(channel) == [(1, True), (2, False), (3, True)]
    assert bodies(broker) == [b"1", b"3"]
    plain = broker.connect().channel()
    faults.after(publish=1).nack()
    assert plain.publish("", "q", b"4") == 0
    assert (confirms(plain), len(bodies(broker))) == ([], 2)


def test_dropped_message_is_still_confirmed(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    faults.after(publish=1).drop_message()
    publish(channel, b"1", b"2")
    assert confirms(channel) == [(1, True), (2, True)]
    assert bodies(broker) == [b"2"]
    broker.assert_published(routing_key="q", times=2)


def test_lost_confirm_is_never_sent(
    broker: TestBroker, faults: Faults, channel: Channel, clock: ManualClock
) -> None:
    faults.after(publish=2).lose_confirm()
    publish(channel, b"1", b"2", b"3")
    clock.advance("30d")
    faults.release()
    assert confirms(channel) == [(1, True), (3, True)]
    assert bodies(broker) == [b"1", b"2", b"3"]
    broker.settle(timeout=0)


def test_delayed_confirm_is_sent_when_the_clock_advances(
    broker: TestBroker, faults: Faults, channel: Channel, clock: ManualClock
) -> None:
    faults.after(publish=1).delay_confirm("5s")
    publish(channel, b"1", b"2")
    assert confirms(channel) == [(2, True)]
    assert bodies(broker) == [b"1", b"2"]
    clock.advance("4999ms")
    assert confirms(channel) == []
    clock.advance("1ms")
    assert confirms(channel) == [(1, True)]


def test_confirm_without_a_duration_waits_for_release(faults: Faults, channel: Channel) -> None:
    faults.on("publish").times(2).delay_confirm()
    publish(channel, b"1", b"2", b"3")
    assert confirms(channel) == [(3, True)]
    faults.release()
    assert confirms(channel) == [(1, True), (2, True)]
    faults.release()
    assert confirms(channel) == []


def test_delayed_confirm_is_not_sent_on_a_closed_channel(faults: Faults, channel: Channel) -> None:
    faults.after(publish=1).delay_confirm("1s").close_channel(406)
    with pytest.raises(PreconditionFailed):
        publish(channel, b"1")
    channel.close()
    faults.release()
    assert confirms(channel) == []


# -- Deliveries


def test_deliver_twice_at_a_publish_enqueues_twice(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    channel.declare_queue("r")
    for queue in ("q", "r"):
        channel.bind_queue(queue, "amq.fanout")
    faults.after(publish=1).deliver_twice()
    channel.publish("amq.fanout", "", b"1")
    channel.publish("amq.fanout", "", b"2")
    assert bodies(broker) == bodies(broker, "r") == [b"1", b"1", b"2"]
    assert confirms(channel) == [(1, True), (2, True)]


@pytest.mark.parametrize("multiple", [False, True])
def test_deliver_twice_at_a_delivery_redelivers_after_the_ack(
    broker: TestBroker, faults: Faults, channel: Channel, multiple: bool
) -> None:
    publish(channel, b"1", b"2")
    faults.after(delivery=1).deliver_twice()
    drained(channel)
    channel.consume("q")
    first = deliveries(channel)
    assert [(entry.tag, entry.message.body) for entry in first] == [(1, b"1"), (2, b"2")]
    if multiple:
        channel.ack(2, multiple=True)
    else:
        channel.ack(2)
        channel.ack(1)
    (again,) = deliveries(channel)
    assert (again.tag, again.message.body, again.redelivered) == (3, b"1", True)
    channel.ack(3)
    assert (deliveries(channel), bodies(broker), channel._unacked) == ([], [], {})


def test_duplicate_is_not_duplicated_again(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    publish(channel, b"1")
    drained(channel)
    faults.on("delivery").deliver_twice()
    channel.consume("q")
    channel.ack(1)
    channel.ack(2)
    assert (channel._unacked, bodies(broker)) == ({}, [])
    assert len(faults.happened) == 1


def test_deliver_twice_enqueues_an_auto_ack_delivery_again(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    faults.on("delivery").deliver_twice()
    channel.consume("q", no_ack=True)
    publish(channel, b"1", b"2")
    got = [entry.message.body for entry in deliveries(channel)]
    assert sorted(got) == [b"1", b"1", b"2", b"2"]
    assert bodies(broker) == []


def test_lost_ack_leaves_the_delivery_unacked(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    publish(channel, b"1", b"2")
    channel.consume("q")
    faults.after(ack=1).lose_ack()
    channel.ack(1)
    channel.ack(2)
    assert list(channel._unacked) == [1]
    channel.close()
    (left,) = broker.messages("q")
    assert (left.raw, left.redelivered) == (b"1", True)


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_out_of_order_shuffles_requeued_messages(
    broker: TestBroker, faults: Faults, channel: Channel, kind: str
) -> None:
    def order(seed: int) -> list[bytes]:
        arguments: dict[str, Any] = {"x-queue-type": kind}
        other = broker.connect().channel()
        other.declare_queue("o", durable=True, arguments=arguments)
        publish(other, *(b"%d" % number for number in range(6)), queue="o")
        for _ in range(5):
            other.get("o")
        faults.after(requeue=1).out_of_order(seed)
        other.close()
        found = bodies(broker, "o")
        assert [each.redelivered for each in broker.messages("o")] == [True] * 5 + [False]
        channel.delete_queue("o")
        check_invariants(broker)
        return found

    usual = [b"0", b"1", b"2", b"3", b"4", b"5"]
    assert order(1) != usual
    assert order(1) == order(1)
    assert order(1) != order(2)
    assert sorted(order(3)) == usual
    assert order(3)[-1] == b"5", "the undelivered message must stay last"


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_out_of_order_moves_a_single_message_behind_the_next(
    broker: TestBroker, faults: Faults, channel: Channel, kind: str
) -> None:
    channel.declare_queue("o", durable=True, arguments={"x-queue-type": kind})
    publish(channel, b"1", b"2", b"3", queue="o")
    faults.on("requeue").out_of_order()
    for expected in ([b"2", b"1", b"3"], [b"1", b"2", b"3"]):
        got = channel.get("o")
        assert got is not None
        channel.nack(got.entry.tag)
        assert bodies(broker, "o") == expected
        check_invariants(broker)
    channel.purge_queue("o")
    publish(channel, b"alone", queue="o")
    got = channel.get("o")
    assert got is not None
    channel.nack(got.entry.tag)
    assert bodies(broker, "o") == [b"alone"]


# -- Other actions


def test_block_notifies_publishers_and_ends_when_the_clock_advances(
    faults: Faults, channel: Channel, clock: ManualClock
) -> None:
    faults.after(publish=1).block("5s")
    publish(channel, b"1")
    assert channel.flow_control.blocked
    clock.advance("4s")
    assert channel.flow_control.blocked
    clock.advance("1s")
    assert not channel.flow_control.blocked
    notifications = [item for item in drained(channel) if isinstance(item, Blocked | Unblocked)]
    assert notifications == [Blocked("low on memory"), Unblocked()]


def test_half_open_raises_for_an_in_process_connection(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    faults.after(publish=1).half_open()
    with pytest.raises(
        ValueError, match="^connection 1 is an in-process connection: .* requires a socket"
    ):
        publish(channel, b"1")
    assert bodies(broker) == [b"1"]


def test_call_passes_the_event_to_the_function(faults: Faults, channel: Channel) -> None:
    seen: list[Case] = []
    faults.after(publish=2).call(seen.append)
    publish(channel, b"1", b"2", b"3")
    (case,) = seen
    assert (case.kind, case.channel, case.queues) == ("publish", channel, ("q",))
    assert case.message is not None
    assert case.message.body == b"2"


def test_actions_can_be_chained(broker: TestBroker, faults: Faults, channel: Channel) -> None:
    faults.after(publish=1).deliver_twice().nack().block("1s").close_channel(406)
    with pytest.raises(PreconditionFailed):
        publish(channel, b"1")
    assert confirms(channel) == [(1, False)]
    assert channel.flow_control.blocked
    assert [each.what for each in faults.happened] == [
        "deliver_twice", "nack", "block", "close_channel",
    ]  # fmt: skip


# -- Invalid usage


def actions(fault: Fault) -> list[str]:
    return [action.text for action in fault.actions]


def test_action_that_does_not_fit_its_trigger_is_rejected_and_not_added(faults: Faults) -> None:
    fault = faults.after(publish=1)
    with pytest.raises(
        ValueError, match=r"^lose_ack\(\) does not apply to publish events, only to: ack$"
    ):
        fault.lose_ack()
    with pytest.raises(ValueError, match=r"404 NOT_FOUND closes a channel, not a connection"):
        fault.close_connection(404)
    with pytest.raises(ValueError, match=r"320 CONNECTION_FORCED closes a connection, not a chan"):
        fault.close_channel(320)
    with pytest.raises(ValueError, match="'soon' is not a duration"):
        fault.delay_confirm("soon")
    with pytest.raises(ValueError, match="'long' is not a duration"):
        fault.block("long")
    assert actions(fault) == []
    with pytest.raises(ValueError, match=r"^close_channel\(406\) does not apply to connect events"):
        faults.after(connect=1).close_channel(406)
    with pytest.raises(ValueError, match=r"^nack\(\) does not apply to delivery events"):
        faults.after(delivery=1).nack()
    with pytest.raises(ValueError, match=r"^abort\(\) does not apply to requeue events"):
        faults.after(requeue=1).abort()
    with pytest.raises(ValueError, match=r"^out_of_order\(\) does not apply to delivery events"):
        faults.after(delivery=1).out_of_order()
    with pytest.raises(ValueError, match=r"^times\(0\)"):
        fault.times(0)


def test_fault_repr(faults: Faults) -> None:
    fault = faults.after(publish=3).nack().close_channel(406)
    assert repr(fault) == "<Fault at publish 3: nack().close_channel(406)>"
    assert repr(faults.on("ack")) == "<Fault at ack 1: no actions>"


# -- Descriptions and outcomes of the affected operations


def test_hooks_run_before_and_after_the_event(channel: Channel) -> None:
    done: list[str] = []
    actions = [
        Action("a()", lambda _: done.append("early a"), lambda _: done.append("late a")),
        Action("b(1)", None, lambda _: done.append("late b")),
        Action("c()", lambda _: done.append("early c")),
    ]
    case = Case("publish", channel.connection, channel, actions=actions)
    assert case.prepare() is case
    done.append("it happens")
    case.finish()
    assert done == ["early a", "early c", "it happens", "late a", "late b"]
    assert [action.name for action in actions] == ["a", "b", "c"]


@pytest.mark.parametrize("error", [ConnectionForced("x"), PreconditionFailed("x")])
def test_error_is_raised_to_the_caller(
    channel: Channel, error: ConnectionForced | PreconditionFailed
) -> None:
    case = Case("get", channel.connection, channel, error=error)
    with pytest.raises(type(error)) as raised:
        case.finish()
    assert raised.value is error
    assert not channel.closed


def test_error_at_a_delivery_closes_the_channel_or_connection_directly(channel: Channel) -> None:
    other = channel.connection.channel()
    Case("delivery", channel.connection, other, error=PreconditionFailed("x")).finish()
    assert other.closed
    (event,) = drained(channel)
    assert isinstance(event, ChannelClosed)
    assert event.error.reply_code == 406
    assert not channel.closed
    Case("delivery", channel.connection, channel, error=ConnectionForced("x")).finish()
    assert channel.connection.closed
    assert channel.connection._close_reason().reply_code == 320


def test_case_str(channel: Channel) -> None:
    connection = channel.connection
    channel.consume("q", tag="c")
    channel.publish("", "q", b"1")
    (entry,) = deliveries(channel)
    assert [
        str(Case("publish", connection, channel, "x", "k", ("q",))),
        str(Case("publish", connection, channel, "", "k", ("q",))),
        str(Case("delivery", connection, channel, "", "q", ("q",), entry.message, entry)),
        str(Case("ack", connection, channel, "", "q", ("q",))),
        str(Case("requeue", connection, channel, queues=("q",))),
        str(Case("declare", connection, channel, queues=("q",))),
        str(Case("declare", connection, channel, "x")),
        str(Case("connect", connection)),
    ] == [
        "publish to exchange 'x' with routing key 'k' by channel 1 of connection 1",
        "publish to the default exchange with routing key 'k' by channel 1 of connection 1",
        "delivery from queue 'q' to consumer 'c' on channel 1 of connection 1",
        "ack on queue 'q' by channel 1 of connection 1",
        "requeue on queue 'q' by channel 1 of connection 1",
        "declaration of queue 'q' by channel 1 of connection 1",
        "declaration of exchange 'x' by channel 1 of connection 1",
        "opening of connection 1",
    ]


# -- Reply codes and their scope


def test_reply_code_gives_the_brokers_own_error_class() -> None:
    assert type(error_for_code("connection", 320)) is ConnectionForced
    assert type(error_for_code("channel", 406)) is PreconditionFailed
    assert error_for_code("connection", 320).reply_text == "CONNECTION_FORCED - an injected fault"
    assert error_for_code("channel", 406, "too late").reply_text == "PRECONDITION_FAILED - too late"


@pytest.mark.parametrize("code", [311, 312, 313, 403, 404, 405, 406])
def test_channel_reply_code_is_rejected_for_a_connection(code: int) -> None:
    assert error_for_code("channel", code).reply_code == code
    with pytest.raises(ValueError, match=rf"^{code} \w+ closes a channel, not a connection: use"):
        error_for_code("connection", code)


@pytest.mark.parametrize("code", [320, 402, 501, 502, 503, 504, 505, 506, 530, 540, 541])
def test_connection_reply_code_is_rejected_for_a_channel(code: int) -> None:
    assert error_for_code("connection", code).reply_code == code
    with pytest.raises(ValueError, match=rf"^{code} \w+ closes a connection, not a channel: use"):
        error_for_code("channel", code)


@pytest.mark.parametrize("code", [0, 200, 321, 999])
def test_unknown_reply_code_error_lists_the_valid_codes(code: int) -> None:
    with pytest.raises(ValueError, match=rf"^{code} is not a reply code .* 320 CONNECTION_FORCED"):
        error_for_code("connection", code)
    with pytest.raises(ValueError, match=rf"^{code} is not a reply code .* 404 NOT_FOUND"):
        error_for_code("channel", code)


# -- Reordering requeued messages with consistent sequence numbers


def test_reordering_copies_entries_and_leaves_the_originals_unchanged(
    channel: Channel,
) -> None:
    for number in range(4):
        channel.publish("", "q", b"%d" % number)
    got = [channel.get("q") for _ in range(3)]
    entries = [each.entry for each in got if each is not None]
    before = [(entry.seq, entry.tag, entry.message.body) for entry in entries]
    queue = channel.vhost.queues["q"]
    assert isinstance(queue, Queue)
    result = reordered(queue, entries, [2, 0, 1])
    assert [entry.message.body for entry in result] == [b"2", b"0", b"1"]
    assert [(entry.seq, entry.tag) for entry in result] == [(1, 1), (2, 2), (3, 3)]
    assert [(entry.seq, entry.tag, entry.message.body) for entry in entries] == before


def test_reordering_swaps_a_single_entry_with_the_next(channel: Channel) -> None:
    for number in range(3):
        channel.publish("", "q", b"%d" % number)
    got = channel.get("q")
    assert got is not None
    queue = channel.vhost.queues["q"]
    assert isinstance(queue, Queue)
    (result,) = reordered(queue, [got.entry], [0])
    assert (result.seq, got.entry.seq) == (2, 1)
    assert [(entry.seq, entry.message.body) for entry in queue.ready] == [(1, b"1"), (3, b"2")]
    channel.ack(got.entry.tag)  # the new entry has replaced this one
