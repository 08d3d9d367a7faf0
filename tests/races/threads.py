"""Threads share a failing connection; each publish gets its own confirm and is delivered."""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from minibroker_client import Queue
from minibroker_client.exceptions import LeaseLost, MessageNacked, MessageReturned

from ..support.waiting import wait_until
from .targets import FAST_RETRY, TIMEOUT, open_target

MODES = {
    "confirms": {"confirm_publish": True},
    "window": {"confirm_publish": True, "confirm_window": 8},
    "buffer": {"buffer": True},
}
PUBLISHERS = 3


def publish_outcome(producer, key, body) -> str:
    """Publish a message, and return the routing key that the broker's response corresponds to."""
    connection = producer.connection
    try:
        producer.publish(body, key, mandatory=key == "nowhere")
    except connection.recoverable_connection_errors:  # `retry` would also resend returned messages
        connection.ensure_connection(**FAST_RETRY)
        return publish_outcome(producer, key, body)
    except MessageNacked:
        return "full"
    except MessageReturned as error:
        assert error.message.body == body, "received another thread's returned message"
        return "nowhere"
    return "a"


def publish(connection, producer, keys, name) -> list[bytes]:
    sent = []
    for number, key in enumerate(keys):
        body = b"%d %02d" % (name, number)
        assert publish_outcome(producer, key, body) == key
        sent += [body] * (key == "a")
    if connection.buffer is not None or connection.transport_options.get("confirm_window"):
        connection.wait_for_confirms(TIMEOUT)
    return sent


def drain(connection, done):
    while not done.is_set():
        with suppress(TimeoutError):
            connection.drain_events(timeout=0.05)


def run(kind, random):
    mode, got, done = random.choice(list(MODES)), [], threading.Event()

    def take(message):
        got.append(message.body)
        with suppress(LeaseLost, *connection.recoverable_connection_errors):
            message.ack()

    with (
        open_target(kind, lease=2) as target,
        target.connect(recover=True, **FAST_RETRY, **MODES[mode]) as connection,
        ThreadPoolExecutor(PUBLISHERS + 1) as pool,
    ):
        # A confirm window reports its unconfirmed messages on a disconnect, without resending them.
        cuts = 0 if target.proxy is None or mode == "window" else random.choice([0, 3])
        shared = connection.default_channel if random.random() < 0.5 else None
        (shared or connection.channel()).Consumer([Queue("a")], on_message=take).consume()
        keys = target.keys if mode == "confirms" else ["a"]
        producers = [(shared or connection.channel()).Producer() for _ in range(PUBLISHERS)]
        draining = pool.submit(drain, connection, done)
        try:
            publishing = [
                pool.submit(publish, connection, producer, random.choices(keys, k=30), name)
                for name, producer in enumerate(producers)
            ]
            for _ in range(cuts):
                time.sleep(random.random() * 0.012)
                target.proxy.cut()
            sent = [each.result(TIMEOUT) for each in publishing]
            everything = {body for bodies in sent for body in bodies}
            wait_until(
                lambda: everything <= set(got) or draining.done(), "all messages", timeout=TIMEOUT
            )
        finally:
            done.set()
        draining.result()
        if not cuts:
            assert [[body for body in got if body in bodies] for bodies in sent] == sent, mode
