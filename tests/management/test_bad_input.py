"""Every route responds to bad input with a client error, and only with valid JSON."""

from __future__ import annotations

import json
from urllib.parse import quote
from urllib.request import Request, urlopen

import pytest

from minibroker import Broker
from minibroker.common.json_size import ensure_few_values
from minibroker.management.from_json import JsonObject
from minibroker.management.node import Node
from minibroker.management.request import MAX_JSON_BODY, MAX_VALUES
from minibroker.management.routes import messages
from minibroker.management.to_json import ENCODING_BATCH, encode_json

from .in_process import (
    HEADERS,
    NOT_JSON,
    OPERATIONS,
    assert_readable,
    body_for,
    call,
    parameters_of,
    populated_node,
    strict_json,
)

BAD_TEXTS = ["9" * 5000, "-1", "²", "\x00\x1b[", "é" * 300, "a." * 500]
BAD_VALUES = [
    None, True, -1, 2**64, 1e300, "", "9" * 5000, "\x00é" * 200, [], [[1]], [None], {"": {}},
    {"é" * 200: 2**64}, json.loads("[" * 110 + "]" * 110),
]  # fmt: skip
QUERY_NAMES = [
    "page", "page_size", "name", "sort", "columns", "download", "family", "vhost", "lengths_age",
    "lengths_incr", "msg_rates_age", "msg_rates_incr",
]  # fmt: skip
HEADER_NAMES = ["origin", "host", "authorization", "x-vhost", "x-reason", "content-type"]
WRITES = [(method, path) for method, path in OPERATIONS if method in {"PUT", "POST"}]


@pytest.fixture
def node():
    with populated_node() as node:
        yield node


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize("method", ["GET", "PUT", "POST", "DELETE"])
def test_bad_path_parameters_are_no_internal_errors(node, method):
    for path in [path for each, path in OPERATIONS if each == method]:
        for name in parameters_of(path):
            for text in [*map(quote, BAD_TEXTS), "%ff%ed%a0%80"]:
                call(node, method, path, names={name: text})
    assert_readable(node)


@pytest.mark.integration
def test_bad_queries_are_no_internal_errors(node):
    for path in [path for method, path in OPERATIONS if method == "GET"]:
        for text in BAD_TEXTS[0:3:2]:
            query = "&".join(f"{name}={quote(text)}" for name in QUERY_NAMES)
            for last in ("", "&page=1&page_size=1&use_regex=true"):
                call(node, "GET", path, query=f"{query}{last}".encode())


@pytest.mark.parametrize("name", HEADER_NAMES)
def test_bad_headers_are_no_internal_errors(node, name):
    operations = (
        ("GET", "/queues"),
        ("POST", "/definitions"),
        ("DELETE", "/connections/username/{user}"),
    )
    for method, path in operations:
        for text in ("http://[", "[", "Basic \xff", "\xff" * 5000, "multipart/form-data; \xff="):
            call(node, method, path, names={"user": "guest"}, headers={name: text})


def variants(body, names):
    """Yield copies of a body in which one field, or one field of a nested object, is bad."""
    for name in sorted({*body, *names}):
        yield from ({**body, name: value} for value in BAD_VALUES)
        if isinstance(body.get(name), dict):
            yield from ({**body, name: inner} for inner in variants(body[name], ()))


