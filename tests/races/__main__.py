"""Stress the client with threads, tasks, lost connections and very frequent thread switches.

Usage: `python -m tests.races --seconds 600 --on amqp`. A failed round prints its seed. The seed
repeats the operations but not the thread schedule, so a failure may take many runs to reproduce.
"""

from __future__ import annotations

import argparse
import logging
import sys
import time
import traceback
from collections import Counter
from random import Random, SystemRandom

from . import cancelling, tasks, threads
from .targets import BACKENDS, BROKERS

ROUNDS = {"leaving": cancelling.run, "threads": threads.run, "tasks": tasks.run}


def main() -> int:
    """Run rounds for the given time. Return 1 if any round failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.races", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument(
        "--on", action="append", choices=BROKERS + BACKENDS, help="target (repeatable)"
    )
    parser.add_argument(
        "--round", action="append", choices=ROUNDS, help="round to run (repeatable)"
    )
    parser.add_argument("--seed", type=int, help="seed for every round (default: a new one each)")
    options = parser.parse_args()
    logging.disable(logging.ERROR)  # each cut is logged
    sys.setswitchinterval(1e-5)
    end, choice = time.monotonic() + options.seconds, SystemRandom().choice
    counts: Counter[str] = Counter()
    while time.monotonic() < end:
        name, kind = choice(options.round or list(ROUNDS)), choice(options.on or BROKERS)
        seed = choice(range(1 << 32)) if options.seed is None else options.seed
        counts["rounds"] += 1
        try:
            ROUNDS[name](kind, Random(seed))
        except Exception:  # noqa: BLE001 -- it is printed
            counts["failed"] += 1
            print(f"--round {name} --on {kind} --seed {seed}\n{traceback.format_exc()}", flush=True)
    print(f"{counts['rounds']} rounds, {counts['failed']} failed")
    return int(counts["failed"] > 0)


if __name__ == "__main__":
    sys.exit(main())
