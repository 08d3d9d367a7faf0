"""A connection loss is raised or, with `recover`, all state is restored on a new connection."""

from __future__ import annotations

import gc
import threading
from contextlib import ExitStack

import pytest

from minibroker_client.exceptions import (
    LeaseLost,
    MessageNacked,
    OperationalError,
    RecoverableConnectionError,
)

from ...support.proxy import Proxy
from ...support.waiting import wait_until
from .clients import TIMEOUT, acking

ALL = [b"0", b"1", b"2", b"3", b"4"]


@pytest.fixture
def channel(recovering):
    channel = recovering.channel(confirm=True)
    channel.declare_queue("q", durable=True)
    return channel


def test_without_recover_a_loss_is_raised_by_waiting_and_later_calls(client, endpoint, connection):
    channel = connection.channel()
    channel.declare_queue("q", durable=True)
    waiting = channel.start_waiting("q")
    endpoint.cut()
    with pytest.raises(RecoverableConnectionError):
        client.result(waiting)
    assert not connection.connected
    with pytest.raises(RecoverableConnectionError):
        channel.get("q")
    with pytest.raises(RecoverableConnectionError):
        channel.publish("", "q", b"x")


@pytest.mark.also_on("redis", "postgresql", "mongodb", "nats")
def test_declarations_and_consumers_are_restored_after_each_loss(endpoint, recovering, channel):
    got = []
    channel.declare_exchange("e", "topic")
    channel.bind_queue("q", "e", "a.#")
    channel.consume("q", lambda message: got.append(message.body), no_ack=True)
    for body in (b"1", b"2"):
        with recovering.outage():
            endpoint.observer.delete_exchange("e")
        channel.publish("e", "a.b", body)
        recovering.run_until(lambda body=body: body in got)


@pytest.mark.needs("length_limit")
def test_confirm_mode_is_restored(recovering, channel):
    channel.declare_queue("other", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    recovering.reconnect()
    with pytest.raises(MessageNacked):
        channel.publish("", "other", b"x")


def test_declarations_are_restored_with_no_channel_open(endpoint, recovering, channel):
    channel.declare_exchange("e", "fanout")
    channel.bind_queue("q", "e")
    channel.close()
    with recovering.outage():
        endpoint.observer.delete_queue("q")
        endpoint.observer.delete_exchange("e")
    endpoint.observer.publish("e", "", b"x")
    assert endpoint.take_all("q") == [b"x"]


def test_a_server_named_queue_gets_a_new_name_and_keeps_its_consumer(recovering):
    channel, got = recovering.channel(), []
    name = channel.declare_queue(exclusive=True).queue
    channel.bind_queue(name, "amq.fanout")
    tag = channel.consume(name, got.append)
    recovering.reconnect()
    [new_name] = recovering.lifecycle.topology.queues
    assert name != new_name == channel.lifecycle.consumers.active[tag].queue
    channel.publish("amq.fanout", "", b"x")
    recovering.run_until(lambda: got)


@pytest.mark.needs(lease=False)
def test_an_auto_delete_queue_is_restored_while_it_has_a_consumer(recovering):
    channel, other, got = recovering.channel(confirm=True), recovering.channel(), []
    channel.declare_queue("q", auto_delete=True)
    tag = channel.consume("q", got.append)
    other.cancel(other.consume("q", print))
    recovering.reconnect()
    channel.publish("", "q", b"x", mandatory=True)
    recovering.run_until(lambda: got)
    channel.cancel(tag)
    assert not recovering.lifecycle.topology.queues


@pytest.mark.needs(lease=False)
def test_an_exclusive_queue_is_restored_once_the_broker_releases_it(client, endpoint):
    connection, got = client.connect(endpoint, recover=True, max_retries=1), []
    channel = connection.channel()
    channel.declare_queue("mine", exclusive=True)
    channel.consume("mine", got.append)
    endpoint.cut()
    # The observer simulates a lost connection that the broker has not yet detected.
    wait_until(lambda: not endpoint.has_queue("mine"), timeout=TIMEOUT)
    endpoint.observer.declare_queue("mine", exclusive=True)
    connection.run_until(lambda: endpoint.attempts >= 5)  # more than `max_retries` allows
    endpoint.observer.delete_queue("mine")
    connection.wait_for_recovery()
    endpoint.fill("mine", [b"x"])
    connection.run_until(lambda: got)


def test_a_consumer_of_a_missing_queue_waits_or_is_cancelled_according_to_the_policy(
    client, endpoint, recovering, channel
):
    got, cancelled = [], []
    endpoint.observer.declare_queue("other", durable=True)
    tag = channel.consume("other", acking(got), on_cancel=cancelled.append)
    channel.qos(7)
    channel.consume("q", acking(got))
    channel.qos(9)
    with recovering.outage():
        endpoint.observer.delete_queue("other")
    endpoint.fill("q", [b"unaffected"])
    recovering.run_until(lambda: got)
    if client.policy.waits_for_missing_queues:
        endpoint.observer.declare_queue("other", durable=True)
        endpoint.fill("other", [b"awaited"])
        recovering.run_until(lambda: b"awaited" in got)
        assert cancelled == []
    else:
        assert cancelled == [tag]
        assert tag not in channel.lifecycle.consumers.active


# RabbitMQ 4 no longer has a prefetch limit for a whole channel.
@pytest.mark.parametrize("endpoint", ["memory", "amqp"], indirect=True)
@pytest.mark.parametrize(
    ("limits", "ready"),
    [([(3, False), (4, True)], [2, 4]), ([(4, True), (3, False)], [2, 2]), ([(4, True)], [1, 5])],
)
def test_consumer_and_channel_prefetch_limits_are_restored(endpoint, recovering, limits, ready):
    channel, queues = recovering.channel(), ("q", "other")
    for limit in limits:
        channel.qos(*limit)
    for queue in queues:
        channel.declare_queue(queue)
        endpoint.fill(queue, ALL)
        channel.consume(queue, lambda _: None)
    with recovering.outage():
        wait_until(lambda: endpoint.consumer_count("other") == 0, timeout=TIMEOUT)
    assert [endpoint.message_count(queue) for queue in queues] == ready


@pytest.mark.needs(lease=False)
@pytest.mark.parametrize("is_recreated", [False, True])
def test_a_stream_consumer_resumes_unless_the_stream_was_recreated(
    endpoint, recovering, is_recreated
):
    channel, got = recovering.channel(), []
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "stream"})
    channel.qos(1)
    channel.consume("q", acking(got), arguments={"x-stream-offset": "first"})
    endpoint.fill("q", ALL[:3])
    recovering.run_until(lambda: len(got) == 3)
    with recovering.outage():
        if is_recreated:
            endpoint.observer.delete_queue("q")
    endpoint.fill("q", [b"3"])
    recovering.run_until(lambda: got[-1] == b"3")
    assert got[3:] == ([b"3"] if is_recreated else [b"2", b"3"])


