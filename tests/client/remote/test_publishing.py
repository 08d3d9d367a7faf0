"""When messages are sent, and what their publishers are told."""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import ConnectionForced, PreconditionFailed
from minibroker.wire.amqp.spec import ExchangeDeclare, QueueBind, QueueDeclare
from minibroker_client import exceptions

from .fake import FEATURES

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import Clock, FakeDriver, FakeSide, FakeSystem

    Opened = Callable[..., FakeSide]


def test_without_confirms_each_message_is_sent_at_once(side: FakeSide) -> None:
    side.publish("q", b"1")
    side.publish("q", b"2")
    assert side.driver.taken("put") == [("put", ("q", b"1")), ("put", ("q", b"2"))]


def test_with_confirms_messages_are_sent_together(confirming: FakeSide) -> None:
    numbers = [confirming.publish("q", b"%d" % number) for number in range(3)]
    assert numbers == [1, 2, 3]
    assert confirming.driver.taken("put") == []
    assert confirming.channel.wait_for_confirms() == []
    assert confirming.driver.taken("put") == [("put", ("q", b"0"), ("q", b"1"), ("q", b"2"))]
    assert confirming.channel.unconfirmed == 0


def test_what_the_system_refuses_is_confirmed_negatively_and_the_rest_is_not(
    confirming: FakeSide, system: FakeSystem
) -> None:
    confirming.driver.refuses = {b"1"}
    for number in range(3):
        confirming.publish("q", b"%d" % number)
    assert confirming.channel.wait_for_confirms() == [2]
    assert system.bodies("q") == [b"0", b"2"]


def test_a_message_of_two_queues_is_confirmed_when_it_is_in_both(
    confirming: FakeSide, system: FakeSystem
) -> None:
    confirming.channel.call(ExchangeDeclare("e", "fanout"))
    confirming.channel.call(QueueDeclare("r"))
    for queue in ("q", "r"):
        confirming.channel.call(QueueBind(queue, "e"))
    confirming.publish("q", b"before")
    record = confirming.channel.properties({})
    numbers = [confirming.channel.publish("e", "", body, record) for body in (b"no", b"yes")]
    confirming.driver.refuses = {b"no"}
    assert [confirming.channel.confirmed(number) for number in numbers] == [False, True]
    assert confirming.channel.confirmed(1)
    assert system.bodies("r") == [b"yes"]


def test_without_confirms_a_refused_message_is_an_error_of_its_channel(
    side: FakeSide, system: FakeSystem
) -> None:
    side.driver.refuses = {b"bad"}
    with pytest.raises(exceptions.PreconditionFailed, match=r"b'bad' is refused"):
        side.publish("q", b"bad")
    assert side.channel.closed
    assert not side.connection.closed
    other = side.another()
    other.publish("", "q", b"good", other.properties({}))
    assert system.bodies("q") == [b"good"]


def test_a_message_also_goes_to_a_queue_that_another_has_bound_meanwhile(opened: Opened) -> None:
    other, side = opened(), opened()
    for queue in ("q", "late", "later"):
        other.channel.call(QueueDeclare(queue))
    other.channel.call(ExchangeDeclare("e", "fanout"))
    other.channel.call(QueueBind("q", "e"))
    side.channel.publish("e", "", b"1", side.channel.properties({}))
    other.channel.call(QueueBind("late", "e"))
    side.driver.before["load"] = lambda: other.channel.call(QueueBind("later", "e"))
    side.channel.publish("e", "", b"2", side.channel.properties({}))
    found = {queue: side.driver.system.bodies(queue) for queue in ("q", "late", "later")}
    assert found == {"q": [b"1", b"2"], "late": [b"2"], "later": [b"2"]}


def test_what_is_refused_by_a_queue_bound_meanwhile_is_not_confirmed(opened: Opened) -> None:
    other, side = opened(), opened()
    for queue in ("q", "late"):
        other.channel.call(QueueDeclare(queue))
    other.channel.call(ExchangeDeclare("e", "fanout"))
    other.channel.call(QueueBind("q", "e"))
    side.confirm()
    side.channel.publish("e", "", b"1", side.channel.properties({}))
    other.channel.call(QueueBind("late", "e"))
    side.driver.before["load"] = lambda: side.driver.refuses.add(b"1")
    assert side.channel.wait_for_confirms() == [1]


def test_in_a_queue_bound_meanwhile_a_message_lives_as_long_as_that_queue_says(
    opened: Opened, clock: Clock
) -> None:
    other = opened()
    other.channel.call(QueueDeclare("short", arguments={"x-message-ttl": 10}))
    other.channel.call(QueueBind("short", "amq.fanout"))
    side = opened()
    other.channel.call(QueueDeclare("late"))
    other.channel.call(QueueBind("late", "amq.fanout"))
    side.channel.publish("amq.fanout", "", b"1", side.channel.properties({}))
    clock.seconds += 1
    assert other.channel.get("short") is None
    assert other.channel.get("late") is not None


