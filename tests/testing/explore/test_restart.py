"""The restart that exploration applies in place loses the same state as a real restart."""

from __future__ import annotations

from itertools import product

from minibroker import Properties
from minibroker.testing import TestBroker
from minibroker.testing.explore.options import Options
from minibroker.testing.explore.trial import Trial


def fill(broker):
    channel = broker.connect().channel()
    for durable in (False, True):
        channel.declare_exchange(f"durable={durable}", "fanout", durable=durable)
    queues = {
        "transient": {},
        "exclusive": {"durable": True, "exclusive": True},
        "durable": {"durable": True},
        "unacked": {"durable": True},
        "priority": {"durable": True, "arguments": {"x-max-priority": 2}},
        "quorum": {"durable": True, "arguments": {"x-queue-type": "quorum"}},
        "stream": {"durable": True, "arguments": {"x-queue-type": "stream"}},
    }
    for (name, fields), durable in product(queues.items(), (False, True)):
        channel.declare_queue(name, **fields)
        channel.bind_queue(name, f"durable={durable}")
    for mode in (1, 2):
        channel.publish("durable=True", "", b"%d" % mode, Properties(delivery_mode=mode))
    channel.get("unacked")


def state_of(broker):
    vhost = broker.vhosts["/"]
    return (
        {name: [each.body for each in broker.messages(name)] for name in vhost.queues},
        {name: len(list(each.bindings)) for name, each in vhost.exchanges.items()},
    )


def test_restart_in_place_agrees_with_a_real_restart():
    with TestBroker(profile="rabbitmq-4.2") as real, TestBroker(profile="rabbitmq-4.2") as explored:
        fill(real)
        real.restart()
        trial = Trial(Options())
        trial.attach(explored)
        trial.begin()
        fill(explored)
        trial._restart()
        assert state_of(explored) == state_of(real)
        assert state_of(real)[0]["unacked"] == [b"2"]
