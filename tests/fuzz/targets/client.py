"""Fuzz targets for the client: broker replies, backend messages, JSON and compressed bodies."""

from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache, partial
from types import SimpleNamespace
from uuid import UUID

from minibroker import Broker, ManualClock
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import BRIDGE_SOURCE
from minibroker_client import compression, serialization
from minibroker_client.backends.core import topology
from minibroker_client.backends.kombu import envelope as kombu
from minibroker_client.backends.mongodb import documents
from minibroker_client.backends.nats import messages as nats
from minibroker_client.backends.redis import layouts as redis
from minibroker_client.backends.sqs import messages as sqs
from minibroker_client.exceptions import DecodeError, MiniBrokerClientError
from minibroker_client.serialization import typed_json

from ...client.network.protocol.pair import CONNECTION_TYPES, Pair
from ..target import Target

JSON_TOKENS = [
    b"[", b'{"a":', b"null", b"[]", b"{}", b"NaN", b"1e999", b"9", b"-", b'"', b"\\ud800", b"\xff",
    b'{"__type__":[],"__value__":1}', b'{"__type__":"decimal","__value__":"1e999999999"}',
]  # fmt: skip
VALUES = {
    "a": [1, 2.5, None, b"\xff", Decimal("1.5"), UUID(int=1), datetime(2026, 1, 1, tzinfo=UTC)]
}
HEADERS = {"text": "x", "list": [1, True], "table": {"at": datetime(2026, 1, 1, tzinfo=UTC)}}


# -- Replies from a broker

OPTIONS = {"credit": 5, "client_properties": {BRIDGE_SOURCE: True}}
"""On `minibroker://`, these cause credit grants and `bridge.entry`."""


class ScriptedServer:
    """Answers each write with the next part of a script."""

    def __init__(self, script):
        self.parts = iter(script.split(b"<next>"))

    def receive(self, data):
        pass

    def take(self):
        return [next(self.parts, b"")]


def converse(pair):
    channel = pair.open().channel()
    channel.call(spec.QueueDeclare("q", durable=True))
    channel.call(spec.ConfirmSelect())
    pair.publish(channel, b"one", b"two", b"three", properties={"headers": HEADERS, "priority": 1})
    pair.publish(channel, b"returned", routing_key="nowhere", mandatory=True)
    channel.get("q")
    channel.consume("q", pair.deliveries.append, tag="tag")
    pair.drain()
    for delivery in pair.deliveries:
        assert delivery.properties is not None
    channel.call(spec.QueueDelete("q"))
    pair.drain()
    pair.perform(pair.client.close())


@cache
def idle_broker():
    return Broker(clock=ManualClock())


def feed_replies(scheme, data):
    pair = Pair(idle_broker(), scheme, options=OPTIONS)
    pair.server.lost()
    pair.server = ScriptedServer(data)
    converse(pair)


def recorded_replies(scheme):
    with Broker(clock=ManualClock()) as broker:
        pair, parts = Pair(broker, scheme, options=OPTIONS), []
        take = pair.server.take
        pair.server.take = lambda: parts.append(b"".join(take())) or parts[-1:]
        converse(pair)
    return [b"<next>".join(parts)]


# -- Messages that other programs have written to a backend

ENVELOPE = typed_json.encode(
    {
        "body": "eA==",
        "content-type": "text/plain",
        "headers": VALUES,
        "properties": {
            "body_encoding": "base64",
            "delivery_tag": "1",
            "delivery_info": {"exchange": "", "routing_key": "q"},
            "priority": 1,
            "timestamp": 1,
            "expiration": "1",
        },
    }
).encode()
FIELDS = b"routing_key=q\nbody=x\npriority=1\ntimestamp=1\nexpires=5\ndue=4\nheaders=%s" % (
    typed_json.encode(VALUES).encode()
)


def feed_envelope(data):
    kombu.parse_envelope_or_raw("q", None, data, 0)
    sqs.decode_message("q", {"ReceiptHandle": "1", "Body": data.decode(errors="replace")})


def feed_fields(data):
    raw = dict(line.partition(b"=")[::2] for line in data.split(b"\n"))
    fields = {
        key.decode(errors="replace"): each.decode(errors="replace") for key, each in raw.items()
    }
    redis._decode_fields(raw, "q")
    reply = "$JS.ACK.stream.consumer.1.1.1.1.0"
    nats.decode_message("q", SimpleNamespace(reply=reply, headers=fields, data=b""), 0)
    documents.decode_document(
        {**fields, "_id": 1, "token": 1, "queue": "q", "count": 1, "body": b""}
    )
    attributes = {key: {"StringValue": each} for key, each in fields.items()}
    attributes.setdefault(sqs.SHARED_ATTRIBUTE, {"StringValue": "{}"})
    sqs.decode_message("q", {"ReceiptHandle": "1", "Body": "x", "MessageAttributes": attributes})


def feed_topology(data):
    key, _, value = data.decode(errors="replace").partition("\n")
    topology.names_in_key(key)
    for decode in (topology.decode_exchange, partial(topology.decode_queue, vhost="/")):
        with suppress(ValueError):
            decode("name", value)


TOPOLOGY = [
    b'["e","logs"]\n{"type":"topic","durable":true,"arguments":{"a":1}}',
    b'["q","jobs"]\n{"durable":true,"arguments":{"x-max-length":1}}',
    b'["b","logs",false,"jobs","key",{"a":1}]\n',
]

# -- Bodies

CODECS = ["zlib", "bzip2", "lzma", "lz4", "zstd", "brotli"]


def feed_compressed(data):
    if data:
        compression.registry.decompress(data[1:], CODECS[data[0] % len(CODECS)], max_size=100_000)


def compressed_seeds():
    return [
        bytes([number]) + compression.compress(b"body" * 1000, codec)[0]
        for number, codec in enumerate(CODECS)
    ]


TARGETS = [
    *(
        Target(
            f"{scheme}_replies",
            partial(feed_replies, scheme),
            cache(partial(recorded_replies, scheme)),
            (MiniBrokerClientError, TimeoutError),
        )
        for scheme in CONNECTION_TYPES
    ),
    Target("kombu_envelope", feed_envelope, lambda: [ENVELOPE], (), JSON_TOKENS),
    Target("backend_fields", feed_fields, lambda: [FIELDS], (), [*JSON_TOKENS, b"\n", b"*="]),
    Target("backend_topology", feed_topology, lambda: TOPOLOGY, (ValueError,), JSON_TOKENS),
    Target(
        "json_body",
        lambda data: serialization.loads(data, "application/json", "utf-8"),
        lambda: [typed_json.encode(VALUES).encode()],
        (DecodeError,),
        JSON_TOKENS,
    ),
    Target("compressed_body", feed_compressed, compressed_seeds, (DecodeError,)),
]
