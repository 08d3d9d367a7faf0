"""Native protocol frames, and the AMQP methods that they carry."""

from __future__ import annotations

import gc
import sys
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.errors import CommandInvalid, FrameInvalid, SyntaxInvalid
from minibroker.wire.amqp import encode_method, spec
from minibroker.wire.amqp.spec import LAYOUTS, MethodRecord
from minibroker.wire.native import (
    HEARTBEAT_FRAME,
    LARGE_BODY_SIZE,
    METHOD,
    PUBLISH,
    LargeBody,
    Reader,
    coalesce,
    frame,
    method_frame,
    method_of,
    part_frames,
)

from ..amqp.records import domains, records
from ..amqp.strategies import TABLES

PAYLOADS: list[list[Any]] = [
    [3, 0],
    [5, 1, [["", "q", b"", False], b"body"]],
    [6, 2, "tag", 7, [b"x" * 300]],
]
DATA = b"".join(frame(payload) for payload in PAYLOADS)


@given(st.lists(st.integers(0, len(DATA)), max_size=8))
def test_frames_are_read_however_they_are_cut(cuts: list[int]) -> None:
    reader = Reader(1 << 20)
    read: list[object] = []
    edges = [0, *sorted(cuts), len(DATA)]
    for begin, end in pairwise(edges):
        read += reader.feed(DATA[begin:end])
    assert read == PAYLOADS


def test_a_frame_that_comes_byte_by_byte_is_joined_once() -> None:
    reader = Reader(1 << 20)
    for byte in DATA[:-1]:
        reader.feed(bytes((byte,)))
    assert reader.feed(DATA[-1:]) == [PAYLOADS[-1]]


def test_an_oversized_frame_is_rejected_before_its_payload_arrives() -> None:
    reader = Reader(100)
    assert reader.feed(b"\x00\x00\x00") == []
    with pytest.raises(FrameInvalid, match="frame of 101 bytes exceeds the limit of 100"):
        reader.feed(b"\x65")


@pytest.mark.parametrize("payload", [b"\x90", b"\x91\x01", b"\x01", b"\x82\x01\x02\x03\x04"])
def test_a_payload_without_kind_and_channel_is_rejected(payload: bytes) -> None:
    with pytest.raises(SyntaxInvalid):
        Reader(100).feed(len(payload).to_bytes(4, "big") + payload)


def test_a_heartbeat_is_seven_bytes() -> None:
    assert HEARTBEAT_FRAME == b"\x00\x00\x00\x03\x92\x03\x00"


def test_a_batch_is_encoded_as_documented() -> None:
    assert frame([PUBLISH, 1, [["", "q", b"", False], b"hi"]]) == bytes.fromhex(
        "0000000f 93 05 01 92 94 a0 a171 c400 c2 c4026869"
    )


def test_payloads_before_an_error_are_returned() -> None:
    reader = Reader(100)
    assert reader.feed(frame([3, 0]) + b"\xff" * 4 + b"more") == [[3, 0]]
    assert reader.failure is not None
    with pytest.raises(FrameInvalid):
        reader.feed(b"anything")


@given(st.integers(0, 70_000), st.lists(st.integers(0, 300_000), max_size=6))
def test_a_large_part_is_streamed_as_it_arrives(channel: int, cuts: list[int]) -> None:
    channel %= 65_536
    body = bytes(range(256)) * 1000
    data = frame([3, 0]) + b"".join(part_frames(channel, body, 100_000)) + frame([3, 0])
    reader = Reader(1 << 20)
    payloads: list[list[Any]] = []
    edges = [0, *sorted(min(cut, len(data)) for cut in cuts), len(data)]
    for begin, end in pairwise(edges):
        payloads += reader.feed(data[begin:end])
    assert payloads[0] == payloads[-1] == [3, 0]
    assert b"".join(payload[2] for payload in payloads[1:-1]) == body
    assert {payload[1] for payload in payloads[1:-1]} == {channel}
    assert reader.is_between_parts


