"""Run bridges from a data directory to each backend under random outages and kills.

Usage: `python -m tests.outages --seconds 600 --pair redis`. Each run prints its seed, and `--seed`
repeats the same outages. A final table has one row per pair.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import SystemRandom

import pytest

from .run import OUTAGES, Counts, Plan, run
from .targets import KINDS

COLUMNS = (
    "sent", "lost", "stuck", "duplicates", "changed_ids", "reordered", "recovery", "stopping",
    "memory", "idle",
)  # fmt: skip


def main() -> int:
    """Run all pairs. Return 1 if a reading was lost, stuck, or duplicated with a different ID."""
    parser = argparse.ArgumentParser(prog="python -m tests.outages", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60, help="duration of outages per pair")
    parser.add_argument("--seed", type=int, help="random seed (default: a new one)")
    parser.add_argument("--pair", action="append", choices=KINDS, help="bridge target (repeatable)")
    parser.add_argument(
        "--outage", action="append", choices=OUTAGES, help="outage kind (repeatable)"
    )
    parser.add_argument("--longest", type=float, default=20, help="longest outage, in seconds")
    parser.add_argument("--at-once", type=int, default=4, help="how many pairs run at a time")
    parser.add_argument("--rate", type=float, default=100, help="readings per second")
    parser.add_argument("--idle", type=float, default=60, help="seconds to measure idle traffic")
    parser.add_argument("--keep", type=Path, help="a new directory for the logs and data")
    options = parser.parse_args()
    seed = SystemRandom().randrange(1 << 32) if options.seed is None else options.seed
    plan = Plan(
        options.seconds, options.longest, options.rate, options.idle, options.outage or OUTAGES
    )
    print(f"seed {seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="outages-") as temporary:
        top = options.keep or Path(temporary)

        def one(kind: str) -> Counts | None:
            try:
                counts = run(kind, seed, top / kind, plan)
            except pytest.skip.Exception as skipped:
                print(f"{kind}: {skipped}", flush=True)
                return None
            print(counts, flush=True)
            return counts

        with ThreadPoolExecutor(options.at_once) as pool:
            found = [each for each in pool.map(one, options.pair or KINDS) if each is not None]
    print(table(found))
    return int(any(each.lost or each.stuck or each.changed_ids for each in found))


def _text(cell: object) -> str:
    if isinstance(cell, tuple):
        return f"{cell[0]:.1f} ({cell[1]})"
    return f"{cell:.1f}" if isinstance(cell, float) else str(cell)


def table(found: list[Counts]) -> str:
    """Format the counts as a Markdown table."""
    lines = [
        f"| file:// to | outages | {' | '.join(COLUMNS)} |",
        "| --- " * (len(COLUMNS) + 2) + "|",
    ]
    for each in found:
        cells = [each.kind, sum(each.outages.values())]
        cells += [getattr(each, name) for name in COLUMNS]
        texts = (_text(cell) for cell in cells)
        lines.append(f"| {' | '.join(texts)} |")
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
