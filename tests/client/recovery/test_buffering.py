"""The publish buffer: no accepted message is lost before it is confirmed."""

from __future__ import annotations

import math
import threading
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.model.flow_control import DISK, MEMORY
from minibroker_client import Connection, Exchange, Queue
from minibroker_client.exceptions import MessageNacked, NotFound
from minibroker_client.outbox.buffer import BLOCKED_TIMEOUT

from ...support.proxy import Proxy
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from minibroker import Broker

NO_DELAYS = {"interval_start": 0, "interval_step": 0, "interval_max": 0}


def options(**buffer: Any) -> dict[str, Any]:
    return {"buffer": buffer or True, **NO_DELAYS}


def take_messages(broker: Broker, queue: str = "q") -> list[tuple[str, bytes]]:
    """Remove a queue's messages, and return their message IDs and bodies."""
    channel = broker.connect().channel()
    found: list[tuple[str, bytes]] = []
    while (got := channel.get(queue, no_ack=True)) is not None:
        message = got.entry.message
        found.append((str(message.properties.message_id), message.body))
    return found


@pytest.fixture
def durable(real_broker: Broker) -> Broker:
    """Return the broker after declaring the durable queue `q`."""
    real_broker.connect().channel().declare_queue("q", durable=True)
    return real_broker


def check_nothing_lost(found: list[tuple[str, bytes]], bodies: list[bytes]) -> None:
    """Assert that all bodies arrived, and that duplicates share a message ID."""
    ids: dict[bytes, set[str]] = {}
    for message_id, body in found:
        ids.setdefault(body, set()).add(message_id)
    assert set(ids) == set(bodies)
    assert all(len(each) == 1 for each in ids.values())
    assert len(set.union(*ids.values())) == len(bodies)


@pytest.mark.sample(3)
@pytest.mark.integration
@pytest.mark.parametrize(
    ("side", "after"),
    [
        *(("client", after) for after in (1, 3, 7, 8, 20, 60, 150, 400, 900, 2000, 5000)),
        *(("broker", after) for after in (1, 3, 7, 8, 20, 60, 100)),
    ],
)
def test_a_connection_that_is_cut_anywhere_loses_nothing(
    proxy: Proxy, scheme: str, durable: Broker, side: str, after: int
) -> None:
    bodies = [b"%d" % number for number in range(60)]
    with Connection(proxy.url(scheme), transport_options=options()) as connection:
        producer = connection.Producer()
        producer.publish(bodies[0], routing_key="q")
        if side == "client":
            proxy.cut_after = after
        else:
            proxy.cut_after_broker_bytes = after
        for body in bodies[1:]:
            producer.publish(body, routing_key="q")
        connection.wait_for_confirms(timeout=TIMEOUT)
    if after <= (2000 if side == "client" else 7):
        assert proxy.accepted > 1, "the connection was never cut"
    check_nothing_lost(take_messages(durable), bodies)


@pytest.mark.parametrize("is_offline", [False, True])
def test_publish_with_declare_does_not_fail_on_a_lost_connection(
    proxy: Proxy, scheme: str, real_broker: Broker, is_offline: bool
) -> None:
    with Connection(proxy.url(scheme), transport_options=options()) as connection:
        producer = connection.Producer(exchange=Exchange("e", "topic"))
        for number in range(4):
            queue = Queue(f"q{number}", producer.exchange, routing_key="k")
            producer.publish(b"%d" % number, routing_key="k", declare=[queue])
            proxy.refusing = is_offline
            proxy.cut()
        proxy.refusing = False
        connection.wait_for_confirms(timeout=TIMEOUT)
    assert {body for _, body in take_messages(real_broker, "q0")} == {b"0", b"1", b"2", b"3"}
    assert b"3" in {body for _, body in take_messages(real_broker, "q3")}


def test_a_full_buffer_waits_for_confirms_while_connected(
    proxy: Proxy, scheme: str, durable: Broker
) -> None:
    limited = options(max_messages=7)
    with Connection(proxy.url(scheme), transport_options=limited) as connection:
        producer = connection.Producer()
        for number in range(100):
            producer.publish(b"%d" % number, routing_key="q")
    assert [body for _, body in take_messages(durable)] == [b"%d" % number for number in range(100)]


