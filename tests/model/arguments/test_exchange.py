"""The arguments that every exchange has."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import PreconditionFailed
from minibroker.model.exchanges.exchange import alternate_in

if TYPE_CHECKING:
    from minibroker.wire.fields import FieldValue


def test_an_alternate_exchange_is_a_name() -> None:
    assert alternate_in({}, "x", "v") is None
    assert alternate_in({"x-mine": 5}, "x", "v") is None
    assert alternate_in({"alternate-exchange": "other"}, "x", "v") == "other"


@pytest.mark.parametrize(("value", "kind"), [(5, "signedint"), (None, "void"), ([], "array")])
def test_an_alternate_exchange_of_another_type_is_refused(value: FieldValue, kind: str) -> None:
    with pytest.raises(PreconditionFailed) as caught:
        alternate_in({"alternate-exchange": value}, "x", "v")
    assert str(caught.value) == (
        f"invalid type '{kind}' for arg 'alternate-exchange' in exchange 'x' in vhost 'v'"
    )
