"""Converts Unix time to a `datetime`, with the same range on every platform."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def utc_datetime(seconds: float) -> datetime:
    """Return the UTC time for a number of seconds since 1970.

    Raises:
        OverflowError: The time is outside the years 1 to 9999.
        ValueError: `seconds` is NaN.
    """
    try:
        return datetime.fromtimestamp(seconds, UTC)  # noqa: TID251 -- faster than the addition
    except OSError, OverflowError, ValueError:
        # The C library's range ends in 3001 on Windows, and in 2038 with a 32-bit `time_t`.
        return EPOCH + timedelta(seconds=seconds)
