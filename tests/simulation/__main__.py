"""Run the simulation manually: `python -m tests.simulation --seconds 600`.

Each run has its own seed. On failure, the seed and the last steps are printed, and `--seed` repeats
the run.
"""

from __future__ import annotations

import argparse
import logging
import sys
import time
from itertools import count, islice
from random import SystemRandom

from .run import run


def main() -> int:
    """Run seeds until the time is up. Return 1 if any run failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seconds", type=float, help="time limit (default: until Ctrl-C)")
    parser.add_argument("--seed", type=int, help="the first seed; by default a random one")
    parser.add_argument("--runs", type=int, help="number of seeds; 1 with --seed alone")
    options = parser.parse_args()
    logging.disable()
    first = SystemRandom().randrange(1 << 32) if options.seed is None else options.seed
    runs = options.runs
    if runs is None and options.seed is not None and options.seconds is None:
        runs = 1
    end = None if options.seconds is None else time.monotonic() + options.seconds
    done = wrong = 0
    try:
        for seed in islice(count(first), runs):
            if end is not None and time.monotonic() > end:
                break
            found = run(seed)
            done += 1
            if found is not None:
                wrong += 1
                print(found, flush=True)
    except KeyboardInterrupt:
        pass
    print(f"{done} runs from seed {first}, {wrong} failed")
    return int(wrong > 0)


if __name__ == "__main__":
    sys.exit(main())
