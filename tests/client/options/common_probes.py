"""The observable effect of each option that the client implements for all transports.

A probe is named after its option. It receives `start(value, failures, **other_options)`, which
starts an entry point with the option and returns its `Run`.
"""

import asyncio
from itertools import pairwise
from math import inf
from time import monotonic
from uuid import uuid4

import pytest

from minibroker_client import Connection
from minibroker_client.exceptions import MessageNacked

from ...support.waiting import TIMEOUT

CLOCK_RESOLUTION = 0.016
FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}


def _channel_with_full_queue(run):
    channel = run.wait(run.started.is_set).connection.channel()
    channel.declare_queue("full", durable=True, arguments=FULL)
    return channel


def confirm_publish(start):
    channel = _channel_with_full_queue(start(True))
    with pytest.raises(MessageNacked):
        channel.publish("", "full", b"")


def confirm_window(start):
    channel = _channel_with_full_queue(start(5, confirm_publish=True))
    channel.publish("", "full", b"")
    with pytest.raises(MessageNacked):
        channel.wait_for_confirms()


def recover(start):
    run = start(True)
    connection = run.wait(run.started.is_set).connection
    run.cut(failures=1)
    assert run.wait_for_recovery().connection is connection


def buffer(start):
    run, queue = start(True, recover=True), uuid4().hex
    run.wait(run.started.is_set)
    with Connection(f"amqp://127.0.0.1:{run.proxy.target}") as observer:
        channel = observer.channel()
        channel.declare_queue(queue, exclusive=True)
        run.cut(failures=inf)
        run.wait(lambda: run.attempts)
        if run.loop is None:
            run.connection.Producer().publish("stored", routing_key=queue)
        else:
            publishing = run.producer.publish("stored", routing_key=queue)
            asyncio.run_coroutine_threadsafe(publishing, run.loop).result(TIMEOUT)
        run.failures = 0
        run.wait(lambda: channel.queue_declare(queue, passive=True).message_count)


def max_retries(start):
    run = start(2, inf)
    assert "refuses" in str(run.wait_for_error())
    assert len(run.attempts) == 3


def connect_retries_timeout(start):
    began = monotonic()
    assert "refuses" in str(start(0.02, inf, connect_timeout=10 * TIMEOUT).wait_for_error())
    assert monotonic() - began >= 0.02 - CLOCK_RESOLUTION


def _delays(start, value, failures=3, **others):
    delays = []
    run = start(value, failures, errback=lambda _, delay: delays.append(delay), **others)
    gaps = [after - before for before, after in pairwise(run.wait_for_recovery().attempts)]
    assert sum(gaps) >= sum(delays) - failures * CLOCK_RESOLUTION
    return delays


def interval_start(start):
    assert _delays(start, 0.025, failures=1) == [0.025]


def interval_step(start):
    assert _delays(start, 0.001, interval_start=0) == [0, 0.001, 0.002]


def interval_max(start):
    assert _delays(start, 0.002, interval_step=0.5) == [0.001, 0.002, 0.002]


def jitter(start):
    delays = _delays(start, 0.5)
    assert len(set(delays)) == 3
    assert all(0.0005 <= each <= 0.001 for each in delays)


def errback(start):
    errors = []
    start(lambda error, _: errors.append(type(error)), 2).wait_for_recovery()
    assert errors == [ConnectionRefusedError] * 2


def callback(start):
    calls = []
    start(lambda: calls.append(1), 2).wait_for_recovery()
    assert len(calls) >= 2
