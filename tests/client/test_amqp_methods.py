"""The Kombu and py-amqp method names and signatures on `Channel`."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Channel, Message, Queue
from minibroker_client.exceptions import NotFound, NotImplementedByBroker

if TYPE_CHECKING:
    from minibroker_client import Connection

amqp = pytest.importorskip("amqp")

METHODS = [
    name for name in dir(amqp.Channel)
    if name.startswith(("basic_", "confirm_", "exchange_", "queue_", "tx_")) or name == "flow"
]  # fmt: skip
PY_AMQP_ONLY = {"argsig", "args", "kwargs"}


@pytest.mark.parametrize("name", [name for name in METHODS if name != "basic_publish_confirm"])
def test_arguments_are_in_the_same_order_as_in_py_amqp(name: str) -> None:
    theirs = inspect.signature(getattr(amqp.Channel, name)).parameters
    ours = inspect.signature(getattr(Channel, name)).parameters
    assert list(ours) == [each for each in theirs if each not in PY_AMQP_ONLY]


def test_a_message_goes_from_exchange_to_queue(connection: Connection) -> None:
    with connection.channel() as channel:
        channel.exchange_declare("e", "topic", False, True, False)
        declared = channel.queue_declare("q", durable=True, auto_delete=False)
        assert (declared.queue, declared.message_count, declared.consumer_count) == ("q", 0, 0)
        channel.queue_bind("q", "e", "a.*")
        message = channel.prepare_message(
            "text", 3, "text/plain", "utf-8", {"a": 1}, {"correlation_id": "7"}
        )
        channel.basic_publish(message, "e", "a.b")
        got = channel.basic_get("q")
        assert got is not None
        assert channel.message_to_python(got) is got
        assert (got.payload, got.headers, got.properties["priority"]) == ("text", {"a": 1}, 3)
        assert (got.content_type, got.properties["correlation_id"]) == ("text/plain", "7")
        channel.basic_ack(got.delivery_tag or 0)
        channel.queue_unbind("q", "e", "a.*")
        channel.basic_publish(message, "e", "a.b")
        assert channel.queue_purge("q") == 0
        assert channel.queue_delete("q", if_empty=True) == 0
        channel.exchange_delete("e")
    assert channel.closed


def test_a_message_of_py_amqp_can_be_published(channel: Channel) -> None:
    channel.queue_declare("q")
    theirs = amqp.Message("body", application_headers={"a": 1}, content_type="text/plain", type="t")
    channel.basic_publish(theirs, routing_key="q")
    got = channel.basic_get("q", no_ack=True)
    assert got is not None
    assert (got.payload, got.headers, got.properties["type"]) == ("body", {"a": 1}, "t")


def test_a_callback_gets_messages(connection: Connection, channel: Channel) -> None:
    got: list[Message] = []
    channel.queue_declare("q", auto_delete=False)
    channel.basic_qos(0, 1, False)
    tag = channel.basic_consume("q", "me", callback=got.append)
    assert tag == "me"
    for body in (b"1", b"2"):
        channel.basic_publish(channel.prepare_message(body), "", "q")
    connection.drain_events(timeout=0)
    with pytest.raises(TimeoutError):
        connection.drain_events(timeout=0)
    got[0].channel.basic_reject(got[0].delivery_tag, requeue=False)
    connection.drain_events(timeout=0)
    assert [each.body for each in got] == [b"1", b"2"]
    channel.basic_cancel("me")
    channel.basic_recover()
    assert channel.queue_purge("q") == 1


def test_exchanges_are_bound_to_exchanges(channel: Channel) -> None:
    for name in ("a", "b"):
        channel.exchange_declare(name, "fanout", auto_delete=False)
    queue = channel.queue_declare("", exclusive=True).queue
    channel.queue_bind(queue, "b")
    channel.exchange_bind("b", "a")
    channel.basic_publish(channel.prepare_message(b"1"), "a")
    channel.exchange_unbind("b", "a")
    channel.basic_publish(channel.prepare_message(b"2"), "a")
    assert channel.queue_purge(queue) == 1


def test_options_of_a_queue_are_written_as_its_arguments(channel: Channel) -> None:
    prepared = channel.prepare_queue_arguments(
        {"x-a": 1}, expires=2, message_ttl=0.5, max_length=None
    )
    assert prepared == {"x-a": 1, "x-expires": 2000, "x-message-ttl": 500}
    with pytest.raises(TypeError, match="max_lenght"):
        channel.prepare_queue_arguments(None, max_lenght=1)


def test_features_that_rabbitmq_lacks_raise_an_error(channel: Channel) -> None:
    channel.flow(True)
    with pytest.raises(NotImplementedByBroker):
        channel.flow(False)
    with pytest.raises(NotImplementedError):
        channel.basic_publish(channel.prepare_message(b"1"), immediate=True)
    with pytest.raises(NotImplementedError):
        channel.basic_consume("q", no_local=True)


def test_with_block_returns_a_channel_to_its_pool(connection: Connection) -> None:
    with connection.ChannelPool(limit=1) as pool:
        with pool.acquire() as channel, pytest.raises(NotFound):
            Queue("nowhere", channel=channel).get()
        with pool.acquire():
            pass


def test_is_open_is_false_after_close(channel: Channel) -> None:
    assert channel.is_open
    channel.close()
    assert not channel.is_open
