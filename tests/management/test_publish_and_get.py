"""Publishing and getting messages."""

from __future__ import annotations

import base64

import pytest


@pytest.fixture(autouse=True)
def _queue(api):
    api("PUT", "/queues/%2F/q", {})


def publish(api, body="x", key="q", **properties):
    fields = {
        "routing_key": key,
        "payload": body,
        "payload_encoding": "string",
        "properties": properties,
    }
    return api("POST", "/exchanges/%2F/amq.default/publish", fields)


def get(api, ackmode="ack_requeue_true", count=10, **more):
    fields = {"count": count, "ackmode": ackmode, "encoding": "auto", **more}
    return api("POST", "/queues/%2F/q/get", fields)


def test_publish_reports_whether_the_message_was_routed(api):
    assert publish(api).json == {"routed": True}
    assert publish(api, key="nowhere").json == {"routed": False}


def test_get_returns_a_published_message_unchanged(api):
    headers = {"s": "é", "n": 1, "f": 1.5, "b": True, "l": [1, "x"], "t": {"a": 1}}
    publish(api, "é", message_id="1", priority=3, timestamp=1700000000, headers=headers, other=1)
    (message,) = get(api).json
    assert message["payload"] == "é"
    assert message["payload_bytes"] == 2
    assert message["properties"] == {
        "message_id": "1",
        "priority": 3,
        "timestamp": 1700000000,
        "headers": headers,
    }


def test_a_binary_body_is_returned_as_base64(api, broker):
    broker.connect().channel().publish("", "q", b"\xff\x00\x01")
    (message,) = get(api, truncate=2).json
    assert message["payload_encoding"] == "base64"
    assert base64.b64decode(message["payload"]) == b"\xff\x00"
    assert message["properties"] == []


@pytest.mark.parametrize(
    ("ackmode", "left"),
    [
        ("ack_requeue_true", ["1", "2"]),
        ("ack_requeue_false", ["2"]),
        ("reject_requeue_true", ["1", "2"]),
        ("reject_requeue_false", ["2"]),
    ],
)
def test_the_ackmode_determines_how_a_message_is_settled(api, ackmode, left):
    publish(api, "1")
    publish(api, "2")
    assert [each["payload"] for each in get(api, ackmode, 1).json] == ["1"]
    assert [each["payload"] for each in get(api).json] == left


def test_a_full_queue_rejects_a_publish(api):
    limits = {"x-max-length": 0, "x-overflow": "reject-publish"}
    api("PUT", "/queues/%2F/full", {"arguments": limits})
    assert "full" in publish(api, key="full").reason


@pytest.mark.parametrize(
    "wrong",
    [{"priority": "high"}, {"headers": {"x": None}}, {"timestamp": 10**30}, {"message_id": 1}],
)
def test_an_invalid_property_is_reported(api, wrong):
    answer = publish(api, **wrong)
    assert answer.status == 400
    assert next(iter(wrong)) in answer.reason


def test_missing_keys_are_named_together(api):
    answer = api("POST", "/exchanges/%2F/amq.default/publish", {"payload": "x", "properties": {}})
    assert answer.reason == "[{key_missing,routing_key},{key_missing,payload_encoding}]"


def test_a_forbidden_publish_is_a_400_rather_than_a_401(api):
    api("PUT", "/exchanges/%2F/inner", {"internal": True})
    fields = {"routing_key": "", "payload": "", "payload_encoding": "string", "properties": {}}
    answer = api("POST", "/exchanges/%2F/inner/publish", fields)
    assert answer.status == 400
    assert answer.reason.startswith("403 ACCESS_REFUSED - cannot publish to internal exchange")
