"""What is told to whoever writes a program, by a warning."""

from __future__ import annotations

import warnings

from minibroker.common.advice import warn_user


def test_a_line_that_goes_on_with_it_is_told_a_hundred_times() -> None:
    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        for number in range(150):
            warn_user(f"it is {number}")
    assert len(told) == 100
