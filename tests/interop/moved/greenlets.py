"""Greenlets publish, declare and consume on one connection: `greenlets.py eventlet|gevent URL`."""

from __future__ import annotations

import sys
from contextlib import nullcontext

library, url = sys.argv[1:]
if library == "eventlet":
    import eventlet

    eventlet.monkey_patch()
    spawn = eventlet.spawn
else:
    import gevent
    from gevent import monkey

    monkey.patch_all()
    spawn = gevent.spawn

import threading  # noqa: E402 -- as programs of greenlets do

from minibroker_client import Connection, Producer, Queue  # noqa: E402 -- as above

GREENLETS, MESSAGES = 10, 20
queue = Queue(f"greenlets-{library}", durable=False)
expected = [[greenlet, number] for greenlet in range(GREENLETS) for number in range(MESSAGES)]
received: list[list[int]] = []
draining = threading.Event()


def on_message(body, message):
    received.append(body)
    message.ack()


def publish(greenlet):
    with Producer(connection).batch(5) if greenlet % 2 else nullcontext():
        for number in range(MESSAGES):
            Producer(connection).publish([greenlet, number], routing_key=queue.name)


def declare():
    with connection.channel() as channel:
        for _ in range(MESSAGES):
            assert queue(channel).queue_declare(passive=True).queue == queue.name


def drain():
    draining.set()
    while len(received) < len(expected):
        connection.drain_events(timeout=30)


with Connection(url) as connection:
    queue(connection).declare()
    with connection.Consumer([queue], connection.channel(), callbacks=[on_message]):
        greenlets = [spawn(drain)]
        # The queue is still empty, so `drain` times out unless its wait yields to this greenlet.
        draining.wait()
        greenlets += [spawn(publish, greenlet) for greenlet in range(GREENLETS)]
        greenlets += [spawn(declare) for _ in range(GREENLETS)]
        for greenlet in greenlets:
            (greenlet.wait if library == "eventlet" else greenlet.get)()
    queue(connection).delete()
assert sorted(received) == expected, received
