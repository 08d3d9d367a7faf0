"""Each step of recovery succeeds, is retried, or is raised."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from itertools import count

import pytest

from minibroker_client.exceptions import (
    ConsumerCancelled,
    NotFound,
    PreconditionFailed,
    RecoveryIncomplete,
    ResourceLocked,
)

from ...support.waiting import wait_until
from .clients import TIMEOUT
from .outboxes import ONE_TRANSPORT

BLOCKING_ONLY = pytest.mark.parametrize("client", ["blocking"], indirect=True)
QUEUES = {
    "auto-delete": {"name": "news", "durable": True, "auto_delete": True},
    "exclusive": {"exclusive": True},
    "server-named": {"durable": True, "auto_delete": True},
}


def subscribe(channel, callback, **queue):
    """Consume from a queue behind two auto-delete exchanges, and return the name and the tag."""
    for exchange in ("outer", "inner"):
        channel.declare_exchange(exchange, "topic", auto_delete=True)
    channel.bind_exchange("inner", "outer", "#")
    name = channel.declare_queue(**queue).queue
    for key in ("a", "b"):
        channel.bind_queue(name, "inner", key)
    return name, channel.consume(name, callback, no_ack=True)


def receives_both_keys(endpoint, connection, got):
    got.clear()
    for key in ("a", "b"):
        endpoint.observer.publish("outer", key, b"")
    connection.run_until(lambda: len(got) == 2)
    return True


@pytest.mark.integration
@pytest.mark.parametrize("endpoint", ["amqp", "minibroker", "rabbitmq"], indirect=True)
@pytest.mark.parametrize("kind", [*QUEUES, "recreated"])
def test_a_subscriber_receives_again_whenever_the_old_entities_are_deleted(
    endpoint, recovering, kind
):
    queue, got, observer = QUEUES.get(kind, QUEUES["auto-delete"]), [], endpoint.observer
    channel = recovering.channel()
    channel.declare_queue("steady", durable=True)
    channel.consume("steady", print)
    subscribe(channel, got.append, **queue)

    def is_deleted():
        try:
            observer.declare_exchange("outer", passive=True)
        except NotFound:
            return True
        return False

    def is_released(name):  # RabbitMQ deletes the queue after it has confirmed the cancel
        try:
            return observer.declare_queue(name, passive=True).consumer_count
        except NotFound:
            return True

    def end_old_connection(requests, name, tag):
        if next(requests) == 0:
            observer.cancel(tag)
            wait_until(lambda: is_released(name), timeout=TIMEOUT)
            if kind == "recreated":  # by another subscriber, which has other bindings
                observer.declare_queue(**queue)

    for step in count():
        with recovering.outage():
            wait_until(is_deleted, timeout=TIMEOUT)
            # The observer stands for the lost connection, which ends before one of the requests.
            old = subscribe(observer, print, **{**queue, "auto_delete": True})
            requests = count(step, -1)
            endpoint.proxy.before_request = partial(end_old_connection, requests, *old)
        endpoint.proxy.before_request = lambda: None
        if next(requests) >= 0:  # recovery made fewer requests
            break
        assert receives_both_keys(endpoint, recovering, got)
    assert step > 10


@pytest.mark.needs(lease=False)
@pytest.mark.parametrize("kind", ["auto-delete", "server-named"])
def test_a_rejected_consumer_does_not_take_the_auto_delete_queue_of_another_with_it(
    endpoint, recovering, kind
):
    channel, got = recovering.channel(), []
    subscribe(channel, got.append, **QUEUES[kind])
    endpoint.observer.declare_queue("foreign", durable=True)
    channel.consume("foreign", print, on_cancel=print)
    with recovering.outage():
        endpoint.observer.delete_queue("foreign")
    assert receives_both_keys(endpoint, recovering, got)


@BLOCKING_ONLY
@pytest.mark.needs(lease=False)
@pytest.mark.parametrize("kind", ["auto-delete", "server-named"])
def test_a_subscriber_receives_again_after_a_channel_error(endpoint, connection, kind):
    channel, got = connection.channel(), []
    subscribe(channel, got.append, **QUEUES[kind])
    with pytest.raises(NotFound):
        channel.get("missing")
    channel.qos(1)
    assert receives_both_keys(endpoint, connection, got)


@pytest.mark.needs(lease=False)
@pytest.mark.parametrize("cause", [NotFound, PreconditionFailed, ResourceLocked])
def test_a_rejected_declaration_is_raised_or_retried(client, endpoint, recovering, cause):
    channel, observer, got = recovering.channel(), endpoint.observer, []
    observer.declare_exchange("foreign", "fanout")
    for name in ("q", "other"):
        channel.declare_queue(name, durable=True)
    channel.bind_queue("q", "foreign")
    channel.consume("other", got.append)
    endpoint.go_down()
    recovering.wait_for_loss()
    if cause is NotFound:
        observer.delete_exchange("foreign")
    else:
        observer.delete_queue("q")
        observer.declare_queue(
            "q", exclusive=cause is ResourceLocked, arguments={"x-expires": 10**6}
        )
    endpoint.come_up()
    if not client.policy.waits_for_missing_queues:
        with pytest.raises(RecoveryIncomplete, match=r"queue\.\w+ 'q'") as raised:
            recovering.wait_for_recovery()
        assert isinstance(raised.value.__cause__, cause)
    endpoint.fill("other", [b"unaffected"])
    recovering.run_until(lambda: got)
    if client.policy.waits_for_missing_queues:
        if cause is NotFound:
            observer.declare_exchange("foreign", "fanout")
        else:
            observer.delete_queue("q")

        def is_bound():
            observer.publish("foreign", "", b"")
            return endpoint.has_queue("q") and endpoint.message_count("q")

        recovering.run_until(is_bound)


@BLOCKING_ONLY
@ONE_TRANSPORT
@pytest.mark.parametrize("dispatch", ["drain_events", "ensure_connection", "watcher"])
def test_a_rejected_consumer_is_raised_once_although_others_remain(endpoint, recovering, dispatch):
    channel, connection, got = recovering.channel(), recovering.real, []
    for name in ("first", "second", "steady"):
        endpoint.observer.declare_queue(name, durable=True)
        channel.consume(name, got.append)
    with connection.watch() if dispatch == "watcher" else nullcontext() as watcher:
        endpoint.go_down()
        for name in ("first", "second"):
            endpoint.observer.delete_queue(name)
        endpoint.come_up()
        if dispatch == "ensure_connection":
            connection.ensure_connection()
        step = watcher.dispatch if watcher else partial(connection.drain_events, TIMEOUT)
        with pytest.raises(ConsumerCancelled, match="queue 'first': NOT_FOUND.*queue 'second'"):
            wait_until(step, timeout=TIMEOUT)
    endpoint.fill("steady", [b"x"])
    recovering.run_until(lambda: got)
