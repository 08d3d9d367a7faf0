"""A publish to a server that is silent, is blocking, is lost, or is shared by several threads."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress

import pytest

from minibroker_client import Connection, Queue
from minibroker_client.blocking import engine
from minibroker_client.exceptions import (
    ConnectionLost,
    MessageNacked,
    MessageReturned,
    NotFound,
    OperationalError,
)
from minibroker_client.network import socket_connection
from minibroker_client.transport import deadlines

from ...support.waiting import TIMEOUT, wait_until


@pytest.fixture
def producer(proxy, scheme, monkeypatch):
    monkeypatch.setattr(socket_connection, "CLOSE_TIMEOUT", 0.02)
    with Connection(proxy.url(scheme), transport_options={"recover": True}) as connection:
        Queue("q")(connection).declare()
        yield connection.Producer(routing_key="q")


def failed(raised):
    return [(each.message.payload, each.state) for each in raised.value.failed_messages]


def stored(broker):
    return [int(each.body) for each in broker.contents.peek("q", count=10_000).messages]


@pytest.mark.parametrize("max_size", [None, 1, 1000], ids=["alone", "full batch", "end of batch"])
def test_timeout_limits_the_wait_for_a_silent_broker(producer, proxy, monkeypatch, max_size):
    producer.publish(0)
    monkeypatch.setattr(deadlines, "REPLY_GRACE", 0.01)
    proxy.discarding = True
    batch = nullcontext() if max_size is None else producer.batch(max_size)
    with pytest.raises(TimeoutError, match="may still be delivered") as raised, batch:
        producer.publish(1, timeout=0.01)
    assert failed(raised) == [(1, "unknown")]


@pytest.mark.parametrize("retry", [False, True])
def test_an_outage_that_outlasts_the_timeout_raises_timeout_error(
    proxy, scheme, monkeypatch, retry
):
    monkeypatch.setattr(engine, "MIN_ATTEMPT_TIMEOUT", 0.01)
    proxy.refusing = True
    with Connection(proxy.url(scheme)) as connection, pytest.raises(TimeoutError) as raised:
        connection.Producer().publish(1, "q", retry=retry, timeout=0.02)
    assert isinstance(raised.value, OperationalError)
    assert [each.message.payload for each in raised.value.failed_messages] == [1]


def test_timeout_limits_the_wait_for_another_threads_reconnect(producer, proxy, monkeypatch):
    monkeypatch.setattr(engine, "MIN_ATTEMPT_TIMEOUT", 0.01)
    producer.publish(0)
    proxy.cut_and_resume()
    with ThreadPoolExecutor(1) as thread, producer.connection._engine.lock:
        publish = thread.submit(producer.publish, 1, retry=True, timeout=0.01)
        assert isinstance(publish.exception(TIMEOUT), OperationalError)


def test_a_message_that_is_lost_with_the_connection_raises(producer, proxy):
    producer.publish(0)
    proxy.discarding = True
    with ThreadPoolExecutor(1) as thread:
        publish = thread.submit(producer.publish, 1)
        wait_until(lambda: producer.channel._transport.unconfirmed)
        proxy.cut_and_resume()
        with pytest.raises(ConnectionLost) as raised:
            publish.result(TIMEOUT)
    assert failed(raised) == [(1, "unknown")]


def test_a_batch_lists_its_lost_messages_although_a_publishs_error_was_caught(producer, proxy):
    connection = producer.connection
    with pytest.raises(ConnectionLost) as raised, producer.batch():  # noqa: PT012 -- its end raises
        proxy.discarding = True
        producer.publish(1)
        proxy.cut_and_resume()
        wait_until(lambda: connection._engine.notice_loss() or not connection.connected)
        with suppress(*connection.recoverable_connection_errors):
            producer.publish(2)
    assert failed(raised) == [(1, "unknown")]


@pytest.mark.integration
@pytest.mark.skipif(not hasattr(os, "fork"), reason="requires fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_is_not_part_of_its_parents_batch(producer):
    with producer.batch():
        if not (child := os.fork()):
            try:
                producer.publish(1, "odrers", retry=True)
            except MessageReturned:
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0


def test_wait_for_confirms_reports_a_nack_that_a_publish_did_not_wait_for(producer, real_broker):
    full = {"x-max-length": 0, "x-overflow": "reject-publish"}
    producer.channel.declare_queue("full", durable=True, arguments=full)
    with real_broker._model.lock, pytest.raises(TimeoutError):
        producer.publish(1, "full", confirm_timeout=0.01)
    with pytest.raises(MessageNacked):
        producer.connection.wait_for_confirms(TIMEOUT)
    producer.connection.wait_for_confirms(TIMEOUT)


@pytest.mark.parametrize("cause", ["publish", "declaration"])
def test_another_threads_channel_error_does_not_fail_a_publish(producer, real_broker, cause):
    channel, raw = producer.channel, producer.channel._transport
    with ThreadPoolExecutor(3) as threads:
        with real_broker._model.lock:  # so that the broker receives all calls before it answers
            if cause == "publish":
                guilty = threads.submit(channel.publish, "shpo", "q", b"0")
            else:
                guilty = threads.submit(channel.declare_queue, "other", passive=True)
            wait_until(lambda: raw.unconfirmed if cause == "publish" else raw.waiting)
            before = raw.unconfirmed
            innocent = [threads.submit(channel.publish, "", "q", body) for body in (b"1", b"2")]
            wait_until(lambda: raw.unconfirmed == before + 2)
        assert isinstance(guilty.exception(TIMEOUT), NotFound)
        assert [each.exception(TIMEOUT) for each in innocent] == [None, None]
    assert sorted(stored(real_broker)) == [1, 2]
