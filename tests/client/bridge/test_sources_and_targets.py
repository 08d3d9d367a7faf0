"""`SourceEnd` and `TargetEnd` in isolation, and out-of-order acks."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.model.flow_control import MEMORY
from minibroker.wire.amqp.spec import ExchangeDeclare, QueueBind, QueueDelete
from minibroker_client.bridge.ends import EndFailed, LinkFailed
from minibroker_client.bridge.source import AckTracker, SourceEnd
from minibroker_client.bridge.target import TargetBusy, TargetEnd, UnfitMessage
from minibroker_client.bridge.transforms import OutgoingMessage

from ...support.waiting import wait_until
from .conftest import BrokerEnd, MakeLink


def outgoing(key: str = "q", **values: Any) -> OutgoingMessage:
    return OutgoingMessage(1, key, b"x", values)


def test_a_source_reads_up_to_the_limit_and_acks_cumulatively(
    near: BrokerEnd, link: MakeLink
) -> None:
    near.publish(b"1", b"2", b"3", b"4")
    source = SourceEnd(link())
    source.open()
    source.consume()
    source.fill_inbox(3, 1000)
    assert [each.message.body for each in source.inbox] == [b"1", b"2", b"3"]
    for delivery in list(source.inbox)[:2]:
        source.settle(delivery.tag)
    assert source.ack()
    assert not source.ack()
    source.close()
    assert near.bodies() == [b"3", b"4"]
    assert not source.is_open


def test_a_source_delivers_nothing_before_consume(near: BrokerEnd, link: MakeLink) -> None:
    near.publish(b"1", b"2")
    source = SourceEnd(link())
    source.open()
    assert (near.count(), source.lag()) == (2, 2)
    source.consume()
    source.fill_inbox(1, 1000)
    assert near.count() == 0
    source.pause()
    assert (near.count(), source.lag()) == (1, 2)
    source.consume()
    source.fill_inbox(2, 1000)
    assert [each.message.body for each in source.inbox] == [b"1", b"2"]
    source.close()


def test_a_source_respects_the_byte_limit(near: BrokerEnd, link: MakeLink) -> None:
    near.publish(*[b"x" * 1000] * 100)
    source = SourceEnd(link(held_bytes=10_000))
    source.open()
    source.consume()
    assert 85 < near.count() < 95
    source.fill_inbox(100, 10_000)
    assert 85 < near.count() < 95
    source.close()


def test_requeued_messages_do_not_count_as_delivered(near: BrokerEnd, link: MakeLink) -> None:
    arguments = {"x-queue-type": "quorum", "x-delivery-limit": 2}
    source = SourceEnd(link(queue="counted", queue_arguments=arguments))
    for _ in range(5):
        source.open()
        if not near.count("counted"):
            near.publish(b"1", key="counted")
        source.consume()
        source.fill_inbox(1, 1000)
        source.inbox.clear()
        source.requeue_unsettled()
        source.close()
    assert near.bodies("counted") == [b"1"]


def test_a_source_declares_its_queue_if_queue_arguments_is_set(
    near: BrokerEnd, link: MakeLink
) -> None:
    arguments = {"x-max-length": 2, "x-overflow": "drop-head"}
    source = SourceEnd(link(queue="bounded", queue_arguments=arguments))
    source.open()
    source.close()
    near.publish(b"1", b"2", b"3", key="bounded")
    assert near.bodies("bounded") == [b"2", b"3"]


def test_a_source_without_its_queue_fails(link: MakeLink) -> None:
    source = SourceEnd(link(queue="none"))
    with pytest.raises(EndFailed, match=r"from memory://.*no queue 'none'"):
        source.open()
    assert not source.is_open
    for use in (
        source.lag,
        lambda: source.fill_inbox(1, 1),
        lambda: source.wait(0),
        source.consume,
    ):
        with pytest.raises(EndFailed, match=r"closed|not open"):
            use()
    with pytest.raises(EndFailed):
        source.dead_letter(1)


def test_a_source_whose_queue_is_deleted_fails(near: BrokerEnd, link: MakeLink) -> None:
    source = SourceEnd(link())
    source.open()
    source.consume()
    near.raw.call(QueueDelete("q"))
    with pytest.raises(EndFailed, match="queue 'q' was deleted"):
        source.wait(1)
    with pytest.raises(EndFailed, match="no queue 'q'"):
        source.lag()


def test_a_source_counts_unsettled_messages(near: BrokerEnd, link: MakeLink) -> None:
    source = SourceEnd(link(confirm_window=1))  # a prefetch of 2
    source.open()
    source.consume()
    near.publish(b"1", b"2", b"3", b"4")
    assert source.lag() == 4
    source.fill_inbox(3, 1000)
    source.settle(1)
    source.ack()
    assert source.lag() == 3
    source.dead_letter(2)
    assert source.lag() == 2
    source.close()


def test_a_target_confirms_and_returns(far: BrokerEnd, link: MakeLink) -> None:
    target = TargetEnd(link())
    target.open()
    taken, lost = outgoing(), outgoing("nowhere")
    for each in (taken, lost):
        target.publish(each)
    target.wait(0, 10)
    assert [target.channel.answer(each.number) for each in (taken, lost)] == [True, True]
    target.mark_returned([taken, lost])
    assert taken.returned is None
    assert lost.returned == (
        "the message is unroutable (NO_ROUTE; exchange '', routing key 'nowhere')"
    )
    assert target.unconfirmed == 0
    target.read_confirms()
    target.close()
    assert target.unconfirmed == 0
    with pytest.raises(EndFailed, match="not open"):
        target.publish(taken)
    with pytest.raises(EndFailed, match="not open"):
        target.read_confirms()
    with pytest.raises(EndFailed, match="not open"):
        target.wait(0, 0)


def test_a_target_without_its_exchange_fails(link: MakeLink) -> None:
    with pytest.raises(EndFailed, match=r"to memory://.*no exchange 'none'"):
        TargetEnd(link(exchange="none")).open()


def test_an_invalid_transport_option_is_reported(tmp_path: Any, link: MakeLink) -> None:
    options = {"fsync": "sometimes"}
    bridge_link = link(source=f"file://{tmp_path}/d", source_options=options, declare=True)
    with pytest.raises(LinkFailed, match="sometimes"):
        SourceEnd(bridge_link).open()


@pytest.mark.integration
def test_nothing_is_published_to_a_blocked_target(far: BrokerEnd, link: MakeLink) -> None:
    target = TargetEnd(link())
    target.open()
    with far.where._model.lock:
        far.where._model.flow_control.block(MEMORY, lambda: "")
    message = outgoing()
    with pytest.raises(TargetBusy, match="memory"):
        target.publish(message)
    assert (message.number, target.unconfirmed, far.count()) == (0, 0, 0)
    with far.where._model.lock:
        far.where._model.flow_control.unblock(MEMORY)
    target.publish(message)
    target.close()
    assert far.count() == 1


def test_a_message_that_amqp_cannot_encode_is_unfit(far: BrokerEnd, link: MakeLink) -> None:
    with far.where.listen() as server:
        target = TargetEnd(link(target=server.url))
        target.open()
        with pytest.raises(UnfitMessage, match="not an AMQP field value"):
            target.publish(outgoing(headers={"x": object()}))
        target.publish(outgoing())
        target.wait(0, 10)
        target.close()
    assert far.count() == 1


@given(st.permutations(range(1, 9)), st.sets(st.integers(1, 8)), st.booleans())
def test_each_settled_delivery_is_acked_once_and_no_other(
    order: list[int], elsewhere: set[int], in_order: bool
) -> None:
    """As in a broker, an ack with `multiple` covers all unsettled tags up to the given one."""
    receipts, unacked, settled = AckTracker(in_order), set(range(1, 9)), set[int]()
    for tag in order:
        rejected = tag in elsewhere and not in_order
        settled.add(tag)
        receipts.add(tag, ack=not rejected)
        if rejected:
            unacked.remove(tag)
        up_to, single = receipts.take()
        if up_to:
            covered = {each for each in unacked if each <= up_to}
            assert covered, "a broker rejects an ack that covers no delivery"
            assert covered <= settled
            unacked -= covered
        for each in single:
            assert not in_order
            unacked.remove(each)
        assert receipts.settled == len(settled)
        assert receipts.outstanding(8) == [each for each in range(1, 9) if each not in settled]
        assert in_order or unacked == set(range(1, 9)) - settled
    assert not unacked


def test_deliveries_settled_after_an_unsettled_one_use_no_memory() -> None:
    receipts = AckTracker()
    sizes = []
    for tag in range(2, 1000):
        receipts.add(tag)
        receipts.take()
        sizes.append(len(repr(vars(receipts))))
    assert sizes[-1] == sizes[200]
    assert (receipts.settled, receipts.outstanding(1000)) == (998, [1, 1000])


def test_a_window_may_be_larger_than_any_prefetch(near: BrokerEnd, link: MakeLink) -> None:
    near.publish(b"1")
    with near.where.listen("127.0.0.1", 0) as server:
        source = SourceEnd(link(source=server.url, confirm_window=50_000))
        source.open()
        try:
            source.consume()
            source.wait(100)
        finally:
            source.close()
    assert [each.message.body for each in source.inbox] == [b"1"]


def test_a_return_is_known_as_soon_as_its_confirm_is(far: BrokerEnd, link: MakeLink) -> None:
    with far.where.listen("127.0.0.1", 0) as server:
        target = TargetEnd(link(target=server.url))
        target.open()
        try:
            lost = outgoing("nowhere")
            target.publish(lost)
            # Read as the next publish would. The connection may be lost afterwards.
            wait_until(lambda: target.transport.heartbeat_check() or target.answer(lost.number))
            target.mark_returned([lost])
            assert lost.returned is not None
        finally:
            target.close()


def returned_flags(far: BrokerEnd, link: MakeLink, messages: list[OutgoingMessage], skip: int = 0):
    """Publish to an exchange that routes by header, and report which messages were returned."""
    far.raw.call(ExchangeDeclare("h", "headers"))
    far.raw.call(QueueBind("q", "h", arguments={"routed": True}))
    target = TargetEnd(link(exchange="h"))
    target.open()
    try:
        for each in messages:
            target.publish(each)
        target.wait(0, 10)
        target.mark_returned(messages[skip:])
    finally:
        target.close()
    return [each.returned is not None for each in messages[skip:]]


@pytest.mark.parametrize(
    ("message_id", "body"), [("other", b"x"), ("m", b"other"), ("m", b"x")], ids=str
)
def test_a_return_is_matched_by_id_body_and_headers(far, link, message_id, body):
    routed = OutgoingMessage(1, "q", body, {"message_id": message_id, "headers": {"routed": True}})
    assert returned_flags(far, link, [routed, outgoing(message_id="m")]) == [False, True]


def test_identical_messages_are_each_matched_to_one_return(far, link):
    assert returned_flags(far, link, [outgoing(message_id="m") for _ in range(2)]) == [True, True]


def test_the_return_of_a_forgotten_message_is_ignored(far, link):
    messages = [outgoing("forgotten"), outgoing(headers={"routed": True})]
    assert returned_flags(far, link, messages, skip=1) == [False]
