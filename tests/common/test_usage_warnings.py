"""Usage warnings for application code."""

from __future__ import annotations

import warnings

from minibroker.common.advice import warn_user


def test_one_line_gets_at_most_a_hundred_warnings() -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        for number in range(150):
            warn_user(f"it is {number}")
    assert len(caught) == 100
