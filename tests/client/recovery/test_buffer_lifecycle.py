"""The publish buffer across failover, several channels and `Connection.close`."""

from __future__ import annotations

import threading
from contextlib import suppress

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue
from minibroker_client.exceptions import (
    MessageReturned,
    OperationalError,
    RecoverableConnectionError,
)
from minibroker_client.network.protocol.channel import ProtocolChannel

from ...support.proxy import Proxy
from ...support.waiting import TIMEOUT, wait_until
from .test_outbox import bodies, declare

LONG_DELAYS = {"interval_start": 1000, "interval_step": 1000, "interval_max": 9000}


@pytest.fixture
def directory(tmp_path):
    return tmp_path / "outbox"


@pytest.fixture(params=["memory", "outbox"])
def options(request, directory):
    outbox = {"directory": str(directory), "fsync": "never"}
    return {"buffer": outbox if request.param == "outbox" else True, **LONG_DELAYS}


def close_discarding(connection):
    with suppress(OperationalError):  # raised for the messages of an in-memory buffer
        connection.close()


def assert_stays_closed(connection, directory):
    assert connection.is_closed
    assert not connection.connected
    Broker(data=directory).close()  # raises if the directory is locked


def test_every_url_is_tried_before_the_first_delay(real_broker, proxy, options):
    declare(real_broker)
    delays = []
    with Proxy(proxy.target) as second, Proxy(proxy.target) as third:
        proxy.refusing = second.refusing = third.refusing = True
        urls = [proxy.url(), second.url(), third.url()]
        with Connection(urls, transport_options=options) as connection:
            now = [0.0]

            def sleep(seconds):
                delays.append(seconds)
                now[0] += seconds
                third.refusing = now[0] < 3000

            connection.sleep, connection.buffer.clock.monotonic = sleep, lambda: now[0]
            connection.Producer().publish(b"1", routing_key="q")
            connection.wait_for_confirms()
    assert [each for each in delays if each] == [1000, 2000]
    assert bodies(real_broker) == [b"1"]


def test_a_returned_message_reaches_the_channel_that_published_it(proxy, scheme, options):
    returned = []
    with Connection(proxy.url(scheme), transport_options=options) as connection:
        channels = {name: connection.channel() for name in ("first", "second")}
        for name, channel in channels.items():
            channel.events["basic_return"].add(
                lambda _, __, key, ___, name=name: returned.append((name, key))
            )
        without_callback = connection.channel()
        for name, channel in channels.items():
            channel.publish("", name, b"x", mandatory=True)
        connection.wait_for_confirms(TIMEOUT)
        channels["first"].confirm_select()

        def publish_and_wait():
            without_callback.publish("", "third", b"x", mandatory=True)
            connection.wait_for_confirms(TIMEOUT)

        with pytest.raises(MessageReturned):
            publish_and_wait()
    assert returned == [("first", "first"), ("second", "second")]


def test_an_adopted_message_is_returned_to_a_channel_with_a_callback(proxy, directory):
    options, returned = {"buffer": {"directory": str(directory)}, **LONG_DELAYS}, []
    proxy.refusing = True
    with Connection(proxy.url(), transport_options=options) as connection:
        connection.Producer().publish(b"x", routing_key="nowhere", mandatory=True)
    with Connection(proxy.url(), transport_options=options) as connection:
        connection.default_channel.events["basic_return"].add(lambda *each: returned.append(each))
        proxy.refusing = False
        connection.connect().wait_for_confirms(TIMEOUT)
        assert (len(returned), len(connection.buffer)) == (1, 0)


@pytest.mark.parametrize("offline", [False, True], ids=["online", "offline"])
@pytest.mark.parametrize(
    "call",
    [
        lambda producer: producer.publish(b"2", routing_key="q"),
        lambda producer: producer.publish(b"2", routing_key="q", declare=[Queue("q")]),
        lambda producer: producer.channel.wait_for_confirms(timeout=TIMEOUT),
    ],
    ids=["publish", "declare", "wait"],
)
def test_an_earlier_channel_does_not_reopen_a_closed_connection(
    real_broker, proxy, options, directory, offline, call
):
    declare(real_broker)
    proxy.refusing = offline
    connection = Connection(proxy.url(), transport_options={**options, "interval_start": 0})
    producer = connection.Producer()
    producer.publish(b"1", routing_key="q")
    connection.connect_timeout = 0.01 if offline else TIMEOUT
    close_discarding(connection)
    proxy.refusing = False
    with pytest.raises(RecoverableConnectionError):
        call(producer)
    assert_stays_closed(connection, directory)


