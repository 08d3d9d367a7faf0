"""Another thread never sees a link's health in the middle of an update."""

from __future__ import annotations

import sys
import threading
from contextlib import contextmanager

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client.bridge import forwarding
from minibroker_client.bridge.forwarding import Forwarder

from .conftest import SECONDS, until


@contextmanager
def observed(link):
    """Run a link, and collect its health at every line at which another thread could read it."""
    forwarder = Forwarder(link)
    snapshots = [forwarder.health()]

    def trace(frame, _event, _argument):
        if frame.f_code.co_filename != forwarding.__file__:
            return None
        health = forwarder.health()
        if health != snapshots[-1]:
            snapshots.append(health)
        return trace

    def run():
        sys.settrace(trace)
        forwarder.run()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield snapshots
    finally:
        forwarder.stop()
        thread.join(SECONDS)


def first(snapshots, condition):
    """Wait for a snapshot that satisfies the condition, and return the earliest one."""
    until(lambda: any(map(condition, snapshots)))
    return next(filter(condition, snapshots))


def test_a_lost_connection_is_counted_together_with_the_retrying_state(link, proxy):
    with observed(link(target=proxy.url())) as snapshots:
        first(snapshots, lambda health: health.state == "running")
        proxy.cut()
        assert first(snapshots, lambda health: health.errors).state == "retrying"
        assert first(snapshots, lambda health: health.state == "retrying").errors == 1


def test_a_retried_message_changes_the_counters_together_with_the_state(near, far, link):
    near.publish(b"1")
    with observed(link(routing_key="later", unroutable="retry")) as snapshots:
        assert first(snapshots, lambda health: health.errors).state == "retrying"
        far.raw.call(QueueDeclare("later"))
        assert first(snapshots, lambda health: health.forwarded).state == "running"


@pytest.mark.parametrize(
    ("policy", "counter"), [("drop", "dropped"), ("dead-letter", "dead_lettered")]
)
def test_a_discarded_message_is_counted_together_with_its_error(near, link, policy, counter):
    near.publish(b"1")
    with observed(link(routing_key="missing", unroutable=policy)) as snapshots:
        assert getattr(first(snapshots, lambda health: health.errors), counter) == 1
