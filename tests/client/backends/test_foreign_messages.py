"""Another program's message is readable on every backend, whatever its body and field names."""

import gzip
from contextlib import closing
from types import SimpleNamespace

import pytest

from minibroker_client import Connection
from minibroker_client.remote.fields import foreign, parse_time

from ...support.servers.shared import shared_server
from .namespaces import KINDS, address_of, url_of
from .nats.conftest import PlainClient

TEXTS = ["[ALARM] disk full", "{name} left", '{"__type__": "x", "__value__": 1}', "eyJhIjogMX0="]
FIELDS = [
    {"colour": "red"},
    {"properties": '{"colour": "red"}', "minibroker-copy": "yes", "body_encoding": "base64"},
    {"x-death": "never", "CC": "ann", "due": "9" * 16},
]


def send_to_redis(target, body, fields):
    target.driver.client.xadd(f"{target.prefix}:{{q}}", {"body": body, **fields})


def send_to_sqs(target, body, fields):
    attributes = {name: {"DataType": "String", "StringValue": fields[name]} for name in fields}
    target.driver.client.send_message(
        QueueUrl=target.driver.urls["q"], MessageBody=body.decode(), MessageAttributes=attributes
    )


def send_to_mongodb(target, body, fields):
    target.driver.messages.insert_one({"queue": "q", "until": 0, "body": body, **fields})


def send_to_nats(target, body, fields):
    with closing(PlainClient(target.url)) as client:
        client.publish(f"{target.prefix}.q", body, fields)


def send_to_service_bus(target, body, fields):
    namespace = target.driver.namespace
    message = namespace.azure.bus.ServiceBusMessage(body, application_properties=fields)
    assert not namespace.sender("q").send([message])


SENDERS = {
    "redis": send_to_redis,
    "moto": send_to_sqs,
    "mongodb": send_to_mongodb,
    "nats": send_to_nats,
    "azureservicebus": send_to_service_bus,
}


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", [kind for kind in SENDERS if kind in KINDS])
def test_a_foreign_message_and_its_dead_letter_are_readable(kind):
    cases = [(text, {}, {}) for text in TEXTS] + [("text", each, each) for each in FIELDS]
    cases += [("text", {"compression": "none"}, {"x-foreign-compression": "none"})]
    cases += [("text", {"priority": "high", "headers": "a,b", "timestamp": "noon"}, {})]
    cases += [("text", {"expires": 3600 if kind == "mongodb" else "3600"}, {})]
    if kind != "moto":  # SQS has only text bodies
        cases += [(b"\xff\x00", {}, {})]
    url = url_of(shared_server(kind))
    options = address_of(url, {}).options
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    with Connection(url, transport_options=options) as connection:
        queue = connection.SimpleQueue("q", queue_args=arguments)
        driver = queue.channel._usable_transport.backend.driver
        target = SimpleNamespace(driver=driver, url=url, prefix=options["prefix"])
        for payload, fields, headers in cases:
            SENDERS[kind](target, payload.encode() if isinstance(payload, str) else payload, fields)
            message = queue.get(timeout=30)
            assert message.payload == payload
            assert message.headers.items() >= headers.items()
            message.reject()
            letter = queue.get(timeout=30)
            assert letter.payload == payload
            letter.ack()


def test_a_compression_header_that_describes_the_body_is_kept():
    message = foreign(gzip.compress(b"text"), "q", None, headers={"compression": "gzip"})
    assert (message.headers, message.properties.content_encoding) == ({"compression": "gzip"}, None)


@pytest.mark.parametrize(
    ("text", "expected"), [("3600", None), ("1800000000", None), ("1800000000000", 18 * 10**11)]
)
def test_a_foreign_expiry_time_counts_only_in_milliseconds_since_the_epoch(text, expected):
    assert parse_time({"expires": text}, "expires") == expected
