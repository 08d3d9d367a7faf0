"""`IndexedDict`: its indexes always agree with a scan."""

import copy

from hypothesis import given
from hypothesis import strategies as st

from minibroker.common.indexed_dict import IndexedDict

OPERATIONS = [
    lambda table, key, value: table.__setitem__(key, value),
    lambda table, key, value: table.setdefault(key, value),
    lambda table, key, _: table.pop(key, None),
    lambda table, key, value: table.update({key: value}),
    lambda table, key, value: table.__ior__({key: value}),
    lambda table, *_: table and table.popitem(),
    lambda table, *_: table.clear(),
    lambda table, key, value: copy.copy(table).__setitem__(key, value),
]
SMALL = st.integers(0, 3)


def parity(key, value):
    return (key + value) % 2


@given(st.lists(st.tuples(st.sampled_from(OPERATIONS), SMALL, SMALL)))
def test_select_agrees_with_a_scan_after_every_change(steps):
    table, plain = IndexedDict(), {}
    for operation, key, value in steps:
        assert operation(table, key, value) == operation(plain, key, value)
        for group in (0, 1):
            expected = [key for key in plain if parity(key, plain[key]) == group]
            assert sorted(table.select(parity, group)) == sorted(expected)
    table.remove_group(parity, 0)
    assert table == {key: value for key, value in plain.items() if parity(key, value)}
