"""Helpers that write a log step by step on a failing disk, and check which data survives."""

from __future__ import annotations

from typing import TYPE_CHECKING

from faulty import PowerCut
from minibroker.storage.segments import record
from minibroker.storage.segments.log import Log

from ...support.invariants import check_invariants
from .small_logs import body, open_log, read_all

if TYPE_CHECKING:
    from faulty import FaultyFiles

__all__ = ["STEPS", "Run", "check"]

STEPS = "a aas aaaas ar aaas s aaaaaa s ra as aaa"
"""a: append, s: sync, r: roll."""


class Run:
    """Writes a log step by step, and counts the records that must survive."""

    def __init__(self, files: FaultyFiles, first: int = 0) -> None:
        self.files = files
        self.appended = first
        """The number of records passed to the log."""
        self.written = first
        """The number of records accepted without an error."""
        self.synced = first
        """The number of records known to be synced."""
        self.log: Log | None = None

    def open(self) -> None:
        self.log = open_log(self.files).log

    def step(self, step: str) -> None:
        assert self.log is not None
        if step == "a":
            self.appended += 1
            self.log.append([record.encode(1, body(self.appended - 1, 150))])
        elif step == "r":
            self.log.roll()
        else:
            self.log.sync()
            self.synced = self.appended
        self.written = self.appended
        check_invariants(self.log)

    def run_steps(self, steps: str) -> None:
        for step in steps.replace(" ", ""):
            self.step(step)

    def all(self, steps: str = STEPS) -> bool:
        """Open the log and run the steps. Return False if the power was cut."""
        try:
            self.open()
            self.run_steps(steps)
        except PowerCut:
            return False
        return True


def check(files: FaultyFiles, least: int, most: int) -> int:
    """Reopen a log, assert that it has a prefix of the appended records, and count them."""
    opened = open_log(files)
    found = len(opened.found)
    assert opened.payloads == [body(number, 150) for number in range(found)]
    assert least <= found <= most
    positions = [position for position, _, _ in opened.found]
    assert read_all(opened.log, positions) == opened.payloads
    opened.log.close()
    assert files.opened == []
    return found
