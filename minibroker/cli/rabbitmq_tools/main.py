"""The entry point of the launchers."""

from __future__ import annotations

import sys
from collections.abc import Sequence


def main(tool: str, arguments: Sequence[str], ctl_dir: str, parent_pid: int | None = None) -> int:
    """Run one of the tools and return its exit status."""
    print(f"{tool}: MiniBroker does not support {' '.join(arguments[:1])!r}", file=sys.stderr)
    return 64
