"""Faults that were asked for and never happened: nobody takes them for proof."""

from __future__ import annotations

import warnings
from contextlib import suppress

import pytest

from minibroker.common.advice import UsageWarning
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


def test_what_came_nearest_is_named(broker):
    broker.faults.on("publish", queue="ordres").nack()
    assert only(broker) == (
        "faults.on('publish', queue='ordres').nack() never fired: there was no publish"
    )
    publish(broker)
    assert only(broker) == (
        "faults.on('publish', queue='ordres').nack() never fired: no publish matched queue "
        "'ordres' (did you mean 'orders'?)"
    )


def test_a_queue_that_there_is_explains_a_name_also_where_nothing_came(broker):
    broker.connect().channel().declare_queue("orders")
    broker.faults.on("delivery", queue="Orders").abort()
    assert only(broker).endswith(
        "never fired: there was no delivery; queue 'Orders' (did you mean 'orders'?)"
    )


def test_the_things_that_miss_by_the_fewest_filters_are_nearest(broker):
    broker.faults.on("publish", queue="a", routing_key=lambda key: key == "x").nack()
    for name in ("a", "b"):
        publish(broker, name)
    assert "never fired: no publish matched routing_key <function" in only(broker)
    assert only(broker).endswith(" (seen: 'a')")


def test_one_that_was_to_be_at_a_later_one_says_how_many_came(broker):
    broker.faults.after(publish=3, queue="orders").abort()
    publish(broker, count=2)
    assert only(broker) == (
        "faults.after(publish=3, queue='orders').abort() never fired: it was set for publish "
        "number 3, but only 2 occurred"
    )


def test_one_that_does_nothing_is_told_even_if_it_was_hit(broker):
    broker.faults.on("publish")
    publish(broker)
    assert only(broker) == ("faults.on('publish') has no action: add one, such as .abort()")


def test_a_confirm_that_nobody_waits_for_is_not_lost(broker):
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


def test_a_login_that_was_to_be_refused_has_to_come(broker):
    broker.faults.refuse_logins(user="ann")
    publish(broker)
    assert only(broker) == (
        "faults.refuse_logins(user='ann') never fired: there was no matching login"
    )
    broker.faults.refuse_logins(times=1)
    with pytest.raises(Exception, match="refused"):
        broker.connect()
    assert "ann" in only(broker)


@pytest.mark.parametrize("taken_back", [False, True])
def test_one_that_happened_once_is_no_matter_any_more(broker, taken_back):
    broker.faults.on("publish", queue="orders").nack().times(5)
    broker.faults.randomly("publish", chance=0.001, seed=1).nack()
    broker.faults.on("get").abort().optional()
    publish(broker)
    if taken_back:
        broker.faults.clear()
    assert broker.faults.not_happened == []


def test_taking_a_fault_back_does_not_make_it_happen(broker):
    broker.faults.on("publish").nack()
    broker.faults.clear()
    assert "never fired" in only(broker)
    broker.faults.take_unused()


@pytest.mark.parametrize("end", ["close", "reset"])
def test_the_end_of_a_broker_warns_at_the_line_that_asked(end):
    broker = TestBroker()
    broker.faults.on("publish").nack()
    with pytest.warns(UsageWarning, match="there was no publish") as told:
        getattr(broker, end)()
    assert [each.filename for each in told] == [__file__]
    broker.close()


def test_where_warnings_are_errors_it_is_a_warning_all_the_same():
    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("error")
        with TestBroker() as broker:
            broker.faults.on("publish").nack()
    assert [each.category for each in told] == [UsageWarning]


def test_a_strict_broker_fails_after_it_is_closed():
    broker = TestBroker(strict=True)
    broker.faults.on("publish").nack()
    with pytest.raises(AssertionError, match=r"never fired(.|\n)*\.optional\(\)"):
        broker.close()
    assert broker.closed


def test_an_error_on_the_way_is_not_hidden_by_it():
    def fail():
        with TestBroker(strict=True) as broker:
            broker.faults.on("publish").nack()
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()


def test_an_assert_that_fails_in_the_thread_of_a_server_is_told(broker):
    def check(case):
        assert case.routing_key == "orders", "the key"

    broker.faults.after(publish=1).call(check)
    with suppress(MiniBrokerClientError), Connection(broker.url) as connection:
        connection.Producer().publish(b"7", routing_key="bills")
    (unused,) = broker.faults.take_unused()
    assert unused.text.startswith("faults.after(publish=1).call(check) raised AssertionError")
