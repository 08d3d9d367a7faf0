"""Publishing: confirms, returns, transactions, and a blocked broker."""

from __future__ import annotations

import threading
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker.kombu import use

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker.testing import TestBroker

kombu: Any = import_module("kombu")
exceptions: Any = import_module("amqp.exceptions")


@pytest.fixture
def confirming(default_broker: TestBroker) -> Iterator[Any]:
    options = {"confirm_publish": True}
    with kombu.Connection("minibroker://", transport_options=options) as instance:
        yield instance


def message(channel: Any, body: str = "1") -> Any:
    return channel.prepare_message(body)


def test_a_publish_is_confirmed_before_it_returns(confirming: Any) -> None:
    channel = confirming.channel()
    channel.queue_declare("q")
    channel.basic_publish(message(channel), "", "q")
    assert channel.inner._confirm_mode
    assert channel.queue_declare("q", passive=True).message_count == 1
    with pytest.raises(TimeoutError):
        confirming.drain_events(timeout=0)  # the confirm was already processed


def test_a_publish_that_a_full_queue_refuses_raises(confirming: Any) -> None:
    channel = confirming.channel()
    full = {"x-max-length": 1, "x-overflow": "reject-publish"}
    channel.queue_declare("q", arguments=full)
    channel.basic_publish(message(channel), "", "q")
    with pytest.raises(exceptions.MessageNacked):
        channel.basic_publish(message(channel), "", "q")
    assert isinstance(exceptions.MessageNacked(), confirming.recoverable_connection_errors)


def test_confirms_are_awaited_on_a_channel_that_was_opened_again(confirming: Any) -> None:
    channel = confirming.channel()
    with pytest.raises(exceptions.NotFound):
        channel.basic_publish(message(channel), "nowhere", "q")
    channel.queue_declare("q")
    channel.basic_publish(message(channel), "", "q")
    assert channel.queue_declare("q", passive=True).message_count == 1


def test_deliveries_during_a_confirm_wait_are_kept_for_later(confirming: Any) -> None:
    channel = confirming.channel()
    got: list[Any] = []
    channel.queue_declare("q")
    channel.basic_consume("q", callback=got.append)
    for body in "123":
        channel.basic_publish(message(channel, body), "", "q")
    assert got == []
    for _ in range(3):
        confirming.drain_events(timeout=0)
    assert [each.body for each in got] == ["1", "2", "3"]


def test_confirm_handled_by_another_thread_is_not_missed(confirming: Any) -> None:
    channel = confirming.channel()
    channel.queue_declare("q")
    end = threading.Event()

    def drain() -> None:
        while not end.is_set():
            with suppress(TimeoutError):
                confirming.drain_events(timeout=0.01)

    other = threading.Thread(target=drain)
    other.start()
    try:
        for _ in range(200):
            channel.basic_publish(message(channel), "", "q", confirm_timeout=20)
    finally:
        end.set()
        other.join()
    assert channel.queue_declare("q", passive=True).message_count == 200


def test_confirm_waits_for_storage(tmp_path: Any) -> None:
    with Broker(data=tmp_path / "log") as durable, use(durable, "durable"):
        options = {"confirm_publish": True}
        with kombu.Connection("minibroker://durable", transport_options=options) as connection:
            connection.SimpleQueue("q").put("kept")
    with (
        Broker(data=tmp_path / "log") as again,
        use(again, "durable"),
        kombu.Connection("minibroker://durable") as connection,
    ):
        assert connection.SimpleQueue("q").get(timeout=5).payload == "kept"


def test_callbacks_receive_acks_and_nacks(connection: Any, channel: Any) -> None:
    channel.confirm_select()
    notifications: list[Any] = []
    channel.events["basic_ack"].add(lambda *what: notifications.append(("ack", *what)))
    channel.events["basic_nack"].add(lambda *what: notifications.append(("nack", *what)))
    full = {"x-max-length": 1, "x-overflow": "reject-publish"}
    channel.queue_declare("q", arguments=full)
    for _ in range(2):
        channel.basic_publish(message(channel), "", "q")
        connection.drain_events(timeout=0)
    assert notifications == [("ack", 1, False), ("nack", 2, False)]


def test_unroutable_mandatory_message_is_returned(connection: Any) -> None:
    returned: list[Any] = []
    producer = kombu.Producer(connection, on_return=lambda *what: returned.append(what))
    producer.publish("lost", exchange="amq.direct", routing_key="nowhere", mandatory=True)
    connection.drain_events(timeout=0)
    (error, exchange, routing_key, back) = returned[0]
    assert (error.reply_code, error.reply_text) == (312, "NO_ROUTE")
    assert (exchange, routing_key, back.body) == ("amq.direct", "nowhere", "lost")


def test_return_without_a_callback_raises(connection: Any, confirming: Any) -> None:
    channel = connection.channel()
    channel.basic_publish(message(channel), "", "nowhere", mandatory=True)
    with pytest.raises(exceptions.ChannelError, match="NO_ROUTE"):
        connection.drain_events(timeout=0)
    with pytest.raises(exceptions.ChannelError, match="NO_ROUTE"):
        confirming.channel().basic_publish(message(channel), "", "nowhere", mandatory=True)


def test_a_transaction_is_all_or_nothing(channel: Any) -> None:
    channel.queue_declare("q")
    channel.tx_select()
    channel.basic_publish(message(channel), "", "q")
    channel.tx_rollback()
    channel.basic_publish(message(channel), "", "q")
    channel.basic_publish(message(channel), "", "q")
    assert channel.queue_declare("q", passive=True).message_count == 0
    channel.tx_commit()
    assert channel.queue_declare("q", passive=True).message_count == 2


def test_publish_times_out_during_a_memory_alarm() -> None:
    with (
        Broker(memory_limit=100) as small,
        use(small),
        kombu.Connection("minibroker://") as connection,
    ):
        channel = connection.channel()
        channel.queue_declare("q")
        channel.basic_publish(message(channel, "x" * 1000), "", "q")
        with pytest.raises(exceptions.RecoverableConnectionError, match="timed out"):
            channel.basic_publish(message(channel), "", "q", timeout=0.001)
        channel.queue_purge("q")
        channel.basic_publish(message(channel), "", "q", timeout=0.001)


@pytest.mark.parametrize("kind", ["connection", "confirming"])
def test_immediate_is_refused_and_ends_the_connection(
    request: pytest.FixtureRequest, kind: str
) -> None:
    connection = request.getfixturevalue(kind)
    channel = connection.channel()
    with pytest.raises(exceptions.AMQPNotImplementedError):
        channel.basic_publish(message(channel), "", "q", immediate=True)
    assert not connection.connected
