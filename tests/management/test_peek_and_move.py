"""Peeking at, moving and deleting a queue's messages over HTTP."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from minibroker import Broker

    from .api_client import ApiClient

Q = "/queues/%2F/a"


@pytest.fixture(autouse=True)
def _two_queues(broker: Broker) -> None:
    """Declare queue `a` with two messages, and an empty queue `b`."""
    with broker.connect() as connection:
        channel = connection.channel()
        for queue in ("a", "b"):
            channel.declare_queue(queue)
        for body in (b"1", b"\xff2"):
            channel.publish("", "a", body)


def test_peek_returns_pages_in_the_format_of_get_and_removes_nothing(api: ApiClient) -> None:
    page = api("POST", f"{Q}/peek", {"count": 1}).json
    assert page["messages"][0].pop("ref").startswith("1@")
    assert page["messages"] == [
        {
            "number": 1, "state": "ready", "payload_bytes": 1, "redelivered": False,
            "delivery_count": 0, "exchange": "", "routing_key": "a", "properties": [],
            "payload": "1", "payload_encoding": "string",
        }
    ]  # fmt: skip
    rest = api("POST", f"{Q}/peek", {"after": page["next"], "truncate": 1}).json
    assert [each["payload"] for each in rest["messages"]] == ["/w=="]
    assert rest["next"] is None
    got = {"count": 5, "ackmode": "ack_requeue_false", "encoding": "auto"}
    assert [each["redelivered"] for each in api("POST", f"{Q}/get", got).json] == [False, False]


def test_messages_move_to_a_queue_and_to_an_exchange(api: ApiClient) -> None:
    assert api("POST", f"{Q}/move", {"to": "b", "numbers": [2]}).json == {"count": 1, "left": []}
    fields = {"exchange": "amq.direct", "routing_key": "k"}
    reason = "exchange 'amq.direct' has no queue for the routing key 'k'"
    left = [{"reason": reason, "count": 1}]
    assert api("POST", f"{Q}/move", fields).json == {"count": 0, "left": left}
    default = {"exchange": "amq.default", "routing_key": "b"}
    assert api("POST", f"{Q}/copy", default).json["count"] == 1
    assert api("POST", f"{Q}/delete", {"numbers": [1]}).json["count"] == 1
    assert len(api("POST", "/queues/%2F/b/peek").json["messages"]) == 2


@pytest.mark.parametrize(
    ("verb", "body", "reason"),
    [
        ("peek", {"count": 10_001}, "at most 10000"),
        ("peek", {"count": 0}, "count must be at least 1"),
        ("peek", {"encoding": "hex"}, "auto or base64"),
        ("peek", {"after": [1]}, "after must be a message number"),
        ("move", {}, "specify exactly one target"),
        ("move", {"to": "b", "numbers": "1"}, "a list of message numbers"),
        ("move", {"to": "b", "limit": 0}, "limit must be at least 1"),
        ("delete", {}, "numbers is required"),
    ],
)
def test_an_invalid_request_is_rejected_with_the_reason(
    api: ApiClient, verb: str, body: dict[str, Any], reason: str
) -> None:
    answer = api("POST", f"{Q}/{verb}", body)
    assert answer.status == 400
    assert reason in answer.reason


def test_a_missing_object_is_not_found(api: ApiClient) -> None:
    assert api("POST", "/queues/%2F/nope/peek").status == 404
    assert api("POST", f"{Q}/move", {"to": "nope"}).status == 404
    assert api("POST", "/exchanges/%2F/nope/peek").status == 404
