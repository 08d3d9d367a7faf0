"""The consumer that `bench_lost_messages` kills. Its arguments are a library, a URL and a file."""

from __future__ import annotations

import sys
import time
from importlib import import_module
from pathlib import Path
from typing import Any

REDELIVERY = 2
"""Seconds until an unacked message is redelivered. The default would only prolong the run."""
WORK = 0.001
"""Seconds that the consumer spends on each message."""


def connect(library: Any, url: str) -> Any:
    return library.Connection(url, transport_options={"visibility_timeout": REDELIVERY})


def consume(library: Any, connection: Any, ledger: Path, timeout: float | None = None) -> None:
    """Append each message to a file and ack it, until `drain_events` raises `TimeoutError`."""

    def handle(body: int, message: Any) -> None:
        time.sleep(WORK)
        file.write(b"%d\n" % body)
        message.ack()

    queue = library.Queue("orders", library.Exchange("orders"), "orders")
    with ledger.open("ab", buffering=0) as file, connection.Consumer(queue, callbacks=[handle]):
        while True:
            connection.drain_events(timeout=timeout)


def main(name: str, url: str, ledger: str) -> None:
    library = import_module(name)
    with connect(library, url) as connection:
        connection.channel()
        print("connected", flush=True)
        consume(library, connection, Path(ledger))


if __name__ == "__main__":
    main(*sys.argv[1:])
