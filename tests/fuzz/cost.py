"""Measures the cost of a call in function calls and memory, which do not depend on the machine."""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable
from typing import NamedTuple

from ..support.tracing import run_profiled


class Cost(NamedTuple):
    """The cost of one call."""

    steps: int
    """Calls of Python and C functions in this thread. Work inside a C function is not counted."""
    memory: int
    """The peak allocation, in bytes."""


def cost_of(function: Callable[..., object], *arguments: object) -> Cost:
    """Call a function and return its cost."""
    # Python preallocates the integers up to 256. A larger counter would allocate on each step,
    # which is slow under tracemalloc.
    blocks = steps = 0

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal blocks, steps
        steps += event in {"call", "c_call"}
        if steps == 256:
            blocks, steps = blocks + 1, 0

    tracemalloc.start()
    try:
        run_profiled(count, function, *arguments)
    finally:
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    return Cost(256 * blocks + steps, peak)
