"""A delivery may stay unacked for a long countdown, unless a consumer timeout is configured."""

from __future__ import annotations

from dataclasses import replace
from importlib import import_module
from typing import Any

import pytest

from minibroker import Broker, ManualClock
from minibroker.kombu import use
from minibroker.model.profile import get_profile

from ..support.waiting import TIMEOUT

kombu: Any = import_module("kombu")

HALF_AN_HOUR = 1_800_000


class ApplicationClock:
    """Hides from the transport that the broker has a manual clock."""

    def __init__(self, broker):
        self.now = broker.clock.now


@pytest.mark.parametrize("version", ["rabbitmq-4.2", "rabbitmq-4.3"])
@pytest.mark.parametrize("configured", [None, "broker", "queue"])
@pytest.mark.parametrize("where", ["directory", "in process"])
def test_only_a_configured_timeout_applies(where, configured, version, tmp_path, monkeypatch):
    clock, profile = ManualClock(), get_profile(version)
    arguments: dict[str, Any] = {"x-queue-type": "quorum"}
    if configured == "broker":
        profile = replace(profile, consumer_timeout=HALF_AN_HOUR)
    elif configured == "queue":
        arguments["x-consumer-timeout"] = HALF_AN_HOUR
    with Broker(data=tmp_path, fsync="never", clock=clock, profile=profile) as broker, use(broker):
        url = "minibroker://"
        if where == "directory":
            broker.share()
            url = f"minibroker+{tmp_path.as_uri()}?fsync=never"
        else:
            monkeypatch.setattr(broker, "clock", ApplicationClock(broker))
        with kombu.Connection(url) as connection:
            jobs = connection.SimpleQueue("jobs", queue_args=arguments)
            jobs.put("in two hours")
            jobs.put("fetched")
            jobs.get_nowait()
            jobs.get(timeout=TIMEOUT)
            monkeypatch.undo()
            clock.advance("2h")
            assert broker.vhosts["/"].queues["jobs"].message_count == (2 if configured else 0)
