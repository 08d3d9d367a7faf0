"""Tracking of a channel's publisher confirms."""

from __future__ import annotations

from minibroker_client.lifecycle.publishes import PublishTracker


def test_a_publish_is_pending_until_it_is_confirmed() -> None:
    confirms = PublishTracker()
    confirms.published(1)
    assert confirms.is_pending(1)
    confirms.record_confirm(1, multiple=False, ok=True)
    assert not confirms.is_pending(1)
    assert confirms.take(1)


def test_multiple_confirms_all_publishes_up_to_a_number() -> None:
    confirms = PublishTracker()
    for number in (1, 2, 3):
        confirms.published(number)
    confirms.record_confirm(2, multiple=True, ok=False)
    assert [confirms.is_pending(number) for number in (1, 2, 3)] == [False, False, True]
    assert not confirms.take(1)
    assert not confirms.take(2)


def test_a_nack_is_reported_once() -> None:
    confirms = PublishTracker()
    confirms.published(1)
    confirms.record_confirm(1, multiple=False, ok=False)
    assert not confirms.take(1)
    assert confirms.take(1)