def test_closing_ends_another_threads_flush(proxy, options, directory):
    proxy.refusing = True
    connection = Connection(proxy.url(), transport_options=options)
    connection.Producer().publish(b"1", routing_key="q")

    def close_in_another_thread(_seconds):
        del connection.sleep
        connection.connect_timeout = 0.01
        closing = threading.Thread(target=close_discarding, args=(connection,))
        closing.start()
        closing.join(TIMEOUT)
        proxy.refusing = False

    connection.sleep = close_in_another_thread
    with pytest.raises(RecoverableConnectionError, match="closed"):
        connection.wait_for_confirms()
    assert_stays_closed(connection, directory)


def test_closing_during_a_publish_reopens_nothing(real_broker, proxy, options, directory):
    declare(real_broker)
    connection = Connection(proxy.url(), transport_options=options)
    channel = connection.default_channel

    def close_as_a_signal_handler_would():
        connection.close()
        return 0.0

    connection.buffer.clock.time = close_as_a_signal_handler_would
    with pytest.raises(RecoverableConnectionError):
        channel.publish("", "q", b"1", {"expiration": "60000"})
    assert_stays_closed(connection, directory)


@pytest.mark.integration
def test_inspecting_a_closed_outbox_leaves_it_closed_and_reusable(real_broker, proxy, directory):
    declare(real_broker)
    proxy.refusing = True
    connection = Connection(proxy.url(), transport_options={"buffer": {"directory": directory}})
    connection.Producer().publish(b"1", routing_key="q")
    connection.close()
    assert (len(connection.buffer), connection.buffer.refused) == (1, [])
    assert_stays_closed(connection, directory)
    proxy.refusing = False
    with connection:
        connection.Producer().publish(b"2", routing_key="q")
        connection.wait_for_confirms(TIMEOUT)
    assert bodies(real_broker) == [b"1", b"2"]


@pytest.mark.integration
@pytest.mark.parametrize("returned_body", [b"x", b"other"])
def test_of_two_messages_with_one_id_the_returned_one_stays(
    proxy, scheme, directory, returned_body
):
    options = {"buffer": {"directory": str(directory)}}
    with Connection(proxy.url(scheme), transport_options=options) as connection:
        channel = connection.default_channel
        channel.declare_queue("q")
        channel.bind_queue("q", "amq.match", "", {"routed": True})
        proxy.refusing = True
        connection.collect()
        channel.publish("amq.match", "", b"x", {"message_id": "m", "headers": {"routed": True}})
        channel.publish("amq.match", "", returned_body, {"message_id": "m"})
        proxy.refusing = False
        connection.wait_for_confirms(TIMEOUT)
        [refused] = connection.buffer.refused
        assert (refused.body, refused.properties) == (returned_body, {"message_id": "m"})


def test_closing_ends_a_publish_that_waits_for_a_silent_broker(real_broker, proxy, options):
    declare(real_broker)
    options = {**options, "confirm_window": 1}
    connection = Connection(proxy.url(), connect_timeout=TIMEOUT, transport_options=options)
    channel = connection.channel()
    channel.publish("", "q", b"0")  # opens the confirm channel
    connection.connect_timeout = 0.01  # how long `close` waits for confirms
    proxy.discarding = True
    publisher = threading.Thread(target=channel.publish, args=("", "q", b"1"), daemon=True)
    closer = threading.Thread(target=close_discarding, args=(connection,), daemon=True)
    lifecycle = connection._engine.lifecycle
    publisher.start()
    wait_until(lambda: connection.buffer._sender.in_flight)
    closer.start()
    wait_until(lambda: lifecycle.closed)
    proxy.cut_and_resume()  # only to shorten the wait for `connection.close-ok`
    for thread in (closer, publisher):
        thread.join(TIMEOUT)
        assert not thread.is_alive()
    assert connection.is_closed


@pytest.mark.integration
def test_a_full_confirm_window_does_not_extend_the_timeout_of_a_wait(
    real_broker, proxy, options, monkeypatch
):
    declare(real_broker)
    options = {**options, "confirm_window": 2, "interval_max": 0}
    with Connection(proxy.url(), transport_options=options) as connection:
        proxy.refusing = True
        for number in range(5):
            connection.Producer().publish(b"%d" % number, routing_key="q")
        proxy.refusing = False
        publish = ProtocolChannel.publish

        def publish_to_a_silent_broker(*arguments):
            proxy.discarding = True
            return publish(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(ProtocolChannel, "publish", publish_to_a_silent_broker)
            with pytest.raises(TimeoutError, match="5 messages"):
                connection.wait_for_confirms(0.3)
        proxy.cut_and_resume()
        connection.wait_for_confirms(TIMEOUT)
    assert bodies(real_broker) == [b"0", b"1", b"2", b"3", b"4"]