def test_a_blocking_broker_stalls_no_publisher_and_gets_messages_in_order(
    proxy: Proxy, scheme: str, durable: Broker
) -> None:
    with Connection(proxy.url(scheme), transport_options=options()) as connection:
        producer = connection.Producer()
        producer.publish(b"0", routing_key="q")
        connection.wait_for_confirms(timeout=TIMEOUT)
        with durable._lock:
            durable._model.flow_control.block(MEMORY, lambda: "for the test")
        connection.default_channel.declare_queue("q", passive=True)  # reads connection.blocked
        for number in range(1, 5):
            producer.publish(b"%d" % number, routing_key="q")
        with pytest.raises(TimeoutError, match="4 messages"):
            connection.wait_for_confirms(timeout=0.01)
        with durable._lock:
            durable._model.flow_control.unblock(MEMORY)
        connection.wait_for_confirms(timeout=TIMEOUT)
    assert [body for _, body in take_messages(durable)] == [b"0", b"1", b"2", b"3", b"4"]


def test_a_permanently_blocked_broker_is_retried_after_a_delay(durable: Broker) -> None:
    gate, slept = durable._model.flow_control, list[float]()

    def sleep(seconds: float) -> None:
        slept.append(seconds)
        if len(slept) == 3:
            with durable._lock:
                gate.unblock(DISK)

    with Connection(durable, transport_options=options()) as connection:
        connection.sleep = sleep
        with durable._lock:
            gate.block(DISK, lambda: "for the test", permanent=True)
        connection.Producer().publish(b"1", routing_key="q")
        assert slept == []
        connection.wait_for_confirms(timeout=TIMEOUT)
    assert slept == [BLOCKED_TIMEOUT] * 3
    assert [body for _, body in take_messages(durable)] == [b"1"]


def test_a_thread_that_waits_for_the_broker_does_not_hold_up_one_that_publishes(
    proxy: Proxy, scheme: str, durable: Broker
) -> None:
    proxy.refusing = True
    waits, published = threading.Event(), threading.Event()

    def sleep(_: float) -> None:
        waits.set()
        assert published.wait(TIMEOUT)

    with Connection(proxy.url(scheme), transport_options=options()) as connection:
        producer = connection.Producer()
        producer.publish(b"1", routing_key="q")
        connection.sleep = sleep
        consuming = threading.Thread(
            target=connection.ensure_connection, kwargs={"interval_start": 1, "interval_max": 1}
        )
        consuming.start()
        assert waits.wait(TIMEOUT)
        producer.publish(b"2", routing_key="q")
        proxy.refusing = False
        published.set()
        consuming.join()
        connection.wait_for_confirms(timeout=TIMEOUT)
    assert [body for _, body in take_messages(durable)] == [b"1", b"2"]


