"""One application process of `bench_light_use`.

Arguments: LIBRARY WORKLOAD LOCATION WARM_UP_JOBS. Each input line lists pauses in seconds. For each
pause, the process sends one job and then sleeps. It replies with a JSON list: the CPU seconds and
voluntary context switches of all its threads, and each job's seconds from `send` to the handler.
"""

from __future__ import annotations

import json
import resource
import sys
import time
from itertools import islice
from queue import SimpleQueue

from ...harness.messages import as_dicts
from . import jobs_child


class Huey(jobs_child.Huey):
    """`SqliteHuey` with a consumer that has its default settings."""

    def start_worker(self) -> None:
        """Start the worker and scheduler threads, without the loop that supervises them."""
        self._huey.create_consumer().start()


LIBRARIES = {"MiniBroker": jobs_child.MiniBroker, "Huey": Huey}


def _wakeups() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


def main() -> None:
    library, workload, location, warm_up_jobs = sys.argv[1:]
    handler_starts: SimpleQueue[float] = SimpleQueue()
    queue = LIBRARIES[library](location, lambda _: handler_starts.put(time.perf_counter()))
    bodies = (body for body, _ in as_dicts())
    queue.send(list(islice(bodies, int(warm_up_jobs))))
    queue.purge()
    if has_worker := workload == "send_with_worker":
        queue.start_worker()
    for line in sys.stdin:
        jobs = [(next(bodies), float(pause)) for pause in line.split()]
        latencies = []
        wakeups, cpu = _wakeups(), time.process_time()
        for body, pause in jobs:
            sent_at = time.perf_counter()
            queue.send([body])
            time.sleep(pause)
            if has_worker:  # after the pause, so that the handler does not wake this thread
                latencies.append(handler_starts.get() - sent_at)
        print(json.dumps([time.process_time() - cpu, _wakeups() - wakeups, latencies]), flush=True)


if __name__ == "__main__":
    main()
