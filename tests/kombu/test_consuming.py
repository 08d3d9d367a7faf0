"""Consumers, gets, and what settles a delivery."""

from __future__ import annotations

import logging
from contextlib import suppress
from importlib import import_module
from typing import Any

import pytest

kombu: Any = import_module("kombu")
exceptions: Any = import_module("amqp.exceptions")


def put(channel: Any, *bodies: str, queue: str = "q", **properties: Any) -> None:
    channel.queue_declare(queue, auto_delete=False)
    for body in bodies:
        channel.basic_publish(channel.prepare_message(body, **properties), "", queue)


def drain(connection: Any) -> None:
    """Deal with everything that is there."""
    with suppress(TimeoutError):
        while True:
            connection.drain_events(timeout=0)


def test_a_consumer_gets_what_is_there_and_what_comes(connection: Any, channel: Any) -> None:
    put(channel, "1")
    got: list[Any] = []
    assert channel.basic_consume("q", consumer_tag="c", callback=got.append) == "c"
    put(channel, "2")
    drain(connection)
    assert [message.body for message in got] == ["1", "2"]
    assert got[0].channel is channel
    assert got[0].delivery_info == {
        "consumer_tag": "c",
        "delivery_tag": 1,
        "redelivered": False,
        "exchange": "",
        "routing_key": "q",
    }


def test_a_rejected_message_comes_again_or_never(connection: Any, channel: Any) -> None:
    put(channel, "1")
    got: list[Any] = []
    channel.basic_consume("q", callback=got.append)
    connection.drain_events(timeout=0)
    channel.basic_reject(got[0].delivery_tag, requeue=True)
    connection.drain_events(timeout=0)
    assert got[1].delivery_info["redelivered"]
    channel.basic_reject(got[1].delivery_tag, requeue=False)
    drain(connection)
    assert len(got) == 2


def test_prefetch_holds_back_what_is_not_acked_for(connection: Any, channel: Any) -> None:
    put(channel, "1", "2", "3")
    got: list[Any] = []
    channel.basic_qos(0, 2, False)
    channel.basic_consume("q", callback=got.append)
    drain(connection)
    assert len(got) == 2
    channel.basic_ack(got[1].delivery_tag, multiple=True)
    drain(connection)
    assert [message.body for message in got] == ["1", "2", "3"]


def test_recover_brings_back_what_is_unacked(connection: Any, channel: Any) -> None:
    put(channel, "1")
    got: list[Any] = []
    channel.basic_consume("q", callback=got.append)
    for recover in (channel.basic_recover, channel.basic_recover_async):
        connection.drain_events(timeout=0)
        recover(requeue=True)
    drain(connection)
    assert [message.body for message in got] == ["1"] * 3


def test_get_takes_one_or_says_that_there_is_none(channel: Any) -> None:
    put(channel, "1", "2", priority=4)
    message = channel.basic_get("q")
    assert message.delivery_info["message_count"] == 1
    assert message.properties["priority"] == 4
    assert channel.basic_get("q", no_ack=True).body == "2"
    assert channel.basic_get("q") is None
    with pytest.raises(exceptions.NotFound):
        channel.basic_get("nothing")


def test_what_is_under_way_at_a_cancel_still_goes_to_its_callback(channel: Any) -> None:
    put(channel, "1", "2")
    got: list[Any] = []
    tag = channel.basic_consume("q", no_ack=True, callback=got.append)
    put(channel, "x", queue="other")
    channel.basic_consume("other", callback=got.append)
    channel.basic_cancel(tag)
    assert [message.body for message in got] == ["1", "2"]
    put(channel, "3")
    assert channel.queue_declare("q", passive=True).message_count == 1
    assert tag not in channel.callbacks
    assert tag not in channel.no_ack_consumers


def test_what_is_under_way_at_a_cancel_outlives_a_callback_that_raises(
    connection: Any, channel: Any
) -> None:
    put(channel, "1", "bad", "3", "4")
    got: list[int] = []
    tag = channel.basic_consume("q", no_ack=True, callback=lambda each: got.append(int(each.body)))
    with pytest.raises(ValueError, match="bad"):
        channel.basic_cancel(tag)
    drain(connection)
    assert got == [1, 3, 4]


def test_what_came_without_acks_outlives_an_error_of_its_channel(
    connection: Any, channel: Any
) -> None:
    put(channel, "1", "2")
    got: list[Any] = []
    channel.basic_consume("q", no_ack=True, callback=got.append)
    with pytest.raises(exceptions.NotFound):
        channel.queue_declare("missing", passive=True)
    drain(connection)
    assert [message.body for message in got] == ["1", "2"]


def test_without_a_callback_a_delivery_goes_back(
    connection: Any, channel: Any, caplog: pytest.LogCaptureFixture
) -> None:
    put(channel, "1")
    channel.basic_qos(0, 1, False)
    channel.basic_consume("q", consumer_tag="c")
    with caplog.at_level(logging.WARNING):
        connection.drain_events(timeout=0)
    assert "nobody takes deliveries of consumer 'c'" in caplog.text
    channel.basic_cancel("c")
    assert channel.queue_declare("q", passive=True).message_count == 1


def test_who_hears_that_a_consumer_has_ended_is_told(connection: Any, channel: Any) -> None:
    put(channel)
    told: list[str] = []
    channel.basic_consume("q", consumer_tag="c", callback=print, on_cancel=told.append)
    channel.queue_delete("q")
    connection.drain_events(timeout=0)
    assert told == ["c"]


def test_who_does_not_gets_an_error_that_kombu_recovers_from(connection: Any, channel: Any) -> None:
    put(channel)
    channel.basic_consume("q", callback=print)
    channel.queue_delete("q")
    with pytest.raises(exceptions.ConsumerCancelled) as error:
        connection.drain_events(timeout=0)
    assert isinstance(error.value, connection.recoverable_connection_errors)


def test_a_tag_is_needed_where_no_answer_tells_it(channel: Any) -> None:
    put(channel)
    with pytest.raises(ValueError, match="consumer tag"):
        channel.basic_consume("q", nowait=True, callback=print)
    assert channel.basic_consume("q", "c", nowait=True, callback=print) == "c"


def test_an_exclusive_consumer_stays_alone(channel: Any) -> None:
    put(channel)
    channel.basic_consume("q", exclusive=True, callback=print)
    with pytest.raises(exceptions.AccessRefused, match="exclusive use"):
        channel.basic_consume("q", callback=print)


def test_the_end_of_a_consumer_is_not_that_of_the_next_one_with_its_tag(
    connection: Any, channel: Any
) -> None:
    put(channel)
    got: list[Any] = []
    channel.basic_consume("q", "mine", callback=got.append, on_cancel=got.append)
    channel.queue_delete("q")
    put(channel, "1")
    channel.basic_consume("q", "mine", callback=got.append, no_ack=True)
    drain(connection)
    assert [message.body for message in got] == ["1"]
