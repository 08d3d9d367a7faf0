"""The test kit's timeouts, including with a frozen clock and in a debugger."""

from __future__ import annotations

import bdb
import re
import sys
import time
from pathlib import Path

import pika
import pytest

from minibroker.common.real_time import new_event_loop
from minibroker.testing import NotSettled, TestBroker
from minibroker.testing.waiting import deadline as deadline_module
from minibroker.testing.waiting.deadline import Deadline, is_debugged, set_default_timeout


@pytest.fixture(autouse=True)
def _setting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deadline_module, "_default_timeout", [5.0])


def test_default_timeout_applies_to_waits_without_a_timeout() -> None:
    set_default_timeout(60)
    assert 50 < Deadline(None).remaining <= 60
    assert 2 < Deadline(3).remaining <= 3
    with pytest.raises(ValueError, match="at least 0 seconds, not -1"):
        set_default_timeout(-1)


def test_only_the_default_timeout_is_disabled_in_a_debugger() -> None:
    set_default_timeout(0)
    assert Deadline(None).remaining == 0
    debugger = bdb.Bdb()
    debugger.reset()
    before = sys.gettrace()
    sys.settrace(debugger.trace_dispatch)
    try:
        assert is_debugged()
        assert Deadline(None).remaining > 0
        assert Deadline(0).remaining == 0
    finally:
        sys.settrace(before)


def test_wait_checks_once_more_after_the_deadline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now, results = [0.0], iter([False, True])
    monkeypatch.setattr(deadline_module, "monotonic", lambda: now[0])

    def check(messages: object) -> bool:
        now[0] += 1000
        return next(results)

    with TestBroker() as broker, broker.connect() as connection:
        connection.channel().declare_queue("q")
        broker.assert_queue("q", bodies=check, within=5)


def test_settle_times_out_and_the_broker_closes_with_frozen_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        "minibroker.server.hosting.new_event_loop", lambda *_, **__: new_event_loop()
    )
    monkeypatch.setattr(time, "monotonic", lambda: 7.0)  # as freezegun does
    with TestBroker() as broker:
        connection = pika.BlockingConnection(pika.URLParameters(broker.url))
        channel = connection.channel()
        channel.queue_declare("q")
        channel.basic_consume("q", print)
        channel.basic_publish("", "q", b"1")
        with pytest.raises(NotSettled, match="holds 1 unacked"):
            broker.settle(0.01)
        broker.clock.advance("1m")
    monkeypatch.undo()
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        connection.process_data_events(time_limit=5)


def test_no_wait_uses_a_clock_that_a_test_can_freeze() -> None:
    kit = Path(deadline_module.__file__).parents[1]
    forbidden = re.compile(r"time\.monotonic|from time import .*monotonic")
    files = [*kit.rglob("*.py"), *(kit.parent / "common").glob("t*.py")]
    assert [file for file in files if forbidden.search(file.read_text(encoding="utf-8"))] == []


@pytest.mark.parametrize("text", ["2s", "2"])
def test_non_numeric_timeout_is_rejected(text: str) -> None:
    with TestBroker() as broker:
        for wait in (broker.settle, lambda within: broker.assert_published(within=within)):
            with pytest.raises(TypeError, match=f"a number of seconds .real time., not '{text}'"):
                wait(text)
