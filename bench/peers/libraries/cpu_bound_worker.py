"""A worker with a CPU-bound handler: `python cpu_bound_worker.py URL QUEUE PROCESSES`.

It prints a line when it is consuming, and stops when its standard input is closed.
"""

from __future__ import annotations

import sys

from minibroker_client import Worker


def sum_of_squares(limit: int) -> int:
    return sum(each * each for each in range(limit))


if __name__ == "__main__":
    url, queue, processes = sys.argv[1:]
    worker = Worker(url, processes=int(processes) or None)
    worker.handler(queue)(sum_of_squares)
    with worker:
        print("ready", flush=True)
        sys.stdin.read()
