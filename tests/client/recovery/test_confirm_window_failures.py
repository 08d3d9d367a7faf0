"""Publishing to a server with `confirm_window`, when the server or the network fails."""

import gc
import subprocess
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count

import pytest

from minibroker_client import Connection, Queue
from minibroker_client.blocking import closing, shared_window, window
from minibroker_client.exceptions import (
    ConnectionLost,
    MessageReturned,
    NotFound,
    OperationalError,
)
from minibroker_client.mixins import ConsumerProducerMixin
from minibroker_client.network import socket_connection
from minibroker_client.pools import ProducerPool
from minibroker_client.utils.limits import TokenBucket

from ...support.waiting import TIMEOUT, wait_until

QUICK = {"interval_start": 0, "interval_step": 0.005, "interval_max": 0.02, "confirm_window": 100}


@pytest.fixture
def connection(proxy, scheme):
    with Connection(proxy.url(scheme), transport_options=QUICK) as connection:
        Queue("q")(connection).declare()
        yield connection


@pytest.fixture
def publish(connection):
    return connection.Producer(routing_key="q").publish


@pytest.fixture
def short_limits(monkeypatch):
    monkeypatch.setattr(closing, "CONFIRM_TIMEOUT", 0.02)
    monkeypatch.setattr(closing, "RESEND_TIMEOUT", 0.02)
    monkeypatch.setattr(socket_connection, "CLOSE_TIMEOUT", 0.02)


def failed(raised):
    return [(each.message.payload, each.state) for each in raised.value.failed_messages]


def stored(broker):
    return [int(each.body) for each in broker.contents.peek("q", count=10_000).messages]


def lose(connection, proxy):
    """End the connection, and wait until the client has noticed."""
    proxy.cut_and_resume()
    wait_until(lambda: connection._engine.notice_loss() or not connection.connected)


@pytest.mark.parametrize("call", ["publish", "wait_for_confirms", "close", "after a reconnect"])
def test_messages_that_were_lost_with_the_connection_are_named(connection, publish, proxy, call):
    publish(0)
    connection.wait_for_confirms()
    proxy.discarding = True
    publish(1)
    lose(connection, proxy)
    if call == "after a reconnect":
        connection.ensure_connection()
    with pytest.raises(ConnectionLost, match="some may have arrived") as raised:
        getattr(connection, call, lambda: publish(2))()
    assert failed(raised)[0] == (1, "unknown")


def test_a_retry_does_not_hide_the_loss_of_an_earlier_message(connection, publish, proxy):
    proxy.discarding = True
    publish(1)
    lose(connection, proxy)
    with pytest.raises(OperationalError) as raised:
        publish(2, retry=True)
    assert failed(raised) == [(1, "unknown"), (2, "unsent")]


def test_any_reconnect_sends_the_messages_with_retry_again(proxy, scheme):
    options = {**QUICK, "recover": True}
    with Connection(proxy.url(scheme), transport_options=options) as connection:
        received = []
        with connection.Consumer(Queue("q"), callbacks=[lambda body, _: received.append(body)]):
            proxy.discarding = True
            connection.Producer().publish(1, "q", retry=True)
            lose(connection, proxy)
            connection.drain_events(TIMEOUT)
        assert received == [1]


@pytest.mark.usefixtures("short_limits")
def test_closing_gives_up_on_a_silent_broker(connection, publish, proxy):
    proxy.discarding = True
    publish(1)
    with pytest.raises(OperationalError, match="has not confirmed") as raised:
        connection.close()
    assert failed(raised) == [(1, "unknown")]
    assert connection.is_closed


@pytest.mark.usefixtures("short_limits")
def test_closing_gives_up_on_reconnecting(connection, publish, proxy):
    proxy.discarding = proxy.refusing = True
    publish(1, retry=True)
    lose(connection, proxy)
    with pytest.raises(OperationalError) as raised:
        connection.close()
    assert failed(raised) == [(1, "unknown")]


@pytest.mark.parametrize("block", ["connection", "channel", "producer pool", "finally"])
def test_closing_logs_instead_of_replacing_an_exception(connection, caplog, block):
    def use():
        if block == "finally":
            try:
                return fail(connection.Producer())
            finally:
                connection.close()
        if block == "producer pool":
            with ProducerPool(connection.Pool(1), 1).acquire() as producer:
                return fail(producer)
        with connection if block == "connection" else connection.channel() as source:
            return fail(source.Producer())

    def fail(producer):
        producer.publish(1, "odrers")
        raise KeyError

    with pytest.raises(KeyError):
        use()
    [record] = [each for each in caplog.records if each.name.startswith("minibroker_client")]
    assert record.levelname == "ERROR"
    assert "1 to queue 'odrers'" in record.getMessage()


def test_a_block_within_an_exception_handler_still_raises(connection):
    try:
        raise KeyError
    except KeyError:
        with pytest.raises(MessageReturned), connection.clone() as reporter:
            reporter.Producer().publish(1, "odrers")


def test_a_pooled_producer_reports_on_release_and_frees_its_slot(connection, real_broker):
    with connection.Pool(1) as connections:
        pool = ProducerPool(connections, 1)
        with pytest.raises(NotFound), pool.acquire() as producer:
            producer.publish(1, "q", exchange="shpo")
        with pool.acquire() as producer:
            producer.publish(2, "q")
        assert stored(real_broker) == [2]


