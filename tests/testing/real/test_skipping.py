"""Reasons of skipped tests."""

from __future__ import annotations

import pytest

from minibroker.testing.broker import TestBroker
from minibroker.testing.real.skips import REASONS, skip


def test_the_reason_names_what_was_asked_for_and_the_option() -> None:
    with pytest.raises(pytest.skip.Exception) as skipped:
        skip("broker_clock.advance")
    text = "broker_clock.advance: the clock of a real broker cannot be moved (--minibroker-real)"
    assert skipped.value.msg == text
    with pytest.raises(pytest.skip.Exception, match="broker.x: a real broker runs in another"):
        skip("broker.x")
    with pytest.raises(pytest.skip.Exception, match="x: because "):
        skip("x", "because")


def test_each_reason_is_about_something_that_a_test_broker_has() -> None:
    with TestBroker() as broker:
        for what in REASONS:
            if what.startswith("broker."):
                assert hasattr(broker, what.removeprefix("broker."))
