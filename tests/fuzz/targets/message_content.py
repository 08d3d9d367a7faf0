"""A fuzz target for the decoding and searching of message bodies, which any publisher controls."""

import gzip
import json

import msgpack

from minibroker import Properties
from minibroker.management.message_content import MAX_PREVIEW, content_of, preview
from minibroker.management.message_filter import MAX_CRITERION, MessageFilter
from minibroker.management.tasks import task_of
from minibroker.management.to_json import encode_json
from minibroker.model.message import Message
from minibroker.wire.amqp1.sections import VALUE, section
from minibroker_client.compression import compress

from ...management.in_process import strict_json
from ..target import Target
from .http import JSON_TOKENS

TASK = {"task": "t", "id": "é", "args": [1.5], "kwargs": {}, "retries": 1, "eta": "2031-05-04"}
ACTOR = {"actor_name": "a", "args": [], "kwargs": {}, "options": {"eta": 1, "retries": 1}}
FILTERS = [
    MessageFilter(search="absent"),
    MessageFilter(search="ü/"),
    MessageFilter(query='"a": 1, -b'),
]


def seeds():
    """Return inputs of three lines: the content type, the content encoding and the body."""
    return [
        b"application/json\nutf-8\n" + json.dumps(TASK).encode(),
        b"\n\n" + json.dumps(ACTOR).encode(),
        b"text/plain; charset=utf-16\n\n" + "text".encode("utf-16"),
        b"application/x-msgpack\nbinary\n" + msgpack.packb({**TASK, "args": [b"\xff", {1: 2}]}),
        b"application/json\ngzip:latin-1\n" + gzip.compress(b"[[1], {}]", mtime=0),
        b"image/png\nlz4\n" + compress(b"\x89PNG", "lz4")[0],
        b"\n\n" + section(VALUE, {**TASK, "args": [b"\xff", None]}),
    ]


def feed(data):
    content_type, encoding, body = [*data.split(b"\n", 2), b"", b""][:3]
    plain = Properties(content_type.decode("latin-1"), encoding.decode("latin-1"))
    for properties in (plain, plain.replace(type="amqp-1.0", headers=TASK)):
        line, content = preview(properties, body), content_of(properties, body)
        assert line.isprintable()
        assert len(line) <= MAX_PREVIEW
        if content["format"] in {"json", "msgpack"}:
            json.loads(content["text"], parse_int=str)
        strict_json(encode_json([line, content, task_of(properties, body)]))
        for each in FILTERS:
            each.matches(Message("", "", properties, body))


def feed_query(data):
    query = data.decode(errors="surrogateescape")[:MAX_CRITERION]
    MessageFilter(query=query).matches(Message("", "", Properties(headers=TASK), data))


QUERY = rb'word -other "a \" phrase" -"id": "\u00e9", "args": [1.5, -2]'
TOKENS = [*JSON_TOKENS, b"\x91", b"\x81", b"\xdd\xff\xff", b"\xd6\xff", b"utf-7", b"utf-32", b"bz2"]
TARGETS = [
    Target("body", feed, seeds, (), TOKENS, inputs=1000),
    Target("query", feed_query, lambda: [QUERY], (), JSON_TOKENS),
]
