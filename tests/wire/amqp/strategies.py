"""Hypothesis strategies for tables and properties, and their expected form after a round trip."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

from hypothesis import strategies as st

from minibroker import Properties
from minibroker.wire.properties import FIELDS

ZONES = st.integers(-23, 23).map(lambda hours: timezone(timedelta(hours=hours)))
# The bounds leave a day's margin, so that the values are valid in every time zone. From the year
# 2106, pamqp interprets timestamps as milliseconds.
MOMENTS = st.datetimes(datetime(1970, 1, 2), datetime(9999, 12, 30), timezones=ZONES)  # noqa: DTZ001 -- the zones are added
NEAR_MOMENTS = st.datetimes(datetime(1970, 1, 2), datetime(2106, 1, 1), timezones=ZONES)  # noqa: DTZ001 -- the zones are added

INTEGERS = st.integers(-(2**63), 2**63 - 1) | st.integers(-300, 300)
SIMPLE = st.none() | st.booleans() | INTEGERS | st.text(max_size=8)
NAMES = st.text(max_size=5)


def decimals(least: int, scales: int) -> st.SearchStrategy[Decimal]:
    """Generate decimals with an unscaled value from `least` to 2**31 - 1 and a limited scale."""
    return st.builds(
        lambda number, scale: Decimal(f"{number}E-{scale}"),
        st.integers(least, 2**31 - 1),
        st.integers(0, scales),
    )


def tables(*leaves: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    """Generate tables of the given values, with nested tables and arrays."""
    values = st.recursive(
        st.one_of(*leaves),
        lambda inner: st.lists(inner, max_size=2) | st.dictionaries(NAMES, inner, max_size=2),
        max_leaves=4,
    )
    return st.dictionaries(NAMES, values, max_size=3)


TABLES = tables(
    SIMPLE,
    st.floats(allow_nan=False),
    st.binary(max_size=8),
    st.binary(max_size=8).map(bytearray),
    decimals(-(2**31) + 1, 255),
    st.integers(-9, 9).map(lambda number: Decimal(f"{number}E3")),
    MOMENTS,
    st.tuples(SIMPLE, SIMPLE),
)


def properties(
    headers: st.SearchStrategy[Any],
    moments: st.SearchStrategy[datetime],
    texts: st.SearchStrategy[str],
) -> st.SearchStrategy[Properties]:
    """Generate properties in which any field may be absent."""
    kinds: dict[str, st.SearchStrategy[Any]] = {
        "headers": headers,
        "delivery_mode": st.sampled_from([1, 2]),
        "priority": st.integers(0, 255),
        "timestamp": moments,
    }
    each = {name: st.none() | kinds.get(name, texts) for name in FIELDS}
    return st.builds(Properties, **each)


def round_tripped(value: Any) -> Any:
    """Return the expected result of encoding and decoding `value`."""
    if isinstance(value, datetime):
        return value.astimezone(UTC).replace(microsecond=0)
    if isinstance(value, Mapping):
        return {name: round_tripped(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [round_tripped(each) for each in value]
    return bytes(value) if isinstance(value, bytearray) else value


@st.composite
def corrupted(draw: st.DrawFn, encoded: st.SearchStrategy[bytes]) -> bytes:
    """Generate an encoding with some bytes replaced, deleted or inserted."""
    data = bytearray(draw(encoded))
    for _ in range(draw(st.integers(1, 3))):
        at = draw(st.integers(0, len(data)))
        data[at : at + draw(st.integers(0, 2))] = draw(st.binary(max_size=2))
    return bytes(data)
