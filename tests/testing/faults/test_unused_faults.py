"""Failures for faults that never fired."""

from __future__ import annotations

from contextlib import suppress

import pytest

from minibroker.testing import TestBroker
from minibroker_client import Connection
from minibroker_client.exceptions import MiniBrokerClientError


def publish(broker, queue="orders", count=1):
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue(queue)
        for _ in range(count):
            channel.publish("", queue, b"7")


def only(broker):
    (text,) = broker.faults.not_happened
    return text


def test_warning_names_the_closest_event(broker):
    broker.faults.on("publish", queue="ordres").nack()
    assert only(broker) == (
        "faults.on('publish', queue='ordres').nack() never fired: there was no publish"
    )
    publish(broker)
    assert only(broker) == (
        "faults.on('publish', queue='ordres').nack() never fired: no publish matched queue "
        "'ordres' (did you mean 'orders'?)"
    )


def test_similar_queue_is_suggested_even_without_events(broker):
    broker.connect().channel().declare_queue("orders")
    broker.faults.on("delivery", queue="Orders").abort()
    assert only(broker).endswith(
        "never fired: there was no delivery; queue 'Orders' (did you mean 'orders'?)"
    )


def test_closest_events_are_those_that_fail_the_fewest_filters(broker):
    broker.faults.on("publish", queue="a", routing_key=lambda key: key == "x").nack()
    for name in ("a", "b"):
        publish(broker, name)
    assert "never fired: no publish matched routing_key <function" in only(broker)
    assert only(broker).endswith(" (seen: 'a')")


def test_warning_gives_the_count_if_too_few_events_occurred(broker):
    broker.faults.after(publish=3, queue="orders").abort()
    publish(broker, count=2)
    assert only(broker) == (
        "faults.after(publish=3, queue='orders').abort() never fired: it was set for publish "
        "number 3, but only 2 occurred"
    )


def test_fault_without_an_action_is_reported(broker):
    broker.faults.on("publish")
    publish(broker)
    assert only(broker) == ("faults.on('publish') has no action: add one, such as .abort()")


def test_lose_confirm_without_confirm_mode_is_reported(broker):
    broker.faults.on("publish").lose_confirm()
    publish(broker)
    assert only(broker) == (
        "faults.on('publish').lose_confirm() had no effect: it requires publisher confirms "
        "to be enabled on the channel"
    )
    channel = broker.connect().channel()
    channel.confirm_select()
    channel.publish("", "orders", b"7")
    assert broker.faults.not_happened == []


def test_unused_refuse_logins_is_reported(broker):
    broker.faults.refuse_logins(user="ann")
    publish(broker)
    assert only(broker) == (
        "faults.refuse_logins(user='ann') never fired: there was no matching login"
    )
    broker.faults.refuse_logins(times=1)
    with pytest.raises(Exception, match="refused"):
        broker.connect()
    assert "ann" in only(broker)


def test_block_that_no_publisher_meets_is_reported(broker):
    publish(broker)
    broker.faults.block()
    assert only(broker) == "faults.block() never fired: no client published while it lasted"


@pytest.mark.parametrize("address", [lambda it: it, lambda it: it.url, lambda it: it.native_url])
def test_block_fires_when_a_publisher_waits(broker, address):
    with Connection(address(broker)) as connection:
        orders = connection.SimpleQueue("orders")
        broker.faults.block()
        with suppress(MiniBrokerClientError):
            orders.put(7, timeout=0.01)
        assert broker.faults.not_happened == []
        broker.faults.release()


def test_faults_without_a_trigger_can_be_optional(broker):
    broker.faults.block().optional()
    broker.faults.refuse_logins().optional()
    assert broker.faults.not_happened == []


@pytest.mark.parametrize("taken_back", [False, True])
def test_fired_random_and_optional_faults_are_not_reported(broker, taken_back):
    broker.faults.on("publish", queue="orders").nack().times(5)
    broker.faults.randomly("publish", chance=0.001, seed=1).nack()
    broker.faults.on("get").abort().optional()
    publish(broker)
    if taken_back:
        broker.faults.clear()
    assert broker.faults.not_happened == []


def test_cleared_fault_is_still_reported(broker):
    broker.faults.on("publish").nack()
    broker.faults.clear()
    assert "never fired" in only(broker)
    broker.faults._take_unused()


@pytest.mark.parametrize("end", ["close", "reset"])
def test_error_names_the_line_that_created_the_fault(end):
    broker = TestBroker()
    broker.faults.on("publish").nack()
    text = r"(?s)test_unused_faults.py:\d+: .*there was no publish.*optional\(\)"
    with pytest.raises(AssertionError, match=text):
        getattr(broker, end)()
    assert broker.closed == (end == "close")
    broker.close()


def test_unused_fault_is_only_a_note_of_another_exception():
    def fail():
        with TestBroker() as broker:
            broker.faults.on("publish").nack()
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError, match="never fired"):
        fail()


def test_callback_failure_in_a_server_thread_is_reported(broker):
    def check(case):
        assert case.routing_key == "orders", "the key"

    broker.faults.after(publish=1).call(check)
    with suppress(MiniBrokerClientError), Connection(broker.url) as connection:
        connection.Producer().publish(b"7", routing_key="bills")
    (unused,) = broker.faults._take_unused()
    assert unused.text.startswith("faults.after(publish=1).call(check) raised AssertionError")