@pytest.mark.needs(lease=False)
@pytest.mark.parametrize("arguments", [None, {"x-stream-offset": "next"}])
def test_an_idle_stream_consumer_receives_the_messages_of_an_outage(
    endpoint, recovering, arguments
):
    channel, got = recovering.channel(), []
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "stream"})
    channel.qos(1)
    channel.consume("q", acking(got), arguments=arguments)
    with recovering.outage():
        endpoint.fill("q", [b"during"])
    endpoint.fill("q", [b"after"])
    recovering.run_until(lambda: b"after" in got)
    assert got == [b"during", b"after"]


@pytest.mark.sample(2)
@pytest.mark.core
def test_an_unacked_message_is_redelivered_and_its_late_ack_fails(
    client, endpoint, recovering, channel
):
    got = []
    endpoint.fill("q", [b"x"])
    channel.consume("q", got.append)
    recovering.run_until(lambda: got)
    recovering.reconnect()
    recovering.run_until(lambda: len(got) == 2)
    with pytest.raises(LeaseLost):
        recovering.settle(got[0].ack)
    client.call(got[1].ack)


def test_prefetched_messages_are_read_once_after_a_reconnect(client, endpoint, recovering, channel):
    got = []
    endpoint.fill("q", ALL)
    channel.qos(len(ALL))  # on some URLs, a `SimpleQueue` prefetches only if a limit is set
    with channel.reader("q") as reader:
        client.call(acking(got), reader.read())
        recovering.run_until(lambda: len(reader.buffer) == len(ALL) - 1)
        channel.declare_queue("q", passive=True)  # the ack has arrived
        with recovering.outage():
            wait_until(lambda: endpoint.consumer_count("q") == 0, timeout=TIMEOUT)
        for _ in ALL[1:]:
            client.call(acking(got), reader.read())
    assert got + endpoint.take_all("q") == ALL


