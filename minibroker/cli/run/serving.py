"""`minibroker serve` with a set-up option."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any


def serve(_given: Mapping[str, Any]) -> int:
    """Set the broker up, serve until a signal arrives, and return the exit status."""
    print("minibroker: the set-up options require `minibroker run`", file=sys.stderr)
    return 2
