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


def publish(client, body, timeout=None, queue="q", channel=None):
    channel = channel or client.channel
    return channel.publish("", queue, body, channel.properties({}), True, timeout)


@contextmanager
def stalled(client, method="put"):
    """Block the next call of a driver method until the block ends, then let it finish."""
    entered, resumed = threading.Event(), threading.Event()

    def block():
        entered.set()
        assert resumed.wait(TIMEOUT)

    client.driver.before[method] = block
    try:
        yield entered
    finally:
        resumed.set()
        with client.backend.lock:
            pass


def time_out_in(entered, call):
    """Repeat a call until it has timed out in the driver: on a slow host it may not get there."""
    while True:
        with pytest.raises(TimeoutError) as caught:
            call()
        if entered.wait(1):
            return caught.value


@contextmanager
def another_thread_in_put(client):
    other = client.open_channel()
    thread = threading.Thread(target=publish, args=(client, b"other", None, "q", other))
    with stalled(client) as entered:
        thread.start()
        assert entered.wait(TIMEOUT)
        yield
    thread.join()


def test_a_publish_that_times_out_in_the_backend_is_stored_once(client, backend):
    with stalled(client) as entered:
        error = time_out_in(entered, lambda: publish(client, b"1", SHORT))
    assert not isinstance(error, exceptions.PublisherBlocked)
    publish(client, b"2", TIMEOUT)
    assert backend.bodies("q") == [b"1", b"2"]


@pytest.mark.parametrize("timeout", [0, SHORT])
def test_a_publish_behind_a_timed_out_one_is_not_published(client, backend, timeout):
    with stalled(client) as entered:
        time_out_in(entered, lambda: publish(client, b"1", SHORT))
        threads = set(threading.enumerate())
        with pytest.raises(exceptions.PublisherBlocked):
            publish(client, b"2", timeout)
        assert set(threading.enumerate()) <= threads
    publish(client, b"3", 0)
    assert backend.bodies("q") == [b"1", b"3"]


@pytest.mark.parametrize("confirms", [False, True])
def test_a_publish_behind_another_threads_call_is_not_published(client, backend, confirms):
    if confirms:
        client.confirm()
    with another_thread_in_put(client), pytest.raises(TimeoutError) as caught:
        publish(client, b"1", SHORT)
    assert isinstance(caught.value, exceptions.PublisherBlocked)
    publish(client, b"2", TIMEOUT)
    client.channel.wait_for_confirms()
    assert backend.bodies("q") == [b"other", b"2"]


@pytest.mark.parametrize("queue", ["q", "unknown"])
def test_a_publish_that_times_out_in_a_topology_refresh_is_not_published(open_client, clock, queue):
    client = open_client(Features(refresh=5 if queue == "q" else 0))
    client.channel.call(QueueDeclare("q"))
    client.confirm()
    clock.sleep(10)
    with stalled(client, "version"), pytest.raises(exceptions.PublisherBlocked):
        publish(client, b"1", SHORT, queue)
    assert publish(client, b"2", TIMEOUT) == 1
    assert client.channel.confirmed(1)
    assert client.driver.backend.bodies("q") == [b"2"]
    assert not client.returned


def test_a_publish_with_a_timeout_finds_another_clients_queue(confirming, open_client, backend):
    open_client().channel.call(QueueDeclare("new"))
    assert confirming.channel.confirmed(publish(confirming, b"1", TIMEOUT, "new"))
    assert backend.bodies("new") == [b"1"]


@pytest.mark.parametrize(
    "wait",
    [
        lambda channel: channel.confirmed(1, SHORT),
        lambda channel: channel.wait_for_answers(0, SHORT),
        lambda channel: channel.wait_for_confirms(0, SHORT),
    ],
)
def test_confirms_that_arrive_after_the_timeout_belong_to_their_messages(confirming, backend, wait):
    channel = confirming.channel
    confirming.driver.rejected_bodies.add(b"1")
    publish(confirming, b"1")
    publish(confirming, b"2")
    with stalled(confirming) as entered:
        time_out_in(entered, lambda: wait(channel))
        assert channel.answer(1) is None
        with pytest.raises(TimeoutError):
            channel.wait_for_confirms(0, 0)
    assert channel.confirmed(publish(confirming, b"3", TIMEOUT), TIMEOUT)
    assert channel.wait_for_confirms(0, TIMEOUT) == [1]
    assert backend.bodies("q") == [b"2", b"3"]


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


def test_publishes_with_a_timeout_are_batched(open_client):
    client = open_client(Features(batch=2))
    client.channel.call(QueueDeclare("q"))
    client.confirm()
    for body in b"1", b"2", b"3":
        publish(client, body, TIMEOUT)
    assert client.renewer.calls == ["send soon"] * 2
    client.channel.wait_for_confirms(0, TIMEOUT)
    assert client.driver.pop_calls("put") == [
        ("put", ("q", b"1"), ("q", b"2")),
        ("put", ("q", b"3")),
    ]


def test_a_return_is_dispatched_in_the_waiting_thread(client):
    threads = []
    client.channel = client.connection.channel(
        Listener(lambda _: threads.append(threading.current_thread()))
    )
    client.confirm()
    assert client.channel.confirmed(publish(client, b"1", TIMEOUT, "nowhere"), TIMEOUT)
    assert threads == [threading.current_thread()]


@pytest.mark.parametrize("confirms", [False, True])
def test_a_backend_failure_within_the_timeout_is_raised(client, confirms):
    if confirms:
        client.confirm()
    client.driver.failing_methods.add("put")
    for _ in range(2):
        with pytest.raises(exceptions.ConnectionForced, match="put failed"):
            client.channel.confirmed(publish(client, b"1", TIMEOUT), TIMEOUT)


def test_a_rejection_within_the_timeout_is_raised(client):
    client.driver.rejected_bodies.add(b"1")
    with pytest.raises(exceptions.PreconditionFailed, match="refused"):
        publish(client, b"1", TIMEOUT)


def test_a_backend_failure_after_the_timeout_is_logged_and_raised_by_the_next_call(client, caplog):
    with caplog.at_level(logging.WARNING), stalled(client) as entered:
        time_out_in(entered, lambda: publish(client, b"1", SHORT))
        client.driver.failing_methods.add("put")
    assert "put failed" in caplog.text
    with pytest.raises(exceptions.ConnectionForced, match="put failed"):
        publish(client, b"2", TIMEOUT)


@pytest.mark.parametrize("timeout", [None, 0])
def test_a_publish_without_a_positive_timeout_uses_no_thread(client, timeout):
    threads = []
    client.driver.before["put"] = lambda: threads.append(threading.current_thread())
    publish(client, b"1", timeout)
    assert threads == [threading.current_thread()]


def test_an_infinite_timeout_is_accepted(confirming):
    assert confirming.channel.confirmed(publish(confirming, b"1", math.inf), math.inf)


def test_a_signal_handler_can_publish_with_a_timeout_during_a_backend_call(client, backend):
    client.driver.before["put"] = lambda: publish(client, b"handler", TIMEOUT)
    publish(client, b"1")
    assert backend.bodies("q") == [b"handler", b"1"]


def test_a_publish_with_a_timeout_works_if_no_thread_can_be_started(client, backend, monkeypatch):
    def fail(_):
        raise PythonFinalizationError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", fail)
    publish(client, b"1", TIMEOUT)
    assert backend.bodies("q") == [b"1"]