@pytest.mark.parametrize("stopped", ["reader", "consumer", "channel"])
def test_a_consumer_stopped_during_an_outage_is_not_restored(
    endpoint, recovering, channel, stopped
):
    got = []
    endpoint.fill("q", ALL)
    if stopped == "reader":
        reader = channel.reader("q")
        reader.read()
        stop = reader.close
    else:
        tag = channel.consume("q", got.append)
        recovering.run_until(lambda: got)
        stop = channel.close if stopped == "channel" else lambda: channel.cancel(tag)
    with recovering.outage():
        stop()
    assert channel.closed == (stopped == "channel")
    assert not channel.lifecycle.consumers.active or channel.closed
    if not endpoint.capabilities.lease:  # a backend requeues the messages when their leases end
        wait_until(lambda: endpoint.message_count("q") == len(ALL), timeout=TIMEOUT)
        assert (endpoint.consumer_count("q"), endpoint.take_all("q")) == (0, ALL)


@pytest.mark.integration
def test_an_unreferenced_channel_with_a_consumer_survives_an_outage(endpoint, recovering, caplog):
    caplog.set_level("ERROR")  # a captured warning would keep the lost transport alive
    got = []
    endpoint.observer.declare_queue("q", durable=True)
    recovering.channel().consume("q", acking(got))
    with recovering.outage():
        recovering.run_until(lambda: endpoint.attempts > 1)  # the lost transport is dropped
        gc.collect()
    endpoint.fill("q", [b"x"])
    recovering.run_until(lambda: got)


def test_channel_connection_is_falsy_while_the_channel_is_unusable(endpoint, recovering, channel):
    endpoint.fill("q", [b"x"])
    message = channel.get("q")
    assert message.channel.connection is recovering.real
    with recovering.outage():
        assert not message.channel.connection
        assert message.channel.connection == recovering.real
    assert message.channel.connection is recovering.real
    channel.close()
    unavailable = channel.real.connection
    assert not unavailable
    other = recovering.client.call(unavailable.channel)  # the value is still usable
    assert other.connection is recovering.real
    recovering.close()
    assert not other.connection


def test_reconnecting_stops_after_max_retries(client, endpoint):
    connection = client.connect(endpoint, recover=True, max_retries=2)
    channel = connection.channel()
    channel.declare_queue("q", durable=True)
    waiting = channel.start_waiting("q")
    endpoint.go_down()
    with pytest.raises((OperationalError, RecoverableConnectionError, OSError)):
        client.result(waiting)
    assert endpoint.attempts == 1 + 3
    reconnects = "?shared=" in endpoint.url and client.reopens_channels
    with pytest.raises(OperationalError if reconnects else (RecoverableConnectionError, OSError)):
        channel.publish("", "q", b"x")


@pytest.mark.needs("asynchronous")
def test_failover_tries_each_url_before_waiting(client, endpoint):
    if endpoint.proxy is None:
        pytest.skip("needs a TCP address")
    with ExitStack() as stack:
        proxies = [stack.enter_context(Proxy(endpoint.proxy.target)) for _ in range(4)]
        proxies[0].refusing = proxies[2].refusing = True
        urls = [endpoint.url_through(proxy) for proxy in proxies]
        long = {"interval_start": 2 * TIMEOUT, "interval_max": 2 * TIMEOUT}
        connection = client.connect(endpoint, recover=True, url=urls, **long)
        assert [proxy.accepted for proxy in proxies] == [1, 1, 0, 0]
        channel = connection.channel()
        channel.declare_queue("q", durable=True)
        waiting = channel.start_waiting("q")
        proxies[1].refusing = True
        proxies[1].cut()
        client.run_until(lambda: proxies[3].accepted)
        assert [proxy.accepted for proxy in proxies] == [1, 2, 1, 1]
        endpoint.fill("q", [b"x"])
        client.result(waiting)
        assert str(proxies[3].port) in connection.real.as_uri()
        connection.close()


@pytest.mark.parametrize("client", ["asyncio"], indirect=True)
@pytest.mark.parametrize("endpoint", ["memory", "amqp", "minibroker"], indirect=True)
def test_a_slow_password_function_does_not_block_the_event_loop(client, endpoint):
    def password():
        loop_ran = threading.Event()
        client.loop.call_soon_threadsafe(loop_ran.set)
        calls.append(loop_ran.wait(TIMEOUT))
        return "guest"

    calls = []
    client.connect(endpoint, recover=True, password=password).reconnect()
    assert len(calls) > 1
    assert all(calls)
