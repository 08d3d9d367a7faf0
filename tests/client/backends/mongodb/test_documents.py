from __future__ import annotations

from typing import Any

import pytest

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.backends.mongodb.documents import decode_document, encode_document
from minibroker_client.remote.driver import Outgoing

FULL = Properties(
    content_type="text/plain", priority=9, correlation_id="c", type="t", headers={"a": [1, b"\xff"]}
)
MESSAGE = Message("e", "k", FULL, b"\x00\xff")
NOW = 1_700_000_000_000


def as_leased(document: dict[str, Any], count: int = 1) -> dict[str, Any]:
    """Return the document as it is after leasing."""
    return {**document, "token": "mine", "count": count}


def test_a_message_round_trips() -> None:
    document = encode_document(Outgoing("q", MESSAGE, 1234), 7, 5, NOW)
    leased = decode_document(as_leased(document, 3))
    assert leased.message.properties == FULL
    assert (leased.message.exchange, leased.message.routing_key) == ("e", "k")
    assert leased.message.body == b"\x00\xff"
    assert leased.queue == "q"
    assert (leased.deliveries, leased.expires) == (2, 1234)
    assert leased.token == (document["_id"], "mine")


def test_a_new_document_is_ready_and_not_leased() -> None:
    document = encode_document(Outgoing("q", MESSAGE), 7, 5, NOW)
    fields = {name: document[name] for name in ("queue", "seq", "until", "token", "count")}
    assert fields == {"queue": "q", "seq": 7, "until": 0, "token": "", "count": 0}
    assert "expires" not in document
    assert decode_document(as_leased(document)).expires is None


def test_a_delayed_document_is_not_ready_until_due() -> None:
    assert encode_document(Outgoing("q", MESSAGE, None, 500), 7, 5, NOW)["until"] == NOW + 500


@pytest.mark.parametrize(("priority", "order"), [(None, 0), (0, 0), (3, -3), (9, -5)])
def test_a_higher_priority_up_to_the_queues_highest_has_a_lower_order(
    priority: int | None, order: int
) -> None:
    message = Message("", "q", Properties(priority=priority), b"")
    assert encode_document(Outgoing("q", message), 7, 5, NOW)["order"] == order


def test_properties_are_stored_as_readable_fields() -> None:
    document = encode_document(Outgoing("q", MESSAGE), 7, 5, NOW)
    assert document["body"] == b"\x00\xff"
    assert (document["type"], document["content_type"]) == ("t", "text/plain")


def test_two_documents_of_one_message_have_different_ids() -> None:
    ids = {encode_document(Outgoing("q", MESSAGE), 7, 5, NOW)["_id"] for _ in range(2)}
    assert len(ids) == 2


@pytest.mark.parametrize(
    ("body", "expected"), [("text é", "text é"), (7, "7"), (None, "None"), ({"a": 1}, "{'a': 1}")]
)
def test_a_foreign_body_is_read_as_text(body: object, expected: str) -> None:
    document = {"_id": 1, "queue": "q", "body": body, "token": "mine", "type": "t", "n": 5}
    leased = decode_document(document)
    assert leased.message.body == expected.encode()
    assert leased.message.properties == Properties(content_type="text/plain", type="t")
    assert (leased.message.routing_key, leased.deliveries) == ("q", 0)


def test_a_foreign_document_may_set_its_content_type() -> None:
    document = {"_id": 1, "queue": "q", "body": "{}", "token": "t", "content_type": "x/y"}
    assert decode_document(document).message.properties.content_type == "x/y"


@pytest.mark.parametrize("expires", ["soon", {}, float("nan")])
def test_an_invalid_expiry_time_is_ignored(expires: object) -> None:
    document = {"_id": 1, "queue": "q", "body": "x", "token": "t", "expires": expires}
    assert decode_document(document).expires is None
