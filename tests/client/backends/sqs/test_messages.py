from __future__ import annotations

import json
import re
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.backends.sqs.messages import (
    MAX_DELAY,
    decode_message,
    encode_entry,
    queue_name,
)
from minibroker_client.remote.driver import Outgoing

from ..drivers import outgoing

NOW = 1_700_000_000_000
TEXTS = st.none() | st.text(max_size=8)
PROPERTIES = st.builds(
    Properties,
    content_type=TEXTS,
    correlation_id=TEXTS,
    message_id=TEXTS,
    app_id=TEXTS,
    priority=st.none() | st.integers(0, 255),
    headers=st.none() | st.dictionaries(st.text(max_size=5), st.text(max_size=5), min_size=1),
)


def received(entry: dict[str, Any], count: int = 1) -> dict[str, Any]:
    """Return the message that SQS would deliver for a sent entry."""
    return {
        "MessageId": "of SQS",
        "ReceiptHandle": "handle",
        "Body": entry["MessageBody"],
        "Attributes": {"ApproximateReceiveCount": str(count)},
        "MessageAttributes": entry["MessageAttributes"],
    }


@given(PROPERTIES, st.binary(max_size=20) | st.text(max_size=20).map(str.encode))
def test_any_message_round_trips(properties: Properties, body: bytes) -> None:
    entry = encode_entry(Outgoing("q", Message("e", "k", properties, body), NOW), NOW)
    leased = decode_message("q", received(entry, 3))
    assert leased.message.properties == properties
    assert (leased.message.exchange, leased.message.routing_key) == ("e", "k")
    assert leased.message.body == body
    assert (leased.token, leased.deliveries, leased.expires) == ("handle", 2, NOW)


@given(PROPERTIES, st.binary(max_size=20) | st.text(max_size=20).map(str.encode))
def test_encoded_entries_are_valid_for_sqs(properties: Properties, body: bytes) -> None:
    entry = encode_entry(Outgoing("q", Message("e", "k", properties, body)), NOW)
    attributes = entry["MessageAttributes"]
    assert len(attributes) <= 10
    for text in (entry["MessageBody"], *(each["StringValue"] for each in attributes.values())):
        assert text
        assert not re.search("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]", text)


def test_text_bodies_and_common_properties_are_readable_by_other_programs() -> None:
    entry = encode_entry(outgoing("grüß".encode(), content_type="text/plain", type="greeting"), NOW)
    assert entry["MessageBody"] == "grüß"
    found = {name: each["StringValue"] for name, each in entry["MessageAttributes"].items()}
    assert found.pop("properties") == '{"routing_key": "q"}'
    assert found == {"content_type": "text/plain", "type": "greeting"}


@pytest.mark.parametrize(
    ("delay", "seconds", "due"),
    [
        (0, None, None),
        (1, 1, None),
        (1500, 2, None),
        (MAX_DELAY * 1000, MAX_DELAY, None),
        (MAX_DELAY * 1000 + 1, MAX_DELAY, NOW + MAX_DELAY * 1000 + 1),
        (86_400_000, MAX_DELAY, NOW + 86_400_000),
    ],
)
def test_a_delay_over_the_sqs_maximum_is_leased_with_its_due_time(
    delay: int, seconds: int | None, due: int | None
) -> None:
    entry = encode_entry(outgoing(delay=delay), NOW)
    assert entry.get("DelaySeconds") == seconds
    assert decode_message("q", received(entry)).due == due


def test_a_fifo_queue_uses_a_due_time_instead_of_a_native_delay() -> None:
    entry = encode_entry(outgoing(queue="q.fifo", delay=700), NOW)
    assert "DelaySeconds" not in entry
    assert decode_message("q.fifo", received(entry)).due == NOW + 700


def test_an_early_receive_of_a_delayed_message_is_not_a_delivery() -> None:
    entry = encode_entry(outgoing(queue="q.fifo", delay=60_000), NOW)
    found = received(entry, 3)
    found["Attributes"]["ApproximateFirstReceiveTimestamp"] = str(NOW)
    assert decode_message("q.fifo", found).deliveries == 1
    found["Attributes"]["ApproximateFirstReceiveTimestamp"] = str(NOW + 60_000)
    assert decode_message("q.fifo", found).deliveries == 2


