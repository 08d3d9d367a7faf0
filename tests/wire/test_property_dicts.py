"""The written-out conversion of properties agrees with `Properties.as_dict`."""

import pytest

from minibroker.wire.properties import FIELDS, Properties
from minibroker.wire.property_dicts import all_properties


def test_all_properties_are_listed_in_order():
    values = {name: name.upper() for name in FIELDS}
    assert list(all_properties(Properties(**values)).items()) == list(values.items())


@pytest.mark.parametrize("name", FIELDS)
def test_only_none_counts_as_absent(name):
    assert all_properties(Properties(**{name: 0})) == {name: 0}
