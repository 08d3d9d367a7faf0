"""A worker process that holds a task receives heartbeats, because Celery acks only on input."""

from __future__ import annotations

import sys

import pytest

from minibroker import Properties
from minibroker.testing import TestBroker

from ...support.platforms import needs_socket_owners
from ...support.waiting import TIMEOUT

WORKER = """
import os, select, amqp
connection = amqp.Connection(f"127.0.0.1:{os.environ['RABBITMQ_PORT']}", heartbeat=3600)
connection.connect()
channel, held = connection.channel(), []
channel.basic_consume("celery", callback=held.append)
connection.drain_events()
select.select([connection.sock], [], [])
channel.basic_ack(held[0].delivery_tag)
connection.drain_events()
"""


@pytest.mark.integration
@needs_socket_owners
def test_worker_process_is_woken_to_send_its_ack():
    with TestBroker() as broker, broker.connect() as connection, broker.consumers() as run:
        channel = connection.channel()
        channel.declare_queue("celery", durable=True)
        run.process([sys.executable, "-c", WORKER])
        channel.publish("", "celery", b"[]", Properties(headers={"task": "charge"}))
        broker.assert_queue("celery", ready=0, unacked=0, within=TIMEOUT)
