"""An interrupted call to a `Broker` that is used directly has happened wholly or not at all."""

from functools import partial

import pytest

from .brokers import JSON, cases, trial_on
from .sweep import sweep

CALLS = {}


def everyday(function):
    CALLS[function.__name__] = function
    return function


@everyday
def publish(broker, channel):
    return partial(channel.publish, "all", "", b"new", JSON)


@everyday
def publish_and_sync(broker, channel):
    channel.publish("", "a", b"new", JSON)
    return broker.sync


@everyday
def get(broker, channel):
    return partial(channel.get, "a")


@everyday
def ack(broker, channel):
    return partial(channel.ack, channel.get("a").entry.tag)


@everyday
def nack_several(broker, channel):
    channel.get("a")
    return partial(channel.nack, channel.get("a").entry.tag, True, False)


@everyday
def consume(broker, channel):
    channel.qos(prefetch_count=2)
    return partial(channel.consume, "a")


@everyday
def commit(broker, channel):
    channel.tx_select()
    channel.ack(channel.get("a").entry.tag)
    channel.publish("all", "", b"new", JSON)
    return channel.tx_commit, channel.tx_rollback


@everyday
def close_channel(broker, channel):
    channel.consume("a")
    return channel.close


@everyday
def close_connection(broker, channel):
    channel.declare_queue("own", exclusive=True)
    channel.consume("a")
    return channel.connection.close


@everyday
def set_policy(broker, channel):
    return partial(broker.set_policy, "short", "^a$", {"max-length": 1}), broker.sync


@everyday
def move(broker, channel):
    return partial(broker.contents.move, "a", "b")


@pytest.mark.parametrize(("name", "store"), cases(CALLS, ["publish_and_sync"]))
def test_interrupted_call_is_whole_or_absent(name, store, tmp_path, limit):
    def program(broker, stack):
        return CALLS[name](broker, stack.enter_context(broker.connect()).channel())

    sweep(trial_on(store, tmp_path, program), limit)
