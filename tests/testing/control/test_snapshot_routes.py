"""Saving and restoring named snapshots over HTTP."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import ConnectionForced
from minibroker.testing import TestBroker
from minibroker.testing.control import Target, serve_control

from .http_client import ControlClient

if TYPE_CHECKING:
    from pathlib import Path


def test_snapshot_can_be_restored_repeatedly(api: ControlClient, broker: TestBroker) -> None:
    connection = broker.connect()
    connection.channel().declare_queue("q")
    api.post("/publish", routing_key="q", body="x")
    saved = api.post("/snapshots", name="filled")
    assert (saved["name"], saved["queues"], saved["iso"][:4]) == ("filled", 1, "2026")
    assert api.get("/snapshots") == {"snapshots": [saved]}
    for _ in range(2):
        api.post("/reset")
        assert api.get("/queues")["queues"] == []
        assert api.post("/snapshots/filled/restore") == saved
        assert [each["body"] for each in api.get("/queues/q/messages")["messages"]] == ["x"]
    with pytest.raises(ConnectionForced):
        connection.channel()


def test_unknown_snapshot_error_lists_the_saved_ones(api: ControlClient) -> None:
    assert "'name' is required" in api.expect_error("POST", "/snapshots", 400)
    api.post("/snapshots", name="a/b")
    text = api.expect_error("POST", "/snapshots/a%2Fbc/restore", 404)
    assert text == "snapshot 'a/bc' does not exist; did you mean 'a/b'?"
    api.expect_error("DELETE", "/snapshots/x", 404)
    assert api.expect_ok("DELETE", "/snapshots/a%2Fb") == {"deleted": "a/b"}
    assert api.get("/snapshots") == {"snapshots": []}


def test_broker_with_a_data_directory_cannot_be_restored(tmp_path: Path) -> None:
    with TestBroker(data=tmp_path) as broker:
        endpoint = serve_control(Target(broker, broker.server))
        with ControlClient(endpoint.url) as api:
            api.post("/snapshots", name="s")
            assert "cannot restore a snapshot" in api.expect_error(
                "POST", "/snapshots/s/restore", 409
            )
        endpoint.close()
