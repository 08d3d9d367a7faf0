"""`settle` waits for the consumers that a fault has disconnected."""

from __future__ import annotations

import asyncio

import pytest

from minibroker.common.advice import UsageWarning
from minibroker.errors import AMQPError
from minibroker.testing import NotSettled, TestBroker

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


@pytest.fixture
def strict():
    with TestBroker(strict=True) as broker:
        yield broker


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
def test_settle_waits_until_the_consumer_is_back(strict, inject):
    inject(strict, consume(strict))
    with pytest.raises(NotSettled, match=f"(?s){MISSING}.*wait_for_reconnect=False"):
        strict.settle(0)
    with pytest.raises(NotSettled, match=MISSING):
        asyncio.run(strict.settle_async(0))
    strict.settle(0, wait_for_reconnect=False)
    channels = []
    strict.settle(drive=lambda: channels.append(consume(strict)))
    (channel,) = channels
    channel.close()
    strict.settle(0)


def test_without_strict_mode_the_timeout_is_a_single_warning(broker):
    consume(broker)
    broker.faults.now().abort()
    with pytest.warns(UsageWarning, match=MISSING) as caught:
        broker.settle(0)
    assert caught[0].filename == __file__
    broker.settle(0)


def test_other_reasons_still_raise(broker):
    consume(broker)
    broker.faults.now().abort()
    with pytest.raises(NotSettled, match="queue 'other' has no consumer"):
        broker.settle(0, consumed=["other"])


def test_competing_consumer_takes_over_except_on_a_stream(strict):
    strict.faults.now((consume(strict), consume(strict))[0].connection).abort()
    strict.settle(0)
    stream = {"durable": True, "arguments": {"x-queue-type": "stream"}}
    first, _ = consume(strict, "log", **stream), consume(strict, "log", **stream)
    strict.faults.now(first.connection).abort()
    with pytest.raises(NotSettled, match="disconnected from queue 'log'"):
        strict.settle(0)


def test_temporary_queue_may_have_a_new_name(strict):
    consume(strict, "", exclusive=True)
    strict.faults.now().abort()
    consume(strict)
    with pytest.raises(NotSettled, match=r"disconnected from queue 'amq\.gen-"):
        strict.settle(0)
    consume(strict, "", exclusive=True)
    strict.settle(0)


def test_nothing_is_awaited_while_killed_after_a_reset_or_in_another_vhost(strict):
    consume(strict)
    strict.kill()
    strict.settle(0)
    strict.restart()
    strict.at("other").settle(0)
    strict.empty(0)
    with pytest.raises(NotSettled, match=MISSING):
        strict.settle(0)
    strict.reset()
    strict.settle(0)
