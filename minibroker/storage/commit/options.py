"""The `Broker` options that control how the log is written.

The `fsync` option has three forms:

- `always`: fsync before sending a confirm.
- `interval:100ms`: fsync at this interval. Confirms do not wait for it.
- `never`: fsync only when the log itself requires it. Confirms do not wait for it.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from math import inf

from ...clock import parse_duration
from ...common.text_values import parse_names, parse_size
from ..segments.log import SEGMENT_SIZE

MIN_DISK_LIMIT = 1_000_000


@dataclass(frozen=True, slots=True)
class SyncPolicy:
    """An immutable policy that determines when the log is synced to disk."""

    always: bool = True
    interval: float | None = None
    """Seconds between fsyncs, or `None` if the policy is not time-based."""

    @classmethod
    def parse(cls, text: str) -> SyncPolicy:
        """Parse "always", "never" or an interval such as "interval:100ms".

        Raises:
            ValueError: The string has none of these forms.
        """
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

    @property
    def max_delay(self) -> float:
        """The longest time, in seconds, that the policy leaves a confirmed message unsynced."""
        return 0 if self.always else self.interval or inf


@dataclass(frozen=True, slots=True)
class DiskLimits:
    """The limits at which a data directory counts as full, in bytes. 0 means no limit."""

    size: int = 0
    """The maximum size of the log's files."""
    free: int = 0
    """The minimum free space on the disk."""
    drop_oldest: frozenset[str] = frozenset()
    """The names of the queues that drop their oldest messages to stay within `size`."""

    @classmethod
    def parse(
        cls,
        disk_limit: int | str | None,
        disk_free_limit: int | str | None,
        drop_oldest: str | Collection[str] | None = None,
    ) -> DiskLimits:
        """Parse the `Broker` arguments of these names. Raises `ValueError` if one is invalid."""
        size, names = (
            _parse_limit("disk_limit", disk_limit),
            parse_names("drop_oldest", drop_oldest),
        )
        if size is not None and size < MIN_DISK_LIMIT:
            raise ValueError(f"disk_limit must be at least 1MB, not {size} bytes")
        if names and size is None:
            raise ValueError("drop_oldest requires a disk_limit")
        free = _parse_limit("disk_free_limit", disk_free_limit)
        return cls(size or 0, free or 0, frozenset(names))

    def combined(self, other: DiskLimits) -> DiskLimits:
        """Return the stricter value of each limit, and the `drop_oldest` queues of both."""
        size = min(self.size, other.size) or self.size or other.size
        return DiskLimits(size, max(self.free, other.free), self.drop_oldest | other.drop_oldest)


def _parse_limit(name: str, value: int | str | None) -> int | None:
    try:
        return None if value is None or str(value).lower() == "off" else parse_size(str(value))
    except ValueError as error:
        raise ValueError(f"{name}={value!r}: {error}") from None


NO_LIMITS = DiskLimits()


@dataclass(frozen=True, slots=True)
class DurabilityOptions:
    """A broker's storage options. The constructor raises `ValueError` for an invalid value."""

    fsync: str = "always"
    compress: str | None = None
    segment_size: int = SEGMENT_SIZE
    limits: DiskLimits = NO_LIMITS

    def __post_init__(self) -> None:
        SyncPolicy.parse(self.fsync)
        if self.compress not in {None, "lz4"}:
            raise ValueError(f"compress must be 'lz4' or None, not {self.compress!r}")
        if not 4096 <= self.segment_size <= 1 << 31:
            raise ValueError(
                f"segment_size must be between 4096 and 2^31 bytes, not {self.segment_size}"
            )
