"""The programs that `test_kills` kills at random times: `chain.py ROLE URL LEDGER OPTIONS`.

The producer publishes numbers and writes each one to its ledger once it is confirmed. The consumer
writes each number to its ledger and then acks it. Both reconnect when their connection is lost.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

from minibroker.wire.amqp.spec import ConfirmSelect, QueueDeclare
from minibroker_client import Connection
from minibroker_client.exceptions import LeaseLost, MessageNacked

ERRORS: tuple[type[BaseException], ...] = (*Connection.connection_errors, LeaseLost, MessageNacked)
PREFETCH = 10
PAUSE = 0.002
"""Seconds between publishes, so that messages are in flight at each kill."""
AHEAD = 100
"""The producer's maximum lead over the consumer, so that a slow chain still finishes in time."""


def main(role: str, url: str, ledger: str, options: str) -> None:
    """Run a role until the process is killed or a `.stop` file appears next to the ledger."""
    connection = Connection(url, connect_timeout=5, transport_options=json.loads(options))
    with open(ledger, "ab", buffering=0) as file:  # noqa: PTH123 -- unbuffered
        while not stopped(ledger):
            try:
                connection.ensure_connection(interval_start=0.1, interval_step=0, timeout=60)
                ROLES[role](connection, file, ledger)
            except ERRORS:
                connection.collect()
                time.sleep(0.05)
    connection.close()


def stopped(ledger: str) -> bool:
    """Return whether the test has requested a stop."""
    return Path(ledger).with_suffix(".stop").exists()


def produce(connection: Connection, file: Any, ledger: str) -> None:
    """Publish consecutive numbers, starting after the last confirmed one."""
    channel = connection.channel()
    channel._usable_transport.call(ConfirmSelect())
    raw = channel._usable_transport
    raw.call(QueueDeclare("first", durable=True))
    raw.call(QueueDeclare("last", durable=True))
    confirmed = Path(ledger).read_bytes().split()
    number = int(confirmed[-1]) + 1 if confirmed else 0
    while not stopped(ledger):
        if number % AHEAD == 0 and number > latest(ledger) + AHEAD:
            time.sleep(0.05)
            continue
        record = raw.properties({"message_id": str(number), "delivery_mode": 2})
        if not raw.confirmed(raw.publish("", "first", b"%d" % number, record), 30):
            raise MessageNacked("refused", number)
        file.write(b"%d\n" % number)
        number += 1
        time.sleep(PAUSE)


def latest(ledger: str) -> int:
    """Return the highest number in the consumer's ledger, which is next to the producer's."""
    complete_lines = Path(ledger).with_name("consumer.ledger").read_bytes().rpartition(b"\n")[0]
    return max(map(int, complete_lines.split()), default=0)


def consume(connection: Connection, file: Any, ledger: str) -> None:
    """Write each message to the ledger, then ack it."""
    channel = connection.channel()
    channel._usable_transport.call(QueueDeclare("last", durable=True))
    channel.qos(PREFETCH)

    def write_and_ack(delivery: Any) -> None:
        file.write(delivery.message.body + b"\n")
        channel._usable_transport.ack(delivery.tag)

    channel.consume("last", write_and_ack)
    while not stopped(ledger):
        try:
            connection.drain_events(timeout=0.2)
        except TimeoutError:
            continue


ROLES = {"produce": produce, "consume": consume}

if __name__ == "__main__":
    main(*sys.argv[1:5])
    os._exit(0)
