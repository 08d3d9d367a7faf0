"""Numbers and strings that keep their wire type."""

from __future__ import annotations

import pytest

from minibroker.wire.fields import type_class, type_name
from minibroker.wire.typed_values import TYPES_BY_LETTER, Long, RawLongString

NAMES = {
    "b": "byte",
    "B": "unsignedbyte",
    "s": "short",
    "u": "unsignedshort",
    "i": "unsignedint",
    "l": "long",
    "f": "float",
    "S": "longstr",
}


@pytest.mark.parametrize("letter", TYPES_BY_LETTER)
def test_each_has_the_name_that_rabbitmq_gives_its_letter(letter: str) -> None:
    value = TYPES_BY_LETTER[letter]() if letter == "S" else TYPES_BY_LETTER[letter](1)
    assert type_name(value) == NAMES[letter]


def test_typed_values_compare_like_their_base_types() -> None:
    assert Long(5) == 5
    assert {5: "five"}[Long(5)] == "five"
    assert RawLongString(b"\xff") == b"\xff"
    assert type_class(Long(5)) == "int"
    assert type_class(RawLongString(b"\xff")) == "longstr"
