"""How a log is written, as `Broker` is told: what `fsync` means, and what may be set besides.

`always`: before anything is confirmed. `interval:100ms`: that often, and confirms do not wait.
`never`: when the log has to for itself, and confirms do not wait.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...clock import parse_duration
from ..segments.log import SEGMENT_SIZE


@dataclass(frozen=True, slots=True)
class SyncPolicy:
    """When to sync. Unchanging."""

    always: bool = True
    interval: float | None = None
    """Seconds between two syncs, None where time does not decide."""

    @classmethod
    def parse(cls, text: str) -> SyncPolicy:
        """From "always", "interval:100ms" or "never". Raises ValueError that names the value."""
        if text == "always":
            return cls()
        if text == "never":
            return cls(always=False)
        name, _, duration = str(text).partition(":")
        if name == "interval":
            try:
                seconds = parse_duration(duration) / 1000
            except ValueError:
                seconds = 0
            if seconds > 0:
                return cls(always=False, interval=seconds)
        raise ValueError(f"fsync must be 'always', 'interval:100ms' or 'never', not {text!r}")


@dataclass(frozen=True, slots=True)
class DurabilityOptions:
    """How a broker keeps what has to outlive it. Raises ValueError that names what is invalid."""

    fsync: str = "always"
    compress: str | None = None
    segment_size: int = SEGMENT_SIZE

    def __post_init__(self) -> None:
        SyncPolicy.parse(self.fsync)
        if self.compress not in {None, "lz4"}:
            raise ValueError(f"compress must be 'lz4' or None, not {self.compress!r}")
        if not 4096 <= self.segment_size <= 1 << 31:
            raise ValueError(f"segment_size must be 4096 to 2^31 bytes, not {self.segment_size}")