def test_a_frame_that_only_starts_like_a_part_is_buffered() -> None:
    payload = [10, 1, {"k": b"x" * 100_000}]
    data = frame(payload)
    reader = Reader(1 << 20)
    assert reader.feed(data[:200]) == []
    assert reader.feed(data[200:]) == [payload]
    odd = [10, 70_000, b"x" * 100_000]
    assert reader.feed(frame(odd)[:500]) + reader.feed(frame(odd)[500:]) == [odd]


def test_small_pieces_are_joined_and_large_ones_are_not() -> None:
    large = memoryview(bytes(LARGE_BODY_SIZE))
    assert list(coalesce([b"a", b"b", large, b"c"])) == [b"ab", large, b"c"]
    assert list(coalesce([large])) == [large]


@pytest.mark.integration
def test_an_incomplete_body_is_garbage_collected_without_errors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    received: list[object] = []
    monkeypatch.setattr(sys, "unraisablehook", received.append)
    body = LargeBody(100)
    body.add(b"half")
    in_a_circle: list[object] = [body]
    in_a_circle.append(in_a_circle)
    del body, in_a_circle
    gc.collect()
    assert received == []


ANY = st.sampled_from(list(LAYOUTS)).flatmap(lambda record: records(record, domains(TABLES)))


@given(ANY)
def test_every_method_round_trips(method: MethodRecord) -> None:
    [payload] = Reader(1 << 24).feed(method_frame(7, method))
    class_id, method_id, _ = LAYOUTS[type(method)]
    assert payload[:3] == [METHOD, 7, class_id << 16 | method_id]
    again = method_of(payload[2], payload[3:])
    assert type(again) is type(method)
    assert encode_method(again) == encode_method(method)


@pytest.mark.parametrize(
    ("number", "fields", "text"),
    [
        (50 << 16 | 10, [], "QueueDeclare has 7 fields, not 0"),
        (50 << 16 | 30, [1, False], "QueuePurge: field 0: 1 is not a valid shortstr"),
        (50 << 16 | 30, ["é" * 128, False], "not a valid shortstr"),
        (50 << 16 | 30, ["q", 1], "QueuePurge: field 1: 1 is not a valid bit"),
        (60 << 16 | 10, [0, 1 << 16, False], "not a valid short"),
        (60 << 16 | 10, [-1, 0, False], "not a valid long"),
        (60 << 16 | 80, [1 << 64, False], "not a valid longlong"),
        (60 << 16 | 80, [True, False], "not a valid longlong"),
        (10 << 16 | 70, ["x", "y"], "not a valid longstr"),
        (50 << 16 | 10, ["q", *[False] * 5, []], "not a field table"),
        (50 << 16 | 10, ["q", *[False] * 5, {"k" * 256: 1}], "longer than 255"),
        ("x", [], "not a valid method number"),
        (-1, [], "not a valid method number"),
    ],
)
def test_invalid_fields_are_rejected_and_named(
    number: object, fields: list[object], text: str
) -> None:
    with pytest.raises(SyntaxInvalid, match=text):
        method_of(number, fields)


def test_an_unknown_method_is_rejected() -> None:
    with pytest.raises(CommandInvalid, match=r"unknown method 99\.1"):
        method_of(99 << 16 | 1, [])


def test_a_name_that_is_too_long_cannot_be_sent() -> None:
    with pytest.raises(ValueError, match="longer than 255 bytes"):
        method_frame(1, spec.QueueDeclare("q" * 256))
    with pytest.raises(TypeError, match="set"):
        method_frame(1, spec.QueueDeclare("q", arguments={"a": {1}}))  # type: ignore[dict-item]  # on purpose


def test_a_large_body_and_its_view_are_collected_together_without_an_error(monkeypatch):
    errors = []
    monkeypatch.setattr(sys, "unraisablehook", errors.append)
    body = LargeBody(100)
    cycle = [body, body.next_buffer(10)]  # as in the traceback of a refused publish
    cycle.append(cycle)
    del body, cycle
    gc.collect()
    assert errors == []
