"""Lossless conversion of field tables and properties to and from JSON."""

from __future__ import annotations

import json
import math
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.wire.amqp import encode_properties, encode_table
from minibroker.wire.as_json import (
    bytes_from_json,
    properties_from_json,
    properties_to_json,
    table_from_json,
    table_to_json,
)
from minibroker.wire.fields import FarTimestamp
from minibroker.wire.properties import Properties
from minibroker.wire.typed_values import TYPES_BY_LETTER, Float, RawLongString

RANGES = {"b": 7, "B": 8, "s": 15, "u": 16, "i": 32, "l": 63}
NUMBERS = [
    st.integers(-(1 << bits) if letter in "bsl" else 0, (1 << bits) - 1).map(
        TYPES_BY_LETTER[letter]
    )
    for letter, bits in RANGES.items()
]
SECONDS = st.integers(0, (1 << 63) - 1)
SCALARS = st.one_of(
    st.none(),
    st.booleans(),
    st.text(st.characters(exclude_categories=["Cs"])),
    st.binary(),
    st.integers(-(1 << 63), (1 << 63) - 1),
    st.floats(allow_nan=False),
    st.floats(width=32, allow_nan=False).map(TYPES_BY_LETTER["f"]),
    st.just(RawLongString(b"\xff")),
    st.datetimes(datetime(1970, 1, 1), timezones=st.just(UTC)),  # noqa: DTZ001 -- the zone is UTC
    st.integers(253402300800, (1 << 64) - 1).map(FarTimestamp),
    st.builds(
        lambda number, scale: Decimal(f"{number}E-{scale}"),
        st.integers(-(1 << 31) + 1, (1 << 31) - 1), st.integers(0, 255),
    ),
    *NUMBERS,
)  # fmt: skip
NAMES = st.text(st.characters(exclude_categories=["Cs"]), max_size=20) | st.sampled_from(
    ["$l", "$F", "$x", "$"]
)
TABLES = st.dictionaries(
    NAMES,
    st.recursive(
        SCALARS,
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
        max_leaves=5,
    ),
    max_size=4,
)


@given(TABLES)
def test_a_table_is_the_same_bytes_after_json(table: dict[str, Any]) -> None:
    written = json.dumps(table_to_json(table), allow_nan=False)
    assert encode_table(table_from_json(json.loads(written))) == encode_table(table)


def test_json_types_are_written_directly_and_other_types_are_tagged() -> None:
    table: dict[str, Any] = {
        "n": 1,
        "long": TYPES_BY_LETTER["l"](1),
        "big": 1 << 40,
        "f": 0.5,
        "s": "ä",
        "none": None,
        "at": datetime(2026, 1, 1, tzinfo=UTC),
        "price": Decimal("1.50"),
        "raw": b"\x00\xff",
        "list": [True, {"a": "b"}],
        "odd": {"$x": "y"},
    }
    assert table_to_json(table) == {
        "n": 1,
        "long": {"$l": 1},
        "big": {"$l": 1 << 40},
        "f": 0.5,
        "s": "ä",
        "none": None,
        "at": {"$T": 1767225600},
        "price": {"$D": "1.50"},
        "raw": {"$x": "AP8="},
        "list": [True, {"a": "b"}],
        "odd": {"$F": {"$x": "y"}},
    }


def test_nan_round_trips() -> None:
    table = {"d": math.nan, "f": Float(math.nan)}
    found = table_from_json(json.loads(json.dumps(table_to_json(table), allow_nan=False)))
    assert [repr(found["d"]), repr(found["f"])] == ["nan", "nan"]
    assert isinstance(found["f"], Float)


PROPERTIES = [
    Properties(),
    Properties(
        "text/plain", "utf-8", {"n": TYPES_BY_LETTER["s"](1)}, 2, 3, "c", "r", "100", "m",
        datetime(2026, 1, 1, tzinfo=UTC), "t", "u", "a",
    ),
    Properties(headers={}),
    Properties(timestamp=FarTimestamp(1 << 60)),
]  # fmt: skip


@pytest.mark.parametrize("properties", PROPERTIES)
def test_properties_are_the_same_bytes_after_json(properties: Properties) -> None:
    written = json.dumps(properties_to_json(properties))
    assert encode_properties(properties_from_json(json.loads(written))) == encode_properties(
        properties
    )


@pytest.mark.parametrize(
    "found",
    [
        [], {"a": {"$q": 1}}, {"a": {"$x": "-"}}, {"a": {"$x": 1}}, {"a": {"$T": "x"}},
        {"a": {"$D": "x"}}, {"a": {"$l": "x"}}, {"a": {"$b": None}}, {"a": 1 << 70},
        {"a": {"$F": 1}}, {"a" * 300: 1},
    ],
)  # fmt: skip
def test_an_invalid_table_is_an_error(found: Any) -> None:
    with pytest.raises((ValueError, TypeError)):
        table_from_json(found)


@pytest.mark.parametrize(
    "found",
    [[], {"colour": "red"}, {"headers": 1}, {"timestamp": "now"}, {"timestamp": -1},
     {"priority": 256}, {"priority": "1"}, {"type": 1}],
)  # fmt: skip
def test_invalid_properties_are_an_error(found: Any) -> None:
    with pytest.raises((ValueError, TypeError)):
        properties_from_json(found)


def test_invalid_base64_is_named_in_the_error() -> None:
    with pytest.raises(ValueError, match=r"'a\?' is not base64"):
        bytes_from_json("a?")


def test_a_timestamp_before_the_year_1_is_a_value_error():
    with pytest.raises(ValueError, match="out of range"):
        properties_from_json({"timestamp": -(10**14)})
