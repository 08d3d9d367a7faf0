"""Publish and confirm timeouts while the backend does not respond, with an in-memory backend."""

from __future__ import annotations

import logging
import math
import threading
from contextlib import contextmanager

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import exceptions
from minibroker_client.remote import Features
from minibroker_client.transport.base import Listener

from ...support.waiting import TIMEOUT

SHORT = 0.05


def publish(side, body, timeout=None, queue="q", channel=None):
    channel = channel or side.channel
    return channel.publish("", queue, body, channel.properties({}), True, timeout)


@contextmanager
def stalled(side, method="put"):
    """Block the next call of a driver method until the block ends, then let it finish."""
    entered, resumed = threading.Event(), threading.Event()

    def block():
        entered.set()
        assert resumed.wait(TIMEOUT)

    side.driver.before[method] = block
    try:
        yield entered
    finally:
        resumed.set()
        with side.remote.lock:
            pass


def time_out_in(entered, call):
    """Repeat a call until it has timed out in the driver: on a slow host it may not get there."""
    while True:
        with pytest.raises(TimeoutError) as caught:
            call()
        if entered.wait(1):
            return caught.value


@contextmanager
def another_thread_in_put(side):
    other = side.another()
    thread = threading.Thread(target=publish, args=(side, b"other", None, "q", other))
    with stalled(side) as entered:
        thread.start()
        assert entered.wait(TIMEOUT)
        yield
    thread.join()


def test_a_publish_that_times_out_in_the_backend_is_stored_once(side, system):
    with stalled(side) as entered:
        error = time_out_in(entered, lambda: publish(side, b"1", SHORT))
    assert not isinstance(error, exceptions.PublisherBlocked)
    publish(side, b"2", TIMEOUT)
    assert system.bodies("q") == [b"1", b"2"]


@pytest.mark.parametrize("timeout", [0, SHORT])
def test_a_publish_behind_a_timed_out_one_is_not_published(side, system, timeout):
    with stalled(side) as entered:
        time_out_in(entered, lambda: publish(side, b"1", SHORT))
        threads = set(threading.enumerate())
        with pytest.raises(exceptions.PublisherBlocked):
            publish(side, b"2", timeout)
        assert set(threading.enumerate()) <= threads
    publish(side, b"3", 0)
    assert system.bodies("q") == [b"1", b"3"]


@pytest.mark.parametrize("confirms", [False, True])
def test_a_publish_behind_another_threads_call_is_not_published(side, system, confirms):
    if confirms:
        side.confirm()
    with another_thread_in_put(side), pytest.raises(TimeoutError) as caught:
        publish(side, b"1", SHORT)
    assert isinstance(caught.value, exceptions.PublisherBlocked)
    publish(side, b"2", TIMEOUT)
    side.channel.wait_for_confirms()
    assert system.bodies("q") == [b"other", b"2"]


@pytest.mark.parametrize("queue", ["q", "unknown"])
def test_a_publish_that_times_out_in_a_topology_refresh_is_not_published(opened, clock, queue):
    side = opened(Features(refresh=5 if queue == "q" else 0))
    side.channel.call(QueueDeclare("q"))
    side.confirm()
    clock.sleep(10)
    with stalled(side, "version"), pytest.raises(exceptions.PublisherBlocked):
        publish(side, b"1", SHORT, queue)
    assert publish(side, b"2", TIMEOUT) == 1
    assert side.channel.confirmed(1)
    assert side.driver.system.bodies("q") == [b"2"]
    assert not side.returned


def test_a_publish_with_a_timeout_finds_another_clients_queue(confirming, opened, system):
    opened().channel.call(QueueDeclare("new"))
    assert confirming.channel.confirmed(publish(confirming, b"1", TIMEOUT, "new"))
    assert system.bodies("new") == [b"1"]


@pytest.mark.parametrize(
    "wait",
    [
        lambda channel: channel.confirmed(1, SHORT),
        lambda channel: channel.wait_for_answers(0, SHORT),
        lambda channel: channel.wait_for_confirms(0, SHORT),
    ],
)
def test_confirms_that_arrive_after_the_timeout_belong_to_their_messages(confirming, system, wait):
    channel = confirming.channel
    confirming.driver.refuses.add(b"1")
    publish(confirming, b"1")
    publish(confirming, b"2")
    with stalled(confirming) as entered:
        time_out_in(entered, lambda: wait(channel))
        assert channel.answer(1) is None
        with pytest.raises(TimeoutError):
            channel.wait_for_confirms(0, 0)
    assert channel.confirmed(publish(confirming, b"3", TIMEOUT), TIMEOUT)
    assert channel.wait_for_confirms(0, TIMEOUT) == [1]
    assert system.bodies("q") == [b"2", b"3"]