@pytest.mark.integration
@pytest.mark.parametrize(("method", "path"), WRITES)
def test_bad_fields_are_no_internal_errors(method, path, monkeypatch):
    names, read = set(), JsonObject._value
    with populated_node() as node, monkeypatch.context() as patch:
        # Collect the fields that the route reads, so that a new field is covered automatically.
        patch.setattr(JsonObject, "_value", lambda *given: names.add(given[1]) or read(*given))
        call(node, method, path)
    with populated_node() as node:
        for number, body in enumerate(variants(body_for(method, path), names)):
            new = dict.fromkeys(("queue", "exchange"), f"new{number}") if method == "PUT" else {}
            response = call(node, method, path, names=new, body=json.dumps(body).encode())
            if response.status_code < 300 and not new:
                assert_readable(node)
        assert_readable(node)


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ("NaN", "NaN, Infinity"),
        ("-Infinity", "NaN, Infinity"),
        ("1e999", "NaN, Infinity"),
        ("9" * 4000, "more than 100 digits"),
        (r'"\ud800"', "surrogate"),
        (r'{"\udc00": 1}', "surrogate"),
        ("[" * 600 + "]" * 600, "nested"),
        ("[" * 60_000 + "]" * 60_000, "nested"),
        ("[" + "0," * MAX_VALUES + "0]", f"more than {MAX_VALUES} values"),
    ],
    ids=lambda text: text[:12],
)
def test_json_that_cannot_be_stored_is_rejected(node, value, reason):
    body = f'{{"arguments": {{"a": {value}}}}}'.encode()
    response = call(node, "PUT", "/queues/{vhost}/{queue}", names={"queue": "new"}, body=body)
    assert response.status_code == 400
    assert reason in strict_json(response.body)["reason"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-32-be"])
def test_values_inside_strings_are_not_counted(encoding):
    document = json.dumps([{"a": "\\", "b": '"'}] * 100)
    few = json.dumps({"payload": document, "more": document + "\\"})
    ensure_few_values(few.encode(encoding), 5)
    bullets = f'["•", {"0, " * 100}"•"]'  # in UTF-16, a bullet contains the byte of a quote
    for text in (document, json.dumps(["\\", *[0] * 100, "\\"]), json.dumps([","] * 100), bullets):
        with pytest.raises(ValueError, match="more than 50 values"):
            ensure_few_values(text.encode(encoding), 50)


@pytest.mark.parametrize(
    "fields",
    [{"password": 7654321}, {"password_hash": [7654321]}, {"limits": [{"password": "7654321"}]}],
)
def test_errors_do_not_show_passwords(node, fields):
    body = json.dumps({"tags": "", **fields}).encode()
    response = call(node, "PUT", "/users/{user}", body=body)
    assert response.status_code == 400
    assert b"7654321" not in response.body


def test_every_read_is_valid_json_whatever_clients_stored(node):
    for method, path in OPERATIONS:
        if method == "GET" or path.endswith(("/peek", "/get")):
            call(node, method, path)


@pytest.mark.parametrize("count", [0, 1, ENCODING_BATCH, 2 * ENCODING_BATCH + 1])
def test_long_lists_and_values_that_json_lacks_are_encoded(count):
    rows = [{"n": number} for number in range(count)]
    assert strict_json(encode_json({"items": rows, "a": 1})) == {"items": rows, "a": 1}
    *same, last = strict_json(encode_json([*rows, {**NOT_JSON, "text": "\ud800"}]))
    assert (same, last["nan"], last["bytes"], last["text"]) == (rows, "nan", "/w==", "?")


@pytest.mark.integration
def test_only_a_message_may_be_large(node):
    large = "a," * MAX_JSON_BODY
    publish = "POST", "/exchanges/{vhost}/{exchange}/publish"
    body = json.dumps({**body_for(*publish), "payload": large, "tags": large}).encode()
    assert call(node, *publish, body=body).status_code == 200
    assert call(node, "PUT", "/users/{user}", body=body).status_code == 400


@pytest.mark.parametrize(("limit", "value"), [("MAX_GET", 5), ("MAX_GET_BYTES", 5)])
@pytest.mark.parametrize(("ackmode", "left"), [("ack_requeue_true", 9), ("ack_requeue_false", 4)])
def test_get_fetches_a_limited_amount(node, monkeypatch, limit, value, ackmode, left):
    monkeypatch.setattr(messages, limit, value)
    monkeypatch.setattr(messages, "SETTLE_BATCH", 2)
    channel = node.broker.connect().channel()
    for number in range(9):
        channel.publish("", "other", b"%d" % number)
    body = json.dumps({"count": 10**9, "ackmode": ackmode, "encoding": "auto"}).encode()
    got = call(node, "POST", "/queues/{vhost}/{queue}/get", names={"queue": "other"}, body=body)
    assert [each["payload"] for each in strict_json(got.body)] == list("01234")
    rest = [each.body for each in node.broker.contents.peek("other").messages]
    assert b"".join(rest) == b"012345678"[-left:]


@pytest.mark.integration
def test_the_event_stream_is_json_for_a_text_response(url):
    request = Request(f"{url}/api/live?path=config/effective", headers=HEADERS)
    with urlopen(request, timeout=100) as stream:
        event = strict_json(stream.readline().removeprefix(b"data: "))
    assert "max_message_size" in event["body"]


def test_publishing_and_copying_are_refused_during_a_memory_alarm():
    publish = "POST", "/exchanges/{vhost}/{exchange}/publish"
    body = json.dumps({**body_for(*publish), "properties": {"headers": {"a": "x" * 50_000}}})
    with Broker(memory_limit=100_000) as broker:
        broker.connect().channel().declare_queue("k", durable=True)
        node, names = Node(broker), {"exchange": "amq.default"}
        statuses = [
            call(node, *publish, names=names, body=body.encode()).status_code for _ in range(4)
        ]
        copy = json.dumps({"exchange": "amq.default"}).encode()
        copied = call(node, "POST", "/queues/{vhost}/{queue}/copy", names={"queue": "k"}, body=copy)
    assert (statuses[0], statuses[-1]) == (200, 503)
    assert strict_json(copied.body)["count"] == 0
    assert b"memory limit" in copied.body
