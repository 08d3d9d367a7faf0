"""`settle` waits for the consumers that a fault has disconnected."""

from __future__ import annotations

import asyncio

import pytest

from minibroker.errors import AMQPError
from minibroker.testing import NotSettled

from ..vhosts import new_vhost

MISSING = "was disconnected from queue 'q' by a fault and has not reconnected"


def consume(broker, queue="q", **declaration):
    channel = broker.connect().channel()
    channel.qos(10)
    channel.consume(channel.declare_queue(queue, **declaration or {"durable": True}).queue)
    return channel


def at_declare(action, *arguments):
    def inject(broker, channel):
        getattr(broker.faults.after(declare=1), action)(*arguments)
        with pytest.raises(AMQPError):
            channel.declare_queue("other")
        channel.close()  # as a server or a client library does after the error

    return inject


@pytest.mark.parametrize(
    "inject",
    [
        at_declare("abort"),
        at_declare("close_connection"),
        at_declare("close_channel", 406),
        lambda broker, _: broker.faults.now().abort(),
        lambda broker, _: broker.faults.now().close_connection(),
        lambda broker, _: broker.restart(),
    ],
)
def test_settle_waits_until_the_consumer_is_back(broker, inject):
    inject(broker, consume(broker))
    with pytest.raises(NotSettled, match=f"(?s){MISSING}.*wait_for_reconnect=False"):
        broker.settle(0)
    with pytest.raises(NotSettled, match=MISSING):
        asyncio.run(broker.settle_async(0))
    broker.settle(0, wait_for_reconnect=False)
    channels = []
    broker.settle(drive=lambda: channels.append(consume(broker)))
    (channel,) = channels
    channel.close()
    broker.settle(0)


def test_other_reasons_still_raise(broker):
    consume(broker)
    broker.faults.now().abort()
    with pytest.raises(NotSettled, match="queue 'other' has no consumer"):
        broker.settle(0, consumed=["other"])


def test_competing_consumer_takes_over_except_on_a_stream(broker):
    broker.faults.now((consume(broker), consume(broker))[0].connection).abort()
    broker.settle(0)
    stream = {"durable": True, "arguments": {"x-queue-type": "stream"}}
    first, _ = consume(broker, "log", **stream), consume(broker, "log", **stream)
    broker.faults.now(first.connection).abort()
    with pytest.raises(NotSettled, match="disconnected from queue 'log'"):
        broker.settle(0)


def test_temporary_queue_may_have_a_new_name(broker):
    consume(broker, "", exclusive=True)
    broker.faults.now().abort()
    consume(broker)
    with pytest.raises(NotSettled, match=r"disconnected from queue 'amq\.gen-"):
        broker.settle(0)
    consume(broker, "", exclusive=True)
    broker.settle(0)


def test_nothing_is_awaited_while_killed_after_a_reset_or_in_another_vhost(broker):
    consume(broker)
    broker.kill()
    broker.settle(0)
    broker.restart()
    new_vhost(broker, "other").settle(0)
    broker.empty(0)
    with pytest.raises(NotSettled, match=MISSING):
        broker.settle(0)
    broker.reset()
    broker.settle(0)
