"""Assertions with `within`, for polling workers that `settle` cannot wait for."""

from __future__ import annotations

import threading
import time

import pika
import pytest

from minibroker.testing import TestBroker

DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


def poll(url: str, stop: threading.Event) -> None:
    """Poll for orders with auto-ack, so that each one is acked before it is processed."""
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        while not stop.wait(0.01):
            _, _, body = channel.basic_get("orders", auto_ack=True)
            if body is None:
                continue
            time.sleep(0.01)
            for name in ("done", "bad"):
                channel.basic_publish("", name, body)
            method, _, _ = channel.basic_get("bad")
            channel.basic_reject(method.delivery_tag, requeue=False)


def test_assertion_returns_as_soon_as_it_passes() -> None:
    stop = threading.Event()
    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        for name in ("orders", "done", "dead"):
            channel.declare_queue(name)
        channel.declare_queue("bad", arguments=DEAD)
        with broker.consumers() as run:
            run(poll, broker.url, stop, stop=stop.set, consumes=False)
            channel.publish("", "orders", b"7")
            assert broker.assert_published(routing_key="done", within=20).body == b"7"
            broker.assert_queue("done", bodies=[b"7"], within=20)
            assert broker.assert_dead_lettered("bad", reason="rejected", times=1, within=20)


def test_queue_may_be_declared_during_the_wait() -> None:
    with TestBroker() as broker, broker.connect() as connection:
        later = threading.Timer(0.05, lambda: connection.channel().declare_queue("late"))
        later.start()
        broker.assert_queue("late", ready=0, within=20)
        later.join()


def test_timeout_reports_the_actual_state() -> None:
    with TestBroker() as broker:
        broker.connect().channel().declare_queue("q")
        with pytest.raises(AssertionError, match="ready: 0, expected 1"):
            broker.assert_queue("q", ready=1, within=0.01)
