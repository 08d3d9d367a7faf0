"""Messages that a full queue or a fault rejects are reported as not being in the queue."""

from __future__ import annotations

import pytest

from minibroker import Properties

FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}
LIMITS = {
    "by-length": FULL,
    "by-bytes": {"x-max-length-bytes": 0, "x-overflow": "reject-publish"},
    "with-dlx": {"x-max-length": 0, "x-overflow": "reject-publish-dlx"},
    "quorum": {**FULL, "x-queue-type": "quorum"},
}
IS_FULL = "-> rejected by queue 'orders', which is full"
BY_FAULT = "by an injected fault before it entered queue 'orders'"


@pytest.mark.parametrize("arguments", LIMITS.values(), ids=LIMITS)
@pytest.mark.parametrize("mode", ["plain", "confirms", "transaction"])
def test_message_rejected_by_a_full_queue_is_not_in_it(broker, channel, arguments, mode):
    channel.declare_queue("orders", durable=True, arguments=arguments)
    if mode == "confirms":
        channel.confirm_select()
    if mode == "transaction":
        channel.tx_select()
    channel.publish("", "orders", b"7")
    if mode == "transaction":
        with pytest.raises(Exception, match="partial tx"):
            channel.tx_commit()
    seen = broker.assert_published(routing_key="orders", times=1)
    assert (seen.queues, seen.refused, seen.unroutable) == ((), ("orders",), False)
    assert IS_FULL in broker._summary()


@pytest.mark.parametrize(("action", "how"), [("nack", "nacked"), ("drop_message", "dropped")])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_message_discarded_by_a_fault_is_in_no_queue(broker, channel, action, how, in_transaction):
    channel.declare_queue("orders")
    getattr(broker.faults.on("publish"), action)()
    if in_transaction:
        channel.tx_select()
    channel.publish("", "orders", b"7")
    if in_transaction and action == "nack":
        with pytest.raises(Exception, match="partial tx"):
            channel.tx_commit()
    elif in_transaction:
        channel.tx_commit()
    seen = broker.assert_published(routing_key="orders", times=1)
    assert (seen.queues, seen.refused, seen.unroutable) == ((), ("orders",), False)
    assert f"-> {how} {BY_FAULT}" in broker._summary()


def test_only_the_accepting_queues_are_listed(broker, channel):
    channel.declare_queue("orders", arguments=FULL)
    channel.declare_queue("audit")
    for name in ("orders", "audit"):
        channel.bind_queue(name, "amq.fanout")
    channel.publish("amq.fanout", "", b"7")
    (seen,) = broker.published()
    assert (seen.queues, seen.refused) == (("audit",), ("orders",))
    assert "-> 'audit'; rejected by queue 'orders', which is full" in broker._summary()


def test_delayed_message_can_be_rejected_on_release(broker, channel):
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.declare_queue("orders", arguments=FULL)
    channel.bind_queue("orders", "later")
    channel.publish("later", "", b"7", Properties(headers={"x-delay": 1000}))
    assert "held by a delayed-message exchange" in broker._summary()
    broker.clock.advance("1s")
    (seen,) = broker.published()
    assert (seen.queues, seen.refused) == ((), ("orders",))


def test_rejected_dead_letter_is_not_in_its_target_queue(broker, channel):
    channel.declare_queue("dead", arguments=FULL)
    back = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("orders", arguments=back)
    channel.publish("", "orders", b"7")
    channel.reject(channel.get("orders").entry.tag, requeue=False)
    (death,) = broker.dead_letters()
    assert death.to == ()
    assert "reached no queue; rejected by queue 'dead', which is full" in str(death)


def test_rejected_duplicate_leaves_the_original_in_the_queue(broker, channel):
    channel.declare_queue("orders", arguments={**FULL, "x-max-length": 1})
    broker.faults.on("publish").deliver_twice()
    channel.publish("", "orders", b"7")
    assert broker.assert_published().queues == ("orders",)
    broker.assert_queue("orders", ready=1)
