"""A small application for nested pytest runs. It connects in process, which is fast."""

from __future__ import annotations

from textwrap import dedent

import pytest

APPLICATION = """
from contextlib import suppress

from minibroker_client import Connection, Queue
from minibroker_client.exceptions import ConnectionException, MessageNacked, MiniBrokerClientError

def connect(target, **options):
    retries = {"interval_start": 0.01, "interval_step": 0}
    return Connection(target, transport_options={"confirm_publish": True, **retries}, **options)

def send(target, body, queue="orders", attempts=3, **options):
    for attempt in range(1, attempts + 1):
        with suppress(*[ConnectionException, MessageNacked] * (attempt < attempts)):
            with connect(target) as connection:
                options = {"routing_key": queue, "declare": [Queue(queue)], **options}
                return connection.Producer().publish(body, **options)

def consume(target, handle, queue="orders", stop=None):
    with connect(target) as connection:
        def on_message(body, message):
            handle(body)
            message.ack()

        connection.Consumer(Queue(queue), callbacks=[on_message]).consume()
        while stop is None or not stop.is_set():
            with suppress(TimeoutError):
                connection.drain_events(timeout=0.01)

def keep_consuming(target, handle, queue, stop):
    while not stop.is_set():
        with suppress(MiniBrokerClientError):
            consume(target, handle, queue, stop)
"""
PRELUDE = """
import threading
from contextlib import suppress
import pytest
from minibroker.testing import TestBroker
from minibroker_client.exceptions import MiniBrokerClientError
from service import consume, keep_consuming, send

@pytest.fixture
def start(broker, broker_consumer):
    def start(handle, queue="orders"):
        stop = threading.Event()
        return broker_consumer(keep_consuming, broker, handle, queue, stop, stop=stop.set)
    return start

@pytest.fixture
def put(broker_connection):
    producer = broker_connection.Producer()
    return lambda body, queue="orders": producer.publish(body, queue, mandatory=False)

"""


@pytest.fixture
def explore(project, pytester):
    """Return a function that explores tests, which can use the application and `PRELUDE`."""
    pytester.syspathinsert()
    project.configure("minibroker_explore_options = restart_downtime=0.01")
    pytester.makepyfile(service=APPLICATION)

    def run(tests, *arguments, option="--minibroker-explore", in_subprocess=False):
        start = project.run_in_subprocess if in_subprocess else project.run
        return start(
            PRELUDE + dedent(tests), "--minibroker-strict", *filter(None, [option]), *arguments
        )

    return run
