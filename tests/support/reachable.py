"""Counting the objects reachable from one object, a measure that other threads do not affect."""

import gc
from collections import Counter
from logging import Logger
from types import CodeType, FrameType, FunctionType, ModuleType

SHARED = (type, ModuleType, CodeType, FrameType, Logger)


def references(root):
    """Count the references reachable from `root` by type, without entering modules or classes."""
    found, seen, waiting = Counter(), {id(root)}, [root]
    for each in waiting:  # the list grows during the loop
        is_function = isinstance(each, FunctionType)
        for other in (each.__closure__ or ()) if is_function else gc.get_referents(each):
            found[type(other).__name__] += 1
            if id(other) not in seen and not isinstance(other, SHARED):
                seen.add(id(other))
                waiting.append(other)
    return found


def leaked_types(root, cycle, times=40):
    """Repeat `cycle(name)`, and return the growth of each type that `root` accumulates."""
    counts = []
    for start in (0, times):
        for number in range(start, start + times):
            cycle(f"name-{number}")
        counts.append(references(root))
    before, after = counts
    return {kind: more for kind, more in (after - before).items() if more >= times}
