"""Injecting faults over HTTP, as observed by real clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pika
import pytest

from minibroker.testing import TestBroker
from minibroker.testing.control import Target, serve_control
from minibroker.testing.control.fault_routes import ACTIONS
from minibroker.testing.faults import Fault

from .http_client import Caller

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PERSISTENT = pika.BasicProperties(delivery_mode=2)


@pytest.fixture
def channel(broker: TestBroker) -> Iterator[Any]:
    """Yield a pika channel in confirm mode, with a durable queue `q`."""
    connection = pika.BlockingConnection(pika.URLParameters(broker.url))
    made = connection.channel()
    made.confirm_delivery()
    made.queue_declare("q", durable=True)
    yield made
    if connection.is_open:
        connection.close()


def test_a_connection_is_closed_after_the_third_publish(ask: Caller, channel: Any) -> None:
    made = ask.post("/faults", at="publish", number=3, queue="q", do="close_connection", text="no")
    assert made == {
        "at": "publish", "number": 3, "seen": 0, "left": 1, "do": ["close_connection(320)"],
    }  # fmt: skip
    for _ in range(2):
        channel.basic_publish("", "q", b"x")
    assert ask.get("/faults")["waiting"][0]["seen"] == 2
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320, .*no"):
        channel.basic_publish("", "q", b"x")
    said = ask.get("/faults")
    assert said["waiting"] == []
    (happened,) = said["happened"]
    assert (happened["what"], happened["iso"][:10]) == ("close_connection", "2026-01-01")
    assert happened["text"].startswith("close_connection(320) at publish to the default exchange")
    assert ask.get("/queues/q")["ready"] == 3


def test_every_action_is_available_over_http() -> None:
    names = {name for name in vars(Fault) if not name.startswith("_")}
    assert set(ACTIONS) == names - {"call", "times", "optional"}


@pytest.mark.parametrize("action", sorted(set(ACTIONS) - {"lose_ack", "out_of_order"}))
def test_every_action_is_accepted_for_a_publish(
    ask: Caller, broker: TestBroker, action: str
) -> None:
    code = 406 if action == "close_channel" else 320
    made = ask.post("/faults", at="publish", do=[action], code=code, duration="5s")
    assert made["do"][0].startswith(f"{action}(")
    assert len(broker.faults.at["publish"]) == 1


def test_fault_can_repeat_fire_randomly_and_have_several_actions(ask: Caller, channel: Any) -> None:
    ask.post("/faults", at="publish", number=2, every=True, times=2, do=["deliver_twice", "nack"])
    answers = []
    for _ in range(6):
        try:
            channel.basic_publish("", "q", b"x")
            answers.append("ack")
        except pika.exceptions.NackError:
            answers.append("nack")
    assert answers == ["ack", "nack", "ack", "nack", "ack", "ack"]
    ask.post("/faults", at="publish", chance=1, seed=7, do="nack")
    with pytest.raises(pika.exceptions.NackError):
        channel.basic_publish("", "q", b"x")


def test_invalid_fault_is_rejected_and_not_registered(ask: Caller, broker: TestBroker) -> None:
    for fields, said in (
        ({"do": "nack"}, "'at' is required"),
        ({"at": "publish"}, "'do' must be one or more of close_connection"),
        ({"at": "publish", "do": []}, "out_of_order, got []"),
        ({"at": "publish", "do": ["nack", "burn"]}, "out_of_order, got ['nack', 'burn']"),
        ({"at": "publishes", "do": "nack"}, "unknown kind of event 'publishes'"),
        ({"at": "delivery", "do": "nack"}, "nack() does not apply to delivery events"),
        ({"at": "publish", "do": "close_channel"}, "'code' is required"),
        ({"at": "publish", "do": "close_channel", "code": 320}, "closes a connection, not a"),
        ({"at": "publish", "do": "block"}, "'duration' is required"),
        ({"at": "publish", "do": "block", "duration": True}, "number of seconds, got True"),
        ({"at": "publish", "do": "delay_confirm", "duration": "soon"}, "'soon' is not a duration"),
        ({"at": "publish", "do": "nack", "times": 0}, "times(0)"),
        ({"at": "publish", "do": "nack", "number": 0}, "events are numbered from 1"),
        ({"at": "connect", "do": "abort", "queue": "q"}, "filter does not apply to connect"),
    ):
        assert said in ask.refused("POST", "/faults", 400, **fields), fields
    assert not any(broker.faults.at.values())


def test_connections_are_closed_or_aborted_immediately(ask: Caller, channel: Any) -> None:
    (shown,) = ask.get("/connections")["connections"]
    (happened,) = ask.post("/faults/now", connection=str(shown["number"]), do="abort")["happened"]
    assert happened["text"] == f"abort() of {shown['name']}"
    with pytest.raises(pika.exceptions.StreamLostError):
        channel.connection.process_data_events(20)
    assert "no open connection matches 'x'" in ask.refused(
        "POST", "/faults/now", 404, connection="x", do="abort"
    )
    assert "one or more of" in ask.refused("POST", "/faults/now", 400, do="nack")
    assert "must be a single action" in ask.refused(
        "POST", "/faults/now", 400, do=["abort", "half_open"]
    )
    assert "closes a channel" in ask.refused(
        "POST", "/faults/now", 400, do="close_connection", code=406
    )


def test_publishers_are_blocked_and_released(ask: Caller, broker: TestBroker) -> None:
    ask.post("/faults/block", duration="5s")
    assert "blocked by an injected fault" in ask.refused("POST", "/publish", 409, routing_key="q")
    ask.post("/clock/advance", by="5s")
    ask.post("/publish", routing_key="q")
    ask.post("/faults/block")
    ask.post("/faults/release")
    ask.post("/publish", routing_key="q")
    assert "'soon' is not a duration" in ask.refused("POST", "/faults/block", 400, duration="soon")


def test_logins_are_refused(ask: Caller, broker: TestBroker) -> None:
    url = pika.URLParameters(broker.url)
    ask.post("/faults/refuse_logins", times=1, user="guest")
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        pika.BlockingConnection(url)
    pika.BlockingConnection(url).close()
    assert "must be at least 1" in ask.refused("POST", "/faults/refuse_logins", 400, times=0)


def test_all_faults_can_be_removed(ask: Caller, broker: TestBroker, channel: Any) -> None:
    ask.post("/faults", at="publish", do="nack")
    ask.post("/faults/split_writes", size=1)
    assert "size (in bytes) and seed" in ask.refused("POST", "/faults/split_writes", 400)
    ask.post("/faults/refuse_logins")
    ask.post("/faults/now", do="half_open")
    assert ask.done("DELETE", "/faults") == {"killed": False, "waiting": [], "happened": []}
    assert broker.faults.clients.split is None
    ask.post("/reset")  # aborts half-open connections
    with pytest.raises(pika.exceptions.StreamLostError):
        channel.connection.process_data_events(20)


def test_reset_reports_the_faults_that_never_fired(ask: Caller, channel: Any) -> None:
    ask.post("/faults", at="publish", queue="qq", do="nack")
    ask.refused("POST", "/faults", 400, at="publish", do="close_channel", code=320)
    channel.basic_publish("", "q", b"x")
    assert ask.post("/reset")["never_happened"] == [
        "faults.after(publish=1, queue='qq').nack() never fired: no publish matched queue 'qq' "
        "(seen: 'q')"
    ]
    assert ask.post("/reset")["never_happened"] == []
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        channel.connection.process_data_events(20)


def test_the_broker_is_killed_and_started_again(ask: Caller, channel: Any) -> None:
    channel.basic_publish("", "q", b"kept", PERSISTENT)
    channel.basic_publish("", "q", b"lost")
    said = ask.post("/kill")
    assert (said["killed"], said["happened"][0]["what"]) == (True, "kill")
    with pytest.raises(pika.exceptions.StreamLostError):
        channel.connection.process_data_events(20)
    assert not ask.post("/restart")["killed"]
    assert [each["body"] for each in ask.get("/queues/q/messages")["messages"]] == ["kept"]
    ask.post("/kill", keep=False)
    ask.post("/reset")
    assert not ask.get("/faults")["killed"]
    assert ask.get("/queues")["queues"] == []


def test_kill_without_keep_is_rejected_with_a_data_directory(tmp_path: Path) -> None:
    with TestBroker(data=tmp_path) as broker:
        endpoint = serve_control(Target(broker, broker.server))
        with Caller(endpoint.url) as ask:
            assert "not supported with a data directory" in ask.refused(
                "POST", "/kill", 409, keep=False
            )
        endpoint.close()
