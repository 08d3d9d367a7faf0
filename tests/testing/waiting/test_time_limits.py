"""How long the kit waits, and that neither a frozen clock nor a debugger ends it wrongly."""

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
    monkeypatch.setattr(deadline_module, "_patience", [5.0])


def test_one_setting_is_for_all_waits_that_are_not_told_how_long() -> None:
    set_default_timeout(60)
    assert 50 < Deadline(None).left <= 60
    assert 2 < Deadline(3).left <= 3
    with pytest.raises(ValueError, match="at least 0 seconds, not -1"):
        set_default_timeout(-1)


def test_a_wait_has_no_end_while_somebody_debugs_unless_it_was_told_one() -> None:
    set_default_timeout(0)
    assert Deadline(None).left == 0
    debugger = bdb.Bdb()
    debugger.reset()
    before = sys.gettrace()
    sys.settrace(debugger.trace_dispatch)
    try:
        assert is_debugged()
        assert Deadline(None).left > 0
        assert Deadline(0).left == 0
    finally:
        sys.settrace(before)


def test_who_had_no_processor_until_the_time_was_over_looks_once_more(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now, looks = [0.0], iter([False, True])
    monkeypatch.setattr(deadline_module, "monotonic", lambda: now[0])

    def look(messages: object) -> bool:
        now[0] += 1000
        return next(looks)

    with TestBroker() as broker, broker.connect() as connection:
        connection.channel().declare_queue("q")
        broker.assert_queue("q", bodies=look, within=5)


def test_settle_gives_up_and_a_broker_ends_where_a_test_has_frozen_the_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("minibroker.server.hosting.new_event_loop", lambda _: new_event_loop())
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


def test_no_wait_of_the_kit_goes_by_a_clock_that_a_test_can_freeze() -> None:
    kit = Path(deadline_module.__file__).parents[1]
    asked = re.compile(r"time\.monotonic|from time import .*monotonic")
    files = [*kit.rglob("*.py"), *(kit.parent / "common").glob("t*.py")]
    assert [file for file in files if asked.search(file.read_text())] == []


@pytest.mark.parametrize("text", ["2s", "2"])
def test_how_long_to_wait_is_a_number_and_else_refused_by_what_it_is(text: str) -> None:
    with TestBroker() as broker:
        for wait in (broker.settle, lambda within: broker.assert_published(within=within)):
            with pytest.raises(TypeError, match=f"a number of seconds .real time., not '{text}'"):
                wait(text)
