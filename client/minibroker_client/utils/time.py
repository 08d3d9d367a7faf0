"""Time unit conversion."""

from __future__ import annotations

__all__ = ["maybe_s_to_ms"]


def maybe_s_to_ms(v: float | None) -> int | None:
    """Convert seconds to integer milliseconds. Return `None` unchanged."""
    return None if v is None else int(float(v) * 1000)