def test_the_publish_timeout_limits_the_wait_for_its_own_confirm(confirming):
    number = publish(confirming, b"1", SHORT)
    with stalled(confirming), pytest.raises(TimeoutError):
        confirming.channel.confirmed(number)
    assert confirming.channel.confirmed(publish(confirming, b"2"))


def test_a_wait_times_out_while_another_thread_sends_the_batch(confirming):
    number = publish(confirming, b"1")
    with another_thread_in_put(confirming), pytest.raises(TimeoutError):
        confirming.channel.confirmed(number, SHORT)
    assert confirming.channel.confirmed(number, TIMEOUT)


def test_a_wait_times_out_if_another_thread_stalls_before_the_confirm_is_read(
    confirming, monkeypatch
):
    reader = confirming.connection.reader
    handle_events = reader.handle_events_until

    def stall_first(deadline):
        with another_thread_in_put(confirming):
            handle_events(deadline)

    monkeypatch.setattr(reader, "handle_events_until", stall_first)
    with pytest.raises(TimeoutError):
        confirming.channel.confirmed(publish(confirming, b"1"), SHORT)


def test_publishes_with_a_timeout_are_batched(opened):
    side = opened(Features(batch=2))
    side.channel.call(QueueDeclare("q"))
    side.confirm()
    for body in b"1", b"2", b"3":
        publish(side, body, TIMEOUT)
    assert side.renewer.told == ["send soon"] * 2
    side.channel.wait_for_confirms(0, TIMEOUT)
    assert side.driver.taken("put") == [("put", ("q", b"1"), ("q", b"2")), ("put", ("q", b"3"))]


def test_a_return_is_dispatched_in_the_waiting_thread(side):
    threads = []
    side.channel = side.connection.channel(
        Listener(lambda _: threads.append(threading.current_thread()))
    )
    side.confirm()
    assert side.channel.confirmed(publish(side, b"1", TIMEOUT, "nowhere"), TIMEOUT)
    assert threads == [threading.current_thread()]


@pytest.mark.parametrize("confirms", [False, True])
def test_a_backend_failure_within_the_timeout_is_raised(side, confirms):
    if confirms:
        side.confirm()
    side.driver.fails.add("put")
    for _ in range(2):
        with pytest.raises(exceptions.ConnectionForced, match="put failed"):
            side.channel.confirmed(publish(side, b"1", TIMEOUT), TIMEOUT)


def test_a_rejection_within_the_timeout_is_raised(side):
    side.driver.refuses.add(b"1")
    with pytest.raises(exceptions.PreconditionFailed, match="refused"):
        publish(side, b"1", TIMEOUT)


def test_a_backend_failure_after_the_timeout_is_logged_and_raised_by_the_next_call(side, caplog):
    with caplog.at_level(logging.WARNING), stalled(side) as entered:
        time_out_in(entered, lambda: publish(side, b"1", SHORT))
        side.driver.fails.add("put")
    assert "put failed" in caplog.text
    with pytest.raises(exceptions.ConnectionForced, match="put failed"):
        publish(side, b"2", TIMEOUT)


@pytest.mark.parametrize("timeout", [None, 0])
def test_a_publish_without_a_positive_timeout_uses_no_thread(side, timeout):
    threads = []
    side.driver.before["put"] = lambda: threads.append(threading.current_thread())
    publish(side, b"1", timeout)
    assert threads == [threading.current_thread()]


def test_an_infinite_timeout_is_accepted(confirming):
    assert confirming.channel.confirmed(publish(confirming, b"1", math.inf), math.inf)


def test_a_signal_handler_can_publish_with_a_timeout_during_a_backend_call(side, system):
    side.driver.before["put"] = lambda: publish(side, b"handler", TIMEOUT)
    publish(side, b"1")
    assert system.bodies("q") == [b"handler", b"1"]


def test_a_publish_with_a_timeout_works_if_no_thread_can_be_started(side, system, monkeypatch):
    def fail(_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", fail)
    publish(side, b"1", TIMEOUT)
    assert system.bodies("q") == [b"1"]