def test_a_nacked_message_is_reported_and_discarded(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    full: dict[str, Any] = {"x-max-length": 1, "x-overflow": "reject-publish"}
    real_broker.connect().channel().declare_queue("q", durable=True, arguments=full)
    with Connection(proxy.url(scheme), transport_options=options()) as connection:
        producer = connection.Producer()
        producer.publish(b"1", routing_key="q")
        producer.publish(b"2", routing_key="q")
        with pytest.raises(MessageNacked, match="rejected 1 messages.*routing key 'q'"):
            connection.wait_for_confirms(timeout=TIMEOUT)
        connection.wait_for_confirms(timeout=TIMEOUT)
    assert [body for _, body in take_messages(real_broker)] == [b"1"]


def test_a_message_that_closes_the_channel_is_isolated_and_the_rest_arrive(
    proxy: Proxy, scheme: str, durable: Broker
) -> None:
    bodies = [b"%d" % number for number in range(10)]
    with Connection(proxy.url(scheme), transport_options=options()) as connection:
        producer = connection.Producer()
        errors = 0
        for number, body in enumerate(bodies):
            exchange = "nowhere" if number == 4 else ""
            try:
                producer.publish(body, exchange=exchange, routing_key="q")
            except NotFound:
                errors += 1
        try:
            connection.wait_for_confirms(timeout=TIMEOUT)
        except NotFound:
            errors += 1
        connection.wait_for_confirms(timeout=TIMEOUT)
    assert errors == 1
    check_nothing_lost(take_messages(durable), [body for body in bodies if body != b"4"])


def test_calls_that_need_the_broker_raise_during_an_outage(proxy: Proxy, scheme: str) -> None:
    proxy.refusing = True
    with Connection(proxy.url(scheme), transport_options=options()) as connection:
        channel = connection.default_channel
        for call in (
            lambda: channel.get("q"),
            channel.declare_queue,
            lambda: channel.declare_queue("q", passive=True),
            lambda: channel.declare_exchange("e", passive=True),
            lambda: channel.ack(1),
        ):
            with pytest.raises(connection.recoverable_connection_errors, match="unreachable"):
                call()


def test_offline_declarations_and_consumers_take_effect_on_connect(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    got: list[Any] = []
    proxy.refusing = True
    queue = Queue("q", durable=False)
    with Connection(proxy.url(scheme), transport_options=options()) as connection:
        consumer = connection.Consumer(queue, callbacks=[lambda body, _: got.append(body)])
        consumer.consume()
        connection.Producer().publish("hello", routing_key="q")
        proxy.refusing = False
        connection.wait_for_confirms(timeout=TIMEOUT)
        while not got:
            connection.drain_events(timeout=TIMEOUT)
    assert got == ["hello"]


@pytest.mark.parametrize("is_offline", [False, True])
def test_an_unsendable_message_is_rejected_immediately_and_not_stored(
    proxy: Proxy, scheme: str, durable: Broker, is_offline: bool
) -> None:
    proxy.refusing = is_offline
    headers = {"a": [1]}
    with Connection(proxy.url(scheme), transport_options=options()) as connection:
        producer = connection.Producer()
        for wrong in (
            {"routing_key": "q" * 256},
            {"routing_key": "q", "headers": {"a": {1}}},
            {"routing_key": "q", "priority": 256},
        ):
            with pytest.raises((TypeError, ValueError)):
                producer.publish(b"x", **wrong)
        connection.default_channel.publish("", "q", b"kept", {"headers": headers})
        headers["a"] = [2]
        proxy.refusing = False
        connection.wait_for_confirms(timeout=TIMEOUT)
    assert [body for _, body in take_messages(durable)] == [b"kept"]


@pytest.mark.parametrize("on_disk", [False, True])
def test_headers_that_turn_out_too_long_hold_up_no_other_message(
    proxy: Proxy, durable: Broker, tmp_path: Path, on_disk: bool
) -> None:
    proxy.refusing = True
    kept = options(directory=str(tmp_path)) if on_disk else options()
    with Connection(proxy.url(), transport_options=kept) as connection:
        producer = connection.Producer(routing_key="q")
        producer.publish(b"long", headers={"a": "x" * 200_000})
        producer.publish(b"short")
        proxy.refusing = False
        with pytest.raises(ValueError, match="headers"):
            connection.wait_for_confirms(timeout=TIMEOUT)
    assert [body for _, body in take_messages(durable)] == [b"short"]


def test_closing_raises_no_rejection_and_releases_the_outbox(
    proxy: Proxy, durable: Broker, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    proxy.refusing = True
    with Connection(proxy.url(), transport_options=options(directory=str(tmp_path))) as connection:
        connection.Producer().publish(b"long", "q", headers={"a": "x" * 200_000})
        proxy.refusing = False
        connection.connect()
    assert "closing the connection with unconfirmed messages: properties" in caplog.text
    assert not connection.connected


def test_too_long_headers_for_an_exchange_that_was_missing_hold_up_no_other_message(
    proxy: Proxy, durable: Broker, tmp_path: Path
) -> None:
    proxy.refusing = True
    kept = {**options(directory=str(tmp_path)), "confirm_window": 1}
    with Connection(proxy.url(), transport_options=kept) as connection:
        producer = connection.Producer(routing_key="q")
        for headers in ({}, {"a": "x" * 200_000}, {}):
            producer.publish(b"", exchange="late", headers=headers)
        proxy.refusing = False
        with pytest.raises(NotFound):
            connection.wait_for_confirms(timeout=TIMEOUT)
        producer.publish(b"", declare=[Queue("q", Exchange("late"), "q")])
        connection.wait_for_confirms(timeout=TIMEOUT)
    assert len(take_messages(durable)) == 3


@pytest.mark.integration
def test_a_header_that_would_end_the_connection_to_a_rabbitmq_holds_up_no_other_message(
    name: Callable[[str], str], tmp_path: Path
) -> None:
    kept = options(directory=str(tmp_path / "outbox"))
    with (
        Proxy(shared_server("rabbitmq").port) as proxy,
        Connection(proxy.url(), transport_options=kept) as own,
    ):
        proxy.refusing = True
        for value in (math.nan, math.inf, 1.0):
            own.SimpleQueue(name("q")).put(value, headers={"celsius": value})
        proxy.refusing = False
        with pytest.raises(ValueError, match="celsius"):
            own.wait_for_confirms(timeout=TIMEOUT)
        assert own.buffer is not None
        assert len(own.buffer.refused) == 2
        assert own.SimpleQueue(name("q")).get(timeout=TIMEOUT).payload == 1.0
