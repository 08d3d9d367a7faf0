"""Advancing the clock over HTTP, as observed by a real client."""

from __future__ import annotations

import socket
from urllib.parse import urlsplit

import pika

from minibroker.clock import SystemClock
from minibroker.testing import TestBroker
from minibroker.testing.control import Target, serve_control
from minibroker.testing.waiting import activity

from .http_client import ControlClient

START = 1_767_225_600_000


def test_clock_reports_the_time_and_the_next_deadline(
    api: ControlClient, broker: TestBroker
) -> None:
    assert api.get("/clock") == {
        "now": START,
        "iso": "2026-01-01T00:00:00.000+00:00",
        "next_deadline": None,
        "next_deadline_iso": None,
    }
    with broker.connect() as connection:
        connection.channel().declare_queue("q", arguments={"x-expires": 60_000})
        assert api.get("/clock")["next_deadline"] == START + 60_000
        assert api.get("/clock")["next_deadline_iso"] == "2026-01-01T00:01:00.000+00:00"


def test_half_an_hour_passes_and_a_message_expires_and_is_dead_lettered(
    api: ControlClient, broker: TestBroker
) -> None:
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("dead")
        channel.queue_declare(
            "q",
            arguments={
                "x-message-ttl": 1_800_000,
                "x-dead-letter-exchange": "",
                "x-dead-letter-routing-key": "dead",
            },
        )
        # Without a confirm, the broker may not have read the publish when the clock advances.
        channel.basic_publish("", "q", b"late")
        assert api.post("/clock/advance", by="29m")["now"] == START + 29 * 60_000
        assert channel.basic_get("dead", auto_ack=True)[0] is None
        assert api.post("/clock/advance", by=60)["iso"] == "2026-01-01T00:30:00.000+00:00"
        got, properties, body = channel.basic_get("dead", auto_ack=True)
        assert got is not None
        assert body == b"late"
        assert properties.headers["x-death"][0]["reason"] == "expired"


def test_clock_advances_to_the_next_deadline(api: ControlClient, broker: TestBroker) -> None:
    with broker.connect() as connection:
        channel = connection.channel()
        for minutes in (20, 5):
            channel.declare_queue(f"q{minutes}", arguments={"x-expires": minutes * 60_000})
        assert api.post("/clock/advance_to_next")["now"] == START + 5 * 60_000
        assert list(broker.vhosts["/"].queues) == ["q20"]
        assert api.post("/clock/advance_to_next")["now"] == START + 20 * 60_000
        assert api.expect_error("POST", "/clock/advance_to_next", 409).startswith(
            "there is no next deadline"
        )
        assert api.get("/clock")["now"] == START + 20 * 60_000


def test_handshake_timeout_does_not_count_as_a_deadline(
    api: ControlClient, broker: TestBroker
) -> None:
    parts = urlsplit(broker.url)
    assert parts.hostname is not None
    with socket.create_connection((parts.hostname, parts.port), timeout=20) as sock:
        sock.sendall(b"AMQP\x00\x00\x09\x01")
        assert sock.recv(1)
        assert broker._next_deadline() is not None
        assert api.get("/clock")["next_deadline"] is None
        api.expect_error("POST", "/clock/advance_to_next", 409)


def test_invalid_duration_is_rejected_and_the_clock_is_unchanged(api: ControlClient) -> None:
    wrong: list[object] = ["x", "-1s", "", -1, True, None, [], 1e300, "99999999d"]
    for by in wrong:
        assert "'by'" in api.expect_error("POST", "/clock/advance", 400, by=by)
    assert "beyond the year 9999" in api.expect_error("POST", "/clock/advance", 400, by="9000000d")
    assert "unknown field 'for'" in api.expect_error("POST", "/clock/advance", 400, **{"for": "1m"})
    assert api.get("/clock")["now"] == START


def test_clock_callback_receives_the_new_time(broker: TestBroker) -> None:
    moved: list[int] = []
    endpoint = serve_control(Target(broker, broker.server, on_clock_advance=moved.append))
    with ControlClient(endpoint.url) as api:
        api.post("/clock/advance", by="1s")
    endpoint.close()
    assert moved == [START + 1000]


def test_system_clock_is_reported_but_cannot_be_advanced() -> None:
    with TestBroker(clock=SystemClock()) as broker:
        endpoint = serve_control(Target(broker, broker.server))
        with ControlClient(endpoint.url) as api:
            before = api.get("/clock")["now"]
            assert before > START
            assert "--clock manual" in api.expect_error("POST", "/clock/advance", 409, by="1m")
            assert "--clock manual" in api.expect_error("POST", "/clock/advance_to_next", 409)
            assert api.get("/clock")["now"] < before + 60_000
        endpoint.close()


def test_reply_warns_if_the_clock_moves_on_without_a_consumer(api, broker, monkeypatch) -> None:
    monkeypatch.setattr(activity, "external_connections", lambda _: broker.connections())
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True)
    assert "warning" not in api.post("/clock/advance", by="1s")
    channel.publish("", "q", b"held")
    channel.get("q")
    assert "after 0.01 seconds" in api.post("/clock/advance", by="1s", timeout=0.01)["warning"]
