"""Offline inspection and repair of a log that no broker has open.

`check`, `dump` and `repair` implement the `minibroker log` commands, without the printing. They can
read logs that a broker would reject: `scanner` skips over corrupt data, `salvage` builds a state
from the intact records, `consistency` removes dangling references from that state, and `entries`
looks up each entry's message. `rebuild` writes the new log for a repair, and `directory` gives
access to the data directory on disk.
"""

from __future__ import annotations

from .check import check
from .directory import DiskArchive, NotALog, open_directory
from .dump import dump
from .repair import repair

__all__ = ["DiskArchive", "NotALog", "check", "dump", "open_directory", "repair"]
