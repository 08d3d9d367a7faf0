"""Runs one seed and builds the failure report."""

from __future__ import annotations

import traceback

from .small import small_pages
from .world import World

__all__ = ["run"]


def run(seed: int) -> str | None:
    """Run one seed. Return a failure report with the last steps, or None on success."""
    world = World(seed)
    try:
        with small_pages():
            world.run()
    except Exception as error:  # noqa: BLE001 -- any error fails the run
        where = traceback.format_exception(error, limit=-4)
        repeat = f"python -m tests.simulation --seed {seed}"
        steps = "\n".join(world.trace)
        return f"{steps}\n{''.join(where)}\nSeed {seed}. To repeat: {repeat}\n"
    return None