def test_the_time_to_live_of_a_delayed_message_begins_when_it_is_due(
    side: FakeSide, clock: Clock
) -> None:
    channel = side.channel
    channel.call(ExchangeDeclare("e", "x-delayed-message", arguments={"x-delayed-type": "fanout"}))
    channel.call(QueueDeclare("short", arguments={"x-message-ttl": 1000}))
    channel.call(QueueBind("short", "e"))
    for body in (b"1", b"2"):
        channel.publish("e", "", body, channel.properties({"headers": {"x-delay": 5000}}))
    clock.seconds += 5.5
    assert channel.get("short") is not None
    clock.seconds += 0.5
    assert channel.get("short") is None


def test_what_a_window_keeps_reaches_a_queue_that_was_bound_before_and_is_read_of_later(
    side: FakeSide, opened: Opened, system: FakeSystem
) -> None:
    side.channel.call(QueueBind("q", "amq.fanout"))
    other = opened()
    other.channel.call(QueueDeclare("late"))
    other.channel.call(QueueBind("late", "amq.fanout"))
    side.confirm()
    side.channel.publish("amq.fanout", "", b"1", side.channel.properties({}))
    side.publish("late", b"2")  # which is not known yet
    assert side.channel.wait_for_confirms() == []
    assert system.bodies("late") == [b"1", b"2"]


def test_an_exchange_that_picks_at_random_serves_each_of_its_queues(
    side: FakeSide, system: FakeSystem
) -> None:
    side.channel.call(ExchangeDeclare("e", "x-local-random"))
    side.channel.call(QueueDeclare("r"))
    for queue in ("q", "r"):
        side.channel.call(QueueBind(queue, "e"))
    for body in (b"1", b"2"):
        side.channel.publish("e", "", body, side.channel.properties({}))
    assert (system.bodies("q"), system.bodies("r")) == ([b"1"], [b"2"])


def test_what_a_window_of_confirms_keeps_is_sent_soon(confirming: FakeSide) -> None:
    confirming.publish("q", b"1")
    assert confirming.renewer.told == ["send soon"]
    confirming.publish("q", b"2")
    assert confirming.renewer.told == ["send soon"]  # which sends both
    confirming.remote.flush_or_log()
    assert confirming.driver.taken("put") == [("put", ("q", b"1"), ("q", b"2"))]


def test_after_a_pause_a_publish_finds_out_whether_the_system_is_there(
    confirming: FakeSide, clock: Clock
) -> None:
    clock.seconds += 1
    confirming.driver.fails.add("put")
    with pytest.raises(exceptions.ConnectionForced):
        confirming.publish("q")


@pytest.mark.parametrize("end", ["close", "renewer"])
def test_what_was_published_and_cannot_be_sent_is_logged_where_nobody_is_told(
    confirming: FakeSide, caplog: pytest.LogCaptureFixture, end: str
) -> None:
    for _ in range(2):
        confirming.publish("q")
    confirming.driver.fails.add("put")
    with caplog.at_level(logging.ERROR):
        if end == "close":
            confirming.connection.close()
        else:
            with pytest.raises(ConnectionForced):
                confirming.remote.flush_or_log()
    [record] = caplog.records
    assert record.getMessage() == "2 published messages were not confirmed and may be lost"
    assert "put failed" in caplog.text


def test_an_interruption_loses_nothing_that_a_window_keeps(
    confirming: FakeSide, system: FakeSystem
) -> None:
    def interrupt() -> None:
        confirming.publish("q", b"3")
        raise KeyboardInterrupt

    confirming.publish("q", b"1")
    confirming.publish("q", b"2")
    confirming.driver.before["put"] = interrupt
    with pytest.raises(KeyboardInterrupt):
        confirming.channel.wait_for_confirms()
    assert confirming.channel.wait_for_confirms() == []
    assert system.bodies("q") == [b"1", b"2", b"3"]


def test_a_batch_that_is_full_is_sent_without_being_asked_for(opened: Opened) -> None:
    side = opened(replace(FEATURES, batch=2))
    side.channel.call(QueueDeclare("q"))
    side.confirm()
    side.driver.calls.clear()
    for number in range(3):
        side.publish("q", b"%d" % number)
    assert side.driver.taken("put") == [("put", ("q", b"0"), ("q", b"1"))]
    side.channel.wait_for_answers(0)
    assert side.driver.taken("put") == [("put", ("q", b"2"))]


def test_waiting_for_one_confirm_sends_what_lies_here(confirming: FakeSide) -> None:
    number = confirming.publish("q")
    assert confirming.channel.unconfirmed == 1
    assert confirming.channel.confirmed(number)
    assert len(confirming.driver.taken("put")) == 1
    assert confirming.channel.confirmed(number)
    assert confirming.driver.taken("put") == []


