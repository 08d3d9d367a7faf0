"""A feature that a real broker lacks skips the test, with a reason."""

from __future__ import annotations

import time

import pytest

from minibroker import Properties
from minibroker.model.message import Message
from minibroker.recording.events import Published
from minibroker.testing.kit_broker import TestBroker
from minibroker.testing.real import RealClock
from minibroker.testing.real.skips import REASONS, FetchedMessage, skip
from minibroker.testing.real.traffic import SentMessage


def test_reason_names_the_feature_and_the_option() -> None:
    with pytest.raises(pytest.skip.Exception) as skipped:
        skip("broker_clock.advance")
    text = "broker_clock.advance: the clock of a real broker cannot be advanced (--minibroker-real)"
    assert skipped.value.msg == text
    with pytest.raises(pytest.skip.Exception, match="broker.x: not available on a real broker"):
        skip("broker.x")
    with pytest.raises(pytest.skip.Exception, match="x: because "):
        skip("x", "because")


def test_each_reason_refers_to_a_test_broker_feature() -> None:
    with TestBroker() as broker:
        for what in REASONS:
            if what.startswith("broker."):
                assert hasattr(broker, what.removeprefix("broker."))


# -- Clock of a real broker


def test_real_clock_returns_the_system_time() -> None:
    assert abs(RealClock().now() - time.time() * 1000) < 60_000


def test_advancing_the_clock_skips_the_test() -> None:
    with pytest.raises(pytest.skip.Exception, match=r"broker_clock\.advance: the clock of a real"):
        RealClock().advance("30m")


def test_unknown_clock_attribute_raises_attribute_error() -> None:
    assert not hasattr(RealClock(), "rewind")


# -- Available and unavailable message details


def test_published_message_has_everything_except_its_routing() -> None:
    event = Published(2, 3, "client", 1000.7, "/", "e", "k", True, 0, 1, Properties(), b"1")
    seen = SentMessage(event)
    assert str(seen) == "exchange 'e', routing key 'k': b'1'"
    assert (seen.time, seen.mandatory, seen.by) == (1000, True, "channel 3 of connection 2")
    with pytest.raises(pytest.skip.Exception, match=r"^PublishedMessage\.queues: "):
        _ = seen.queues
    with pytest.raises(pytest.skip.Exception, match=r"^PublishedMessage\.unroutable: "):
        _ = seen.unroutable


def test_queued_message_has_everything_except_its_expiry() -> None:
    seen = FetchedMessage(Message("", "q", Properties(), b"1"), redelivered=True)
    assert (seen.body, seen.redelivered) == (b"1", True)
    with pytest.raises(pytest.skip.Exception, match=r"^QueuedMessage\.expires: "):
        _ = seen.expires