@pytest.mark.parametrize("key", ["a", "a b", "grüß", "", "k" * 200])
def test_a_fifo_group_id_is_valid_for_sqs(key: str) -> None:
    entry = encode_entry(Outgoing("q.fifo", Message("", key, Properties(), b"")), NOW)
    assert re.fullmatch(r"[!-~]{1,128}", entry["MessageGroupId"])


def test_routing_keys_with_different_letters_are_different_groups() -> None:
    groups = {
        encode_entry(Outgoing("q.fifo", Message("", key, Properties(), b"")), NOW)["MessageGroupId"]
        for key in ("a b", "a  b", "ä", "ö", "a", "k" * 200, "k" * 201)
    }
    assert len(groups) == 7


@pytest.mark.parametrize(
    ("text", "kind"),
    [("plain", "text/plain"), ('{"n": 1}', "application/json"), ("[1]", "application/json")],
)
def test_a_foreign_message_has_its_text_as_body(text: str, kind: str) -> None:
    found = {"MessageId": "m", "ReceiptHandle": "h", "Body": text}
    leased = decode_message("q", found)
    assert (leased.message.body, leased.message.routing_key) == (text.encode(), "q")
    assert leased.message.properties == Properties(content_type=kind, message_id="m")


def test_attributes_of_another_program_are_headers() -> None:
    attributes = {
        "kind": {"DataType": "String", "StringValue": "order"},
        "size": {"DataType": "Number", "StringValue": "7"},
        "raw": {"DataType": "Binary", "BinaryValue": b"\x00\xff"},
    }
    found = {"ReceiptHandle": "h", "Body": "x", "MessageAttributes": attributes}
    headers = decode_message("q", found).message.properties.headers
    assert headers == {"kind": "order", "size": "7", "raw": b"\x00\xff"}


@pytest.mark.parametrize("text", ["no json", "[1]", "7", '{"expires": 7}'])
def test_a_foreign_attribute_with_a_reserved_name_is_treated_as_foreign(text: str) -> None:
    attributes = {"properties": {"DataType": "String", "StringValue": text}}
    found = {"ReceiptHandle": "h", "Body": "x", "MessageAttributes": attributes}
    leased = decode_message("q", found)
    assert (leased.message.body, leased.message.properties.content_type) == (b"x", "text/plain")


def test_a_body_mislabeled_as_base64_is_unchanged() -> None:
    fields = json.dumps({"body_encoding": "base64"})
    attributes = {"properties": {"DataType": "String", "StringValue": fields}}
    found = {"ReceiptHandle": "h", "Body": "no base64!", "MessageAttributes": attributes}
    assert decode_message("q", found).message.body == b"no base64!"


@pytest.mark.parametrize("name", ["jobs", "jobs.fifo", "A-z_0", "x" * 80])
def test_a_valid_name_is_unchanged(name: str) -> None:
    assert queue_name(name, "") == name


@given(st.text(min_size=1, max_size=100), st.sampled_from(["", "p-", "t" * 60 + "-"]))
def test_any_name_is_converted_to_a_valid_sqs_name(name: str, prefix: str) -> None:
    encoded = queue_name(name, prefix)
    assert re.fullmatch(r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo", encoded)
    assert encoded.endswith(".fifo") == name.endswith(".fifo")


def test_names_that_differ_only_in_invalid_characters_stay_distinct() -> None:
    names = ["a.b", "a b", "a-b", "a:b", "x" * 100, "x" * 101, "a.b.fifo"]
    assert len({queue_name(name, "") for name in names}) == len(names)
    assert queue_name("a.b", "").startswith("a-b-")


@pytest.mark.parametrize("shared", ["{}", '{"routing_key": "k"}', '{"colour": "red"}'])
@pytest.mark.parametrize("name", ["expires", "due", "content_type", "headers", "minibroker-copy"])
def test_a_binary_attribute_with_a_reserved_name_is_a_header(shared: str, name: str) -> None:
    attributes = {
        "properties": {"DataType": "String", "StringValue": shared},
        name: {"DataType": "Binary", "BinaryValue": b"\xff"},
    }
    found = {"ReceiptHandle": "h", "Body": "x", "MessageAttributes": attributes}
    headers = decode_message("q", found).message.headers
    if "colour" in shared:
        assert headers == {"properties": shared, name: b"\xff"}
    else:
        assert headers == {"x-message-attributes": {name: attributes[name]}}
