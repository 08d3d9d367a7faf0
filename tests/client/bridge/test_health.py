"""The `Health` record of a link."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import pytest

from minibroker_client.bridge.health import Health

EARLIER = datetime(2026, 5, 1, 12, 0, 0, tzinfo=UTC)
LATER = datetime(2026, 5, 1, 12, 0, 9, tzinfo=UTC)


@pytest.fixture(autouse=True)
def frozen_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("minibroker_client.bridge.health._now", lambda: LATER)


def test_since_is_when_the_state_changed() -> None:
    health = Health("up", since=EARLIER)
    health._set_state("starting")
    assert health.since == EARLIER
    health._set_state("running")
    assert (health.state, health.since) == ("running", LATER)


def test_the_last_error_stays_with_its_time() -> None:
    health = Health("up")
    health._record_error("one")
    health._record_error("two")
    health._set_state("running")
    assert (health.errors, health.last_error, health.last_error_at) == (2, "two", LATER)


def test_a_copy_does_not_change() -> None:
    health = Health("up")
    copy = health._copy()
    health.forwarded = 3
    assert copy.forwarded == 0


def test_as_dict_is_json_serializable() -> None:
    health = Health("up", since=EARLIER)
    assert json.loads(json.dumps(health.as_dict()))["since"] == "2026-05-01T12:00:00+00:00"
    assert health.as_dict()["last_error_at"] is None
    health._record_error("no")
    assert health.as_dict()["last_error_at"] == "2026-05-01T12:00:09+00:00"


def test_str_shows_the_error_only_while_it_is_current() -> None:
    health = Health("up", since=EARLIER)
    assert str(health).endswith("0 forwarded, lag ?")
    health.lag = 7
    health._record_error("it is away")
    health._set_state("retrying")
    assert str(health).endswith("lag 7, last error: it is away")
    health._set_state("running")
    assert str(health).endswith("0 forwarded, lag 7")
