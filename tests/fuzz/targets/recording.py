"""Fuzz targets for the recording proxy's decoder, trace files and their replay."""

import contextlib
import io
import tempfile
from pathlib import Path

from minibroker.cli import make_parser
from minibroker.recording import Header, Topology, publishes
from minibroker.recording.connection import ConnectionRecorder
from minibroker.recording.trace import decode_event, encode_event
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame
from minibroker.wire.properties import Properties

from ...recording.conversation import content, greeting
from ...recording.samples import SAMPLES, published
from ..target import Target
from .files import JSON_TOKENS

TABLE = {"a": [1, 2.5, b"\xff", {"$b": None}], "x-max-length": 1 << 40}
PROPERTIES = Properties(content_type="text/plain", headers=TABLE, reply_to="q", expiration="5")
REQUESTS = [
    (spec.ChannelOpen(), spec.ChannelOpenOk()),
    (spec.ExchangeDeclare("e", "topic", arguments=TABLE), spec.ExchangeDeclareOk()),
    (spec.QueueDeclare("", exclusive=True), spec.QueueDeclareOk("amq.gen-1", 0, 0)),
    (spec.QueueBind("", "e", "k", arguments=TABLE), spec.QueueBindOk()),
    (spec.BasicConsume("q", "t"), spec.BasicConsumeOk("t")),
    (spec.QueueDelete("q"), spec.QueueDeleteOk(1)),
    (spec.TxSelect(), spec.TxSelectOk()),
]
SESSION = b"".join(
    [
        *(method_frame(1, request) for request, _ in REQUESTS),
        content(spec.BasicPublish("e", "k"), b"body", PROPERTIES),
        method_frame(1, spec.TxCommit()),
        method_frame(1, spec.BasicAck(1, False)),
        method_frame(0, spec.ConnectionClose(200, "bye", 0, 0)),
    ]
)
REPLIES = b"".join(
    [
        *(method_frame(1, reply) for _, reply in REQUESTS),
        content(spec.BasicDeliver("t", 1, False, "e", "k"), b"body", PROPERTIES),
    ]
)
PARSER = make_parser()


def record(*turns):
    """Record a connection, and check that a trace can store its events and be read again."""
    events = []
    recorder = ConnectionRecorder(1, events.append, lambda: 0.0)
    for sender, data in turns:
        recorder.received(sender, data)
    recorder.ended("server", "closed")
    stored = [decode_event(encode_event(event)) for event in events]
    topology = Topology()
    for event in stored:
        topology.take(event)
    return list(publishes(stored))


def before_login(data):
    assert not record(("client", data))


def after_login(client, server):
    hello, welcome = greeting()
    record(("client", hello), ("server", welcome), ("client", client), ("server", server))


def trace_seeds():
    message = published("e", "k", properties=PROPERTIES, channel=3)
    replayable = [*SAMPLES[3:6], message, published(body=None, channel=3)]
    return [b"".join(map(encode_event, events)) for events in (SAMPLES, replayable)]


def replay(data):
    output = io.StringIO()
    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.redirect_stdout(output),
        contextlib.redirect_stderr(output),
    ):
        path = Path(directory, "trace")
        path.write_bytes(Header().line() + data)
        arguments = ["replay", str(path), "--fill", "--speed", "max"]
        for more in (["--dry-run"], ["--to", "memory://fuzzed-replay"]):
            options = PARSER.parse_args([*arguments, *more])
            assert options.run(options) in {0, 1, 2}
    assert output.getvalue().replace("\n", "").isprintable()


FRAME_TOKENS = [method_frame(1, request) for request, _ in REQUESTS]
TARGETS = [
    Target("before_login", before_login, lambda: [greeting()[0] + SESSION], (), FRAME_TOKENS),
    Target("client", lambda data: after_login(data, REPLIES), lambda: [SESSION], (), FRAME_TOKENS),
    Target("broker", lambda data: after_login(SESSION, data), lambda: [REPLIES], (), FRAME_TOKENS),
    Target("trace", replay, trace_seeds, (), [*JSON_TOKENS, b'{"$D":"1e9"}', b'"$T"'], inputs=150),
]
