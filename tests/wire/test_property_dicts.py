"""The written-out conversion of properties agrees with `Properties.as_dict`."""

import pytest

from minibroker.wire.properties import FIELDS, Properties


def test_all_properties_are_listed_in_order():
    values = {name: name.upper() for name in FIELDS}
    assert list(Properties(**values).as_dict().items()) == list(values.items())


@pytest.mark.parametrize("name", FIELDS)
def test_only_none_counts_as_absent(name):
    assert Properties(**{name: 0}).as_dict() == {name: 0}
