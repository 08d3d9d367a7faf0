"""A fuzz target: one parser or protocol handler, its valid inputs and its cost limits.

Each module in `targets/` has a list `TARGETS`. `test_targets.py` feeds seeded mutations to all of
them, and `python -m tests.fuzz` runs a coverage-guided search.
"""

from __future__ import annotations

import importlib
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Target:
    """Code that reads untrusted bytes."""

    name: str
    feed: Callable[[bytes], object]
    """Passes one input to the product and asserts on the result. Keeps no state between calls."""
    seeds: Callable[[], Sequence[bytes]]
    """Returns valid inputs that together use the whole format."""
    errors: tuple[type[Exception], ...] = ()
    """The declared errors. Any other exception, and any logged error, is a failure."""
    tokens: Sequence[bytes] = ()
    """Keywords and special values of the format, which mutations insert."""
    inputs: int = 300
    """The number of mutated inputs in `make test`. Choose it so that they take about a second."""
    grown_inputs: int = 6
    """The number of large, repetitive inputs whose cost is measured."""
    steps_per_byte: int = 100
    """The function calls that each input byte may add to the cost of the most expensive seed."""
    memory_per_byte: int = 500
    """The bytes that each input byte may add to the peak allocation of the most expensive seed."""

    def run(self, data: bytes) -> None:
        """Feed one input, and fail on an undeclared exception or a logged internal error."""
        errors, logger = _ErrorRecords(logging.ERROR), logging.getLogger("minibroker")
        logger.addHandler(errors)
        try:
            with suppress(*self.errors):
                self.feed(data)
        finally:
            logger.removeHandler(errors)
        assert not errors.lines, "\n".join(errors.lines)


class _ErrorRecords(logging.Handler):
    def __init__(self, level: int) -> None:
        super().__init__(level)
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(self.format(record))


def target_modules() -> list[str]:
    """Return the names of the modules in `targets/`."""
    return sorted(path.stem for path in (Path(__file__).parent / "targets").glob("*.py"))


def targets_of(module: str) -> dict[str, Target]:
    """Import a module in `targets/` and return its targets, keyed by `module.name`."""
    imported = importlib.import_module(f"{__package__}.targets.{module}")
    return {f"{module}.{target.name}": target for target in imported.TARGETS}