def test_asking_for_an_answer_sends_and_does_not_wait(confirming: FakeSide) -> None:
    number = confirming.publish("q")
    assert confirming.channel.answer(number) is True
    assert len(confirming.driver.taken("put")) == 1


def test_an_answer_does_not_take_the_deliveries_that_came_before(confirming: FakeSide) -> None:
    confirming.consume()
    confirming.channel.confirmed(confirming.publish("q", b"1"))
    confirming.channel.confirmed(confirming.publish("q", b"2"))
    confirming.connection.drain(0)
    number = confirming.publish("q", b"3")
    assert confirming.channel.answer(number) is True
    assert confirming.drain_all() == [b"2", b"3"]


def test_some_answers_may_stay_outstanding(confirming: FakeSide) -> None:
    for _ in range(3):
        confirming.publish("q")
    confirming.channel.wait_for_answers(3)
    assert confirming.driver.taken("put") == []
    confirming.channel.wait_for_answers(2)
    assert confirming.channel.unconfirmed <= 2


def test_a_mandatory_message_that_no_queue_takes_comes_back_and_is_confirmed(
    confirming: FakeSide,
) -> None:
    number = confirming.publish("nowhere", b"lost")
    assert confirming.channel.confirmed(number)
    assert [each.message.body for each in confirming.returned] == [b"lost"]
    assert confirming.driver.taken("put") == []


def test_what_others_declared_is_read_before_a_message_counts_as_unroutable(
    opened: Opened,
) -> None:
    other, side = opened(), opened()
    other.channel.call(QueueDeclare("q"))
    side.publish("q")
    side.drain_all()
    assert side.returned == []
    other.channel.call(ExchangeDeclare("e", "fanout"))
    other.channel.call(QueueBind("q", "e"))
    side.channel.publish("e", "", b"2", side.channel.properties({}))
    assert side.driver.system.bodies("q") == [b"hello", b"2"]


def test_a_message_with_a_known_way_reads_nothing(side: FakeSide) -> None:
    side.publish("q")
    side.driver.calls.clear()
    side.publish("q")
    assert side.driver.calls == [("put", ("q", b"hello"))]


def test_a_message_to_an_exchange_that_is_not_there_leaves_nothing_behind(
    confirming: FakeSide,
) -> None:
    confirming.publish("q", b"1")
    with pytest.raises(exceptions.NotFound):
        confirming.channel.publish("not there", "", b"2", confirming.channel.properties({}))
    assert [each.message.body for each in confirming.remote.going] == [b"1"]


def test_a_copy_that_cannot_be_made_takes_back_the_whole_message(confirming: FakeSide) -> None:
    record = confirming.channel.properties({"headers": {"CC": "no list"}})
    with pytest.raises(exceptions.PreconditionFailed):
        confirming.channel.publish("", "q", b"1", record)
    assert confirming.remote.going == []


def test_a_message_that_one_of_its_queues_does_not_take_is_in_none(
    confirming: FakeSide, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(_: object) -> bool:
        raise PreconditionFailed("full")

    channel = confirming.channel
    channel.call(ExchangeDeclare("e", "fanout"))
    channel.call(QueueDeclare("r"))
    for queue in ("q", "r"):
        channel.call(QueueBind(queue, "e"))
    confirming.publish("q", b"before")
    monkeypatch.setattr(confirming.remote.vhost.queues["r"], "push", full)
    with pytest.raises(exceptions.PreconditionFailed, match="full"):
        channel.publish("e", "", b"1", channel.properties({}))
    assert [each.message.body for each in confirming.remote.going] == [b"before"]


def test_a_delayed_message_is_confirmed_when_the_system_has_it(
    confirming: FakeSide, system: FakeSystem
) -> None:
    channel = confirming.channel
    channel.call(ExchangeDeclare("e", "x-delayed-message", arguments={"x-delayed-type": "fanout"}))
    channel.call(QueueBind("q", "e"))
    record = channel.properties({"headers": {"x-delay": 500}})
    confirming.driver.refuses = {b"bad"}
    numbers = [channel.publish("e", "", body, record) for body in (b"good", b"bad")]
    assert system.queues["q"] == []
    assert [channel.confirmed(number) for number in numbers] == [True, False]
    assert [each.outgoing.delay for each in system.queues["q"]] == [500]


def test_a_body_that_is_larger_than_the_system_takes_is_refused_before_it_is_sent(
    opened: Opened,
) -> None:
    side = opened(replace(FEATURES, max_message_size=10))
    side.channel.call(QueueDeclare("q"))
    side.publish("q", b"x" * 10)
    side.driver.calls.clear()
    with pytest.raises(exceptions.PreconditionFailed, match="larger than configured max size 10"):
        side.publish("q", b"x" * 11)
    driver: FakeDriver = side.driver
    assert driver.taken("put") == []
