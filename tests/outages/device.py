"""A simulated device that publishes numbered readings to a data directory and runs a bridge.

Its one argument is a JSON object with `link` (the `BridgeLink` settings), `first` (the first
number), `rate` (readings per second) and `max_backlog` (see `Plan`). The first line on standard
input stops the readings, and the second stops the bridge. It prints JSON lines with the readings
that are safely stored, the bridge's health and the shutdown time.
"""

from __future__ import annotations

import json
import logging
import sys
import threading
import time
from typing import Any

from minibroker_client import Connection, Queue
from minibroker_client.bridge import Bridge, BridgeLink

__all__ = ["body_of", "number_in"]

STEP = 0.1
"""Seconds between bursts of readings, and between status reports."""
SIZE = 100


def body_of(number: int) -> bytes:
    """Return the body of a reading: its number, padded to `SIZE` bytes."""
    return (b"%d " % number).ljust(SIZE, b".")


def number_in(body: bytes) -> int:
    """Return the number of a reading."""
    return int(bytes(body).split()[0])


def report(status: dict[str, Any]) -> None:
    """Print one JSON line and flush it."""
    sys.stdout.write(f"{json.dumps(status)}\n")
    sys.stdout.flush()


def main() -> None:
    """Publish and forward readings until two lines have arrived on standard input."""
    settings = json.loads(sys.argv[1])
    link = BridgeLink(**settings["link"])
    quiet, ended = threading.Event(), threading.Event()

    def listen() -> None:
        sys.stdin.readline()
        quiet.set()
        sys.stdin.readline()
        ended.set()

    threading.Thread(target=listen, daemon=True).start()
    first = number = settings["first"]
    options = {"confirm_publish": True, "confirm_window": 1000}
    with Connection(link.source, transport_options=options) as own, Bridge(link) as bridge:
        Queue(link.queue, durable=True)(own.channel()).declare()  # may precede the bridge's declare
        publish = own.Producer().publish
        while not ended.wait(STEP):
            health = bridge.health()[link.name]
            backlog = number - first - health.forwarded
            if not (is_quiet := quiet.is_set()) and backlog < settings["max_backlog"]:
                for _ in range(max(1, int(settings["rate"] * STEP))):
                    publish(body_of(number), routing_key=link.queue, delivery_mode=2)
                    number += 1
                own.wait_for_confirms()
            report({"from": first, "to": number, "health": health.as_dict(), "quiet": is_quiet})
        began = time.monotonic()
        bridge.stop()
        report({"stopping": time.monotonic() - began})


if __name__ == "__main__":
    logging.basicConfig(level="INFO", format="%(asctime)s %(levelname)s %(name)s %(message)s")
    main()
