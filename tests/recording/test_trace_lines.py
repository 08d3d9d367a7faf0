"""Encoding events as trace lines, and decoding them."""

from __future__ import annotations

import json
from dataclasses import fields, replace
from datetime import UTC, datetime
from typing import Any

import pytest

from minibroker.recording import events
from minibroker.recording.events import KINDS, Delivered, Event, Published, Returned
from minibroker.recording.trace import REDACTED, Header, decode_event, encode_event, redacted
from minibroker.wire.properties import PLAIN, Properties

from .samples import CLIENT, SAMPLES, published


def test_there_is_a_sample_of_each_kind() -> None:
    assert {type(each) for each in SAMPLES} == set(KINDS.values())


@pytest.mark.parametrize("event", SAMPLES, ids=lambda each: type(each).__name__)
def test_event_round_trips_through_a_line(event: Event) -> None:
    line = encode_event(event)
    assert line.count(b"\n") == 1
    assert line.endswith(b"\n")
    assert decode_event(line) == event


@pytest.mark.parametrize(
    ("content_type", "body", "key"),
    [
        ("text/plain; charset=utf-8", "grün\n\u2028".encode(), "body"),
        ("application/json", b'{"a": 1}', "body"),
        ("application/vnd.x+json", b"{}", "body"),
        ("Text/HTML", b"<p>", "body"),
        ("text/plain", b"\xff", "body64"),
        ("application/octet-stream", b"text", "body64"),
        (None, b"text", "body64"),
    ],
)
def test_body_is_stored_as_text_if_its_type_and_bytes_are_text(
    content_type: str | None, body: bytes, key: str
) -> None:
    event = published(body=body, properties=Properties(content_type=content_type))
    line = encode_event(event)
    found = json.loads(line)
    assert {"body", "body64"} & found.keys() == {key}
    assert found["size"] == len(body)
    assert line.count(b"\n") == 1
    assert decode_event(line) == event


def test_text_is_searchable_in_the_file() -> None:
    line = encode_event(published(body="grün".encode(), properties=Properties("text/plain")))
    assert '"event":"published"' in line.decode()
    assert '"body":"grün"' in line.decode()


def test_bodies_can_be_left_out() -> None:
    line = encode_event(
        published(body=b"secret", properties=Properties("text/plain")), bodies=False
    )
    assert b"secret" not in line
    read = decode_event(line)
    assert (read.body, read.size) == (None, 6)  # type: ignore[attr-defined]  # a `Published` event


def test_deliveries_and_returns_only_refer_to_the_published_message() -> None:
    properties = Properties(headers={"n": 1}, message_id="m")
    for event in (
        Delivered(*CLIENT, "q", "t", 1, False, "e", "k", 4, "m", properties, b"body"),
        Returned(*CLIENT, "e", "k", 312, "NO_ROUTE", 4, "m", properties, b"body"),
    ):
        found = json.loads(encode_event(event))
        assert not {"properties", "body", "body64"} & found.keys()
        assert (found["exchange"], found["routing_key"], found["size"]) == ("e", "k", 4)
        assert decode_event(encode_event(event)) == replace(event, properties=None, body=None)


def test_headers_are_redacted_at_any_depth() -> None:
    headers: Any = {"Token": "secret", "a": {"token": "secret"}, "b": [{"TOKEN": b"s"}, 1], "c": 2}
    event = published(properties=Properties(headers=headers, app_id="a"))
    line = encode_event(redacted(event, frozenset({"token"})))
    assert b"secret" not in line
    assert json.loads(line)["properties"] == {
        "headers": {"Token": REDACTED, "a": {"token": REDACTED}, "b": [{"TOKEN": REDACTED}, 1],
                    "c": 2},
        "app_id": "a",
    }  # fmt: skip
    assert event.properties.headers == headers


def test_events_without_headers_are_left_as_they_are() -> None:
    for event in (*SAMPLES[:5], published()):
        assert redacted(event, frozenset({"token"})) is event


def test_unknown_keys_are_ignored_and_optional_keys_may_be_missing() -> None:
    found = json.loads(encode_event(SAMPLES[0]))
    del found["client"]
    found["colour"] = "red"
    assert decode_event(json.dumps(found).encode()) == replace(SAMPLES[0], client="")  # type: ignore[call-arg]  # an `Opened` event


GOOD = json.loads(encode_event(published()))


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"event": "burnt"}, "unknown event 'burnt'"),
        ({"event": ["published"]}, "unknown event"),
        ({"exchange": None}, "invalid value for 'exchange': None"),
        ({"number": True}, "invalid value for 'number': True"),
        ({"number": 1.5}, "invalid value for 'number': 1.5"),
        ({"mandatory": 1}, "invalid value for 'mandatory': 1"),
        ({"properties": {"colour": 1}}, "'colour' is not a message property"),
        ({"body64": "?"}, "is not base64"),
        ({"body64": 1}, "is not base64"),
    ],
)
def test_invalid_line_reports_the_reason(change: dict[str, Any], expected: str) -> None:
    with pytest.raises(ValueError, match=expected):
        decode_event(json.dumps(GOOD | change).encode())


def test_missing_field_is_named() -> None:
    with pytest.raises(ValueError, match="event 'published' is missing the field 'exchange'"):
        decode_event(
            json.dumps({**GOOD, "exchange": 1} | {}).replace('"exchange": 1, ', "").encode()
        )
    with pytest.raises(ValueError, match="expected an event object"):
        decode_event(b"[]")


def test_header_starts_with_the_format_and_version() -> None:
    header = Header.of_now("amqp://host:5672/", datetime(2026, 1, 1, tzinfo=UTC))
    line = header.line()
    assert line.startswith(b'{"format":"minibroker-trace","version":1,')
    assert Header.parse(line) == header
    assert header.created == "2026-01-01T00:00:00+00:00"


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (b"", "not a trace"),
        (b"\xff", "not a trace"),
        (b"[]", "not a trace"),
        (b'{"format": "har"}', "not a trace"),
        (
            b'{"format": "minibroker-trace", "version": 2}',
            "version 2 .this MiniBroker reads version 1",
        ),
        (b'{"format": "minibroker-trace"}', "unsupported trace version None"),
    ],
)
def test_invalid_header_is_rejected(line: bytes, expected: str) -> None:
    with pytest.raises(ValueError, match=expected):
        Header.parse(line)


# -- Event types


def test_each_kind_of_event_has_a_name_in_a_trace() -> None:
    every = {
        each for each in vars(events).values() if isinstance(each, type) and issubclass(each, Event)
    }
    assert set(KINDS.values()) == every - {Event}
    assert {name for name in KINDS if name.lower() != name or " " in name} == set()


def test_all_events_start_with_the_common_fields() -> None:
    common = ["connection", "channel", "sender", "at", "vhost"]
    for kind in KINDS.values():
        assert [each.name for each in fields(kind)][:5] == common


def test_repr_omits_bodies() -> None:
    event = Published(1, 1, "client", 0.0, "/", "e", "k", False, 0, 9, PLAIN, b"secret123")
    assert "secret123" not in repr(event)
    assert "routing_key='k'" in repr(event)
