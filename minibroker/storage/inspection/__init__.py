"""Looking at a log that no broker has open: whether it is whole, what is in it, and repairing it.

`check`, `dump` and `repair` are the three commands, without printing. They read what a broker would
refuse: `scanner` goes on behind damage, `salvage` makes a state of what is whole, `consistency`
makes that fit together, and `entries` looks each message up. `rebuild` writes the new log of a
repair, and `directory` is where all this happens on a disk.
"""

from __future__ import annotations

from .check import check
from .directory import DiskArchive, NotALog, open_directory
from .dump import dump
from .repair import repair

__all__ = ["DiskArchive", "NotALog", "check", "dump", "open_directory", "repair"]
