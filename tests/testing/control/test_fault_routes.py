"""Injecting faults over HTTP, as observed by real clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pika
import pytest

from minibroker.testing import TestBroker
from minibroker.testing.control import Target, serve_control
from minibroker.testing.control.fault_routes import ACTIONS
from minibroker.testing.faults import Fault

from .http_client import ControlClient

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PERSISTENT = pika.BasicProperties(delivery_mode=2)


@pytest.fixture
def channel(broker: TestBroker) -> Iterator[Any]:
    """Yield a pika channel in confirm mode, with a durable queue `q`."""
    connection = pika.BlockingConnection(pika.URLParameters(broker.url))
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare("q", durable=True)
    yield channel
    if connection.is_open:
        connection.close()


def test_a_connection_is_closed_after_the_third_publish(api: ControlClient, channel: Any) -> None:
    created = api.post(
        "/faults", at="publish", number=3, queue="q", do="close_connection", text="no"
    )
    assert created.pop("id")
    assert created == {
        "at": "publish", "number": 3, "seen": 0, "left": 1, "do": ["close_connection(320)"],
    }  # fmt: skip
    for _ in range(2):
        channel.basic_publish("", "q", b"x")
    assert api.get("/faults")["waiting"][0]["seen"] == 2
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320, .*no"):
        channel.basic_publish("", "q", b"x")
    response = api.get("/faults")
    assert response["waiting"] == []
    (happened,) = response["happened"]
    assert (happened["what"], happened["iso"][:10]) == ("close_connection", "2026-01-01")
    assert happened["text"].startswith("close_connection(320) at publish to the default exchange")
    assert api.get("/queues/q")["ready"] == 3


def test_every_action_is_available_over_http() -> None:
    names = {name for name in vars(Fault) if not name.startswith("_")}
    assert set(ACTIONS) == names - {"call", "crash_consumer", "times", "optional"}


@pytest.mark.parametrize(
    "action", sorted(set(ACTIONS) - {"lose_ack", "lose_delivery", "out_of_order"})
)
def test_every_action_is_accepted_for_a_publish(
    api: ControlClient, broker: TestBroker, action: str
) -> None:
    code = 406 if action == "close_channel" else 320
    created = api.post("/faults", at="publish", do=[action], code=code, duration="5s")
    assert created["do"][0].startswith(f"{action}(")
    assert len(broker.faults.at["publish"]) == 1


def test_fault_can_repeat_fire_randomly_and_have_several_actions(
    api: ControlClient, channel: Any
) -> None:
    api.post("/faults", at="publish", number=2, every=True, times=2, do=["deliver_twice", "nack"])
    answers = []
    for _ in range(6):
        try:
            channel.basic_publish("", "q", b"x")
            answers.append("ack")
        except pika.exceptions.NackError:
            answers.append("nack")
    assert answers == ["ack", "nack", "ack", "nack", "ack", "ack"]
    api.post("/faults", at="publish", chance=1, seed=7, do="nack")
    with pytest.raises(pika.exceptions.NackError):
        channel.basic_publish("", "q", b"x")


def test_invalid_fault_is_rejected_and_not_registered(
    api: ControlClient, broker: TestBroker
) -> None:
    for fields, expected in (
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
        assert expected in api.expect_error("POST", "/faults", 400, **fields), fields
    assert not any(broker.faults.at.values())


def test_connections_are_closed_or_aborted_immediately(api: ControlClient, channel: Any) -> None:
    (shown,) = api.get("/connections")["connections"]
    (happened,) = api.post("/faults/now", connection=str(shown["number"]), do="abort")["happened"]
    assert happened["text"] == f"abort() of {shown['name']}"
    with pytest.raises(pika.exceptions.StreamLostError):
        channel.connection.process_data_events(20)
    assert "no open connection matches 'x'" in api.expect_error(
        "POST", "/faults/now", 404, connection="x", do="abort"
    )
    assert "one or more of" in api.expect_error("POST", "/faults/now", 400, do="nack")
    assert "must be a single action" in api.expect_error(
        "POST", "/faults/now", 400, do=["abort", "half_open"]
    )
    assert "closes a channel" in api.expect_error(
        "POST", "/faults/now", 400, do="close_connection", code=406
    )


def test_publishers_are_blocked_and_released(api: ControlClient, broker: TestBroker) -> None:
    api.post("/faults/block", duration="5s")
    assert "blocked by an injected fault" in api.expect_error(
        "POST", "/publish", 409, routing_key="q"
    )
    api.post("/clock/advance", by="5s")
    api.post("/publish", routing_key="q")
    api.post("/faults/block")
    api.post("/faults/release")
    api.post("/publish", routing_key="q")
    assert "'soon' is not a duration" in api.expect_error(
        "POST", "/faults/block", 400, duration="soon"
    )


def test_logins_are_refused(api: ControlClient, broker: TestBroker) -> None:
    url = pika.URLParameters(broker.url)
    api.post("/faults/refuse_logins", times=1, user="guest")
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        pika.BlockingConnection(url)
    pika.BlockingConnection(url).close()
    assert "must be at least 1" in api.expect_error("POST", "/faults/refuse_logins", 400, times=0)


def test_all_faults_can_be_removed(api: ControlClient, broker: TestBroker, channel: Any) -> None:
    api.post("/faults", at="publish", do="nack")
    api.post("/faults/split_writes", size=1)
    assert "size (in bytes) and seed" in api.expect_error("POST", "/faults/split_writes", 400)
    api.post("/faults/refuse_logins")
    api.post("/faults/now", do="half_open")
    left = api.expect_ok("DELETE", "/faults")
    assert (left["waiting"], left["happened"], len(left["not_happened"])) == ([], [], 2)
    assert broker.faults.clients.split is None
    api.expect_error("POST", "/reset", 409)  # aborts half-open connections
    with pytest.raises(pika.exceptions.StreamLostError):
        channel.connection.process_data_events(20)


def test_reset_fails_for_the_faults_that_never_fired(api: ControlClient, channel: Any) -> None:
    api.post("/faults", at="publish", queue="qq", do="nack")
    api.expect_error("POST", "/faults", 400, at="publish", do="close_channel", code=320)
    channel.basic_publish("", "q", b"x")
    api.post("/faults", at="get", do="abort", optional=True)
    assert api.expect_error("POST", "/reset", 409).splitlines()[:-1] == [
        "POST /faults:0: faults.after(publish=1, queue='qq').nack() never fired: no publish "
        "matched queue 'qq' (seen: 'q')"
    ]
    api.post("/reset")
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        channel.connection.process_data_events(20)


@pytest.mark.integration
def test_the_broker_is_killed_and_started_again(api: ControlClient, channel: Any) -> None:
    channel.basic_publish("", "q", b"kept", PERSISTENT)
    channel.basic_publish("", "q", b"lost")
    response = api.post("/kill")
    assert (response["killed"], response["happened"][0]["what"]) == (True, "kill")
    with pytest.raises(pika.exceptions.StreamLostError):
        channel.connection.process_data_events(20)
    assert not api.post("/restart")["killed"]
    assert [each["body"] for each in api.get("/queues/q/messages")["messages"]] == ["kept"]
    api.post("/kill", keep=False)
    api.post("/reset")
    assert not api.get("/faults")["killed"]
    assert api.get("/queues")["queues"] == []


def test_kill_without_keep_is_rejected_with_a_data_directory(tmp_path: Path) -> None:
    with TestBroker(data=tmp_path) as broker:
        endpoint = serve_control(Target(broker, broker.server))
        with ControlClient(endpoint.url) as api:
            assert "not supported with a data directory" in api.expect_error(
                "POST", "/kill", 409, keep=False
            )
        endpoint.close()