def test_an_unreferenced_connection_lives_until_its_messages_are_confirmed(
    proxy, scheme, real_broker
):
    connection = Connection(proxy.url(scheme), transport_options=QUICK)
    connection.SimpleQueue("q").put(1)
    publishes = weakref.ref(connection.default_channel._publisher._shared)
    del connection
    gc.collect()
    wait_until(lambda: publishes().poll(float("inf")) or not publishes().is_held)
    assert stored(real_broker) == [1]
    assert publishes() not in shared_window._awaiting_confirms
    publishes()._channel.engine.connection.close()


def test_the_size_of_the_unconfirmed_messages_is_bounded(connection, publish, monkeypatch):
    monkeypatch.setattr(window, "MAX_BYTES", 10)
    for _ in range(100):
        publish(1)
        assert len(connection.default_channel._publisher._shared._sent) < 10


def test_threads_that_share_a_channel_lose_nothing_through_cuts(connection, proxy, real_broker):
    def send(first):
        publish = connection.Producer(routing_key="q").publish
        for number in range(first, first + 300):
            publish(number, retry=True)
            if number % 100 == first // 300:
                with suppress(OSError):
                    proxy.cut()

    threads = [threading.Thread(target=send, args=[first]) for first in (0, 300, 600)]
    for each in threads:
        each.start()
    for each in threads:
        each.join(TIMEOUT)
    connection.wait_for_confirms(timeout=TIMEOUT)
    assert set(stored(real_broker)) == set(range(900))


def test_a_wait_raises_although_another_thread_has_received_the_error(connection, publish):
    with ThreadPoolExecutor(1) as other, ThreadPoolExecutor(1) as finished:
        finished.submit(lambda: publish(0) or connection.wait_for_confirms()).result()
        publish(1, routing_key="odrers")
        received = other.submit(connection.wait_for_confirms).exception()
        assert [each.message.payload for each in received.failed_messages] == [1]
        with pytest.raises(MessageReturned, match="another thread") as raised:
            connection.wait_for_confirms()
        assert failed(raised) == []  # the other thread repeats them
        connection.wait_for_confirms()
        for thread in (other, finished):
            thread.submit(connection.wait_for_confirms).result()


def test_closing_ends_another_threads_publishing_without_a_loss(connection, publish, real_broker):
    accepted, errors = [], []

    def send():
        try:
            for number in count():
                publish(number)
                accepted.append(number)
        except connection.recoverable_connection_errors as error:
            errors.append(error)

    thread = threading.Thread(target=send)
    thread.start()
    wait_until(lambda: len(accepted) > 50)
    try:
        connection.close()
    except OperationalError as error:  # for a publish that was already past its check
        errors.append(error)
    thread.join(TIMEOUT)
    named = {each.message.payload for error in errors for each in error.failed_messages}
    assert named | set(stored(real_broker)) >= set(accepted)


def test_an_idle_mixin_sends_its_producers_messages_again(proxy, scheme):
    class Forwarder(ConsumerProducerMixin):
        connection = Connection(proxy.url(scheme), transport_options=QUICK)

        def get_consumers(self, consumer, _channel):
            return [consumer(Queue("q"), callbacks=[self.receive])]

        def on_consume_ready(self, *_args, **_named):
            if self._producer_connection is None:
                self.producer.publish(0, exchange="amq.direct")
                self.producer_connection.wait_for_confirms()
                proxy.discarding = True
                self.producer.publish(1, "q", retry=True)
                proxy.cut_and_resume()

        def receive(self, body, _message):
            received.append(body)
            self.should_stop = True

    received, forwarder = [], Forwarder()
    forwarder.sleep = lambda _: None
    forwarder.restart_limit = TokenBucket(1000)
    forwarder.run(safety_interval=0.01, timeout=TIMEOUT)
    assert (received, forwarder._producer_connection) == ([1], None)


EXIT = """
import multiprocessing, sys
from minibroker_client import Connection

def publish():
    options = {"confirm_window": 100}
    Connection(sys.argv[1], transport_options=options).Producer().publish(1, sys.argv[2])

if sys.argv[3] == "child":
    child = multiprocessing.get_context("fork").Process(target=publish)
    child.start()
    child.join()
else:
    publish()
"""


@pytest.mark.integration
@pytest.mark.parametrize("process", ["main", "child"])
@pytest.mark.parametrize("key", ["q", "odrers"])
def test_an_exit_waits_for_confirms_and_logs_a_failure(connection, real_broker, key, process):
    command = [sys.executable, "-c", EXIT, connection.as_uri(True), key, process]
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=True)
    if key == "q":
        assert (result.stderr, stored(real_broker)) == ("", [1])
    else:
        assert result.stderr.startswith("at exit: MessageReturned")
        assert result.stderr.count("1 to queue 'odrers'") == 1


@pytest.mark.integration
def test_retry_loses_nothing_when_the_server_is_killed(fresh_amqp_server, scheme):
    server, queue = fresh_amqp_server, Queue("q")
    with Connection(server.url.replace("amqp", scheme), transport_options=QUICK) as connection:
        publish = connection.Producer(routing_key="q").publish
        for number in range(1000):
            publish(number, declare=[queue], retry=True)
            if number == 500:
                server.kill()
                server.start()
        connection.wait_for_confirms(timeout=TIMEOUT)
        arrived = set()
        while message := queue(connection).get(no_ack=True):
            arrived.add(message.payload)
    assert arrived == set(range(1000))
