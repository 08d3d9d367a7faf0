"""A Celery worker, or a process that calls its task. Arguments: ROLE URL.

The worker prints the monotonic time at the end of each task. For each number on standard input, the
caller prepares that many arguments and prints "ready". After another input line, it calls `delay()`
with each of them, and then prints the monotonic time at which it began.
"""

from __future__ import annotations

import os
import sys
import time
from importlib import import_module
from itertools import islice
from typing import Any

from ...harness.messages import as_dicts

CONCURRENCY = 2


def handle(_order: object) -> None:
    os.write(1, f"{time.monotonic()}\n".encode())  # Celery redirects sys.stdout


def call(task: Any) -> None:
    source = as_dicts()
    for number in map(int, sys.stdin):
        orders = [body for body, _ in islice(source, number)]
        print("ready", flush=True)
        input()
        begun = time.monotonic()
        for order in orders:
            task.delay(order)
        print(begun, flush=True)


def main() -> None:
    role, url = sys.argv[1:]
    app = import_module("celery").Celery(broker=url)
    task = app.task(handle, name="orders.handle")
    if role == "caller":
        call(task)
    else:
        # Mingle only delays the start, by waiting one second for other workers.
        app.worker_main(["--quiet", "worker", f"--concurrency={CONCURRENCY}", "--without-mingle"])


if __name__ == "__main__":
    main()
