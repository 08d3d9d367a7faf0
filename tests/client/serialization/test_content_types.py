"""Content types with parameters or capitals, in both clients and the worker."""

import asyncio
import pickle

import pytest

from minibroker import Properties
from minibroker.testing import TestBroker
from minibroker_client import Connection, Exchange, Queue, Worker, aio
from minibroker_client.exceptions import SerializationError
from minibroker_client.serialization import SerializerRegistry

from ...support.waiting import TIMEOUT

JSON, PICKLE = "application/json", "application/x-python-serialize"
CASES = [  # content type, content encoding, body, accept, and the payload or the error's name
    (f"{JSON}; charset=utf-8", None, b"[7]", None, [7]),
    ("Application/JSON", None, b"[7]", ["json"], [7]),
    (f"{JSON};charset=utf-16", None, "[7]".encode("utf-16"), [f"{JSON};charset=utf-16"], [7]),
    (f'{JSON} ; a="b;charset=c"; Charset="ISO-8859-1"', "binary", b'"\xe9"', [JSON], "é"),
    (f"{JSON}; charset=latin-1", "utf-8", '"é"'.encode(), None, "é"),  # as Kombu sends a string
    (f"{JSON}; charset=utf-8", "identity", b"[7]", None, [7]),
    (f"{JSON}; a*0=b; a*=c", None, b"[7]", None, [7]),
    (f"{JSON}; charset=no-such", None, b"[7]", None, "DecodeError"),
    (f"{JSON}; charset=zlib", None, b"[7]", None, "DecodeError"),
    (f"{JSON}; charset=utf-8", None, b"[7]", ["msgpack"], "ContentDisallowed"),
    ("text/csv; charset=latin-1", None, b"\xe9", None, "é"),
    ("application/x-msgpack; charset=utf-16", None, b"\x91\x07", None, [7]),
    (PICKLE, "binary", pickle.dumps(7), None, "ContentDisallowed"),
    (f"{PICKLE}; v=4", "binary", pickle.dumps(7), None, "ContentDisallowed"),
    (f" {PICKLE.upper()}", "binary", pickle.dumps(7), None, "ContentDisallowed"),
    (f"{PICKLE}; a={JSON}", "binary", pickle.dumps(7), ["json"], "ContentDisallowed"),
    (f"{PICKLE}; v=4", "binary", pickle.dumps(7), ["pickle"], 7),
    ("application/x-yaml; charset=utf-8", None, b"[7]", None, "ContentDisallowed"),
]


@pytest.fixture
def broker():
    with TestBroker() as broker:
        yield broker


def blocking_consumer(broker, accept):
    found = []
    with Connection(broker.url) as connection, connection.Consumer(
        Queue("jobs"),
        callbacks=[lambda payload, _: found.append(payload)],
        on_decode_error=lambda _, error: found.append(type(error).__name__),
        accept=accept,
    ):  # fmt: skip
        while len(found) < 2:
            connection.drain_events(timeout=TIMEOUT)
    return found


def asyncio_consumer(broker, accept):
    async def receive():
        async with aio.connect(broker.url, accept=accept) as connection:
            queue = await (await connection.channel()).declare_queue("jobs", durable=True)
            message = await queue.get(no_ack=True)
        try:
            return message.payload
        except SerializationError as error:
            return type(error).__name__

    return [asyncio.run(receive()), asyncio.run(receive())]


def worker(broker, accept):
    found = []
    running = Worker(broker.url, accept=accept)
    running.handler("jobs")(found.append)
    with running:
        broker.settle()
    return found or [each.headers["x-exception-type"] for each in broker.messages("jobs.dead")]


@pytest.mark.parametrize("receiver", [blocking_consumer, asyncio_consumer, worker])
@pytest.mark.parametrize("case", CASES, ids=lambda case: case[0])
def test_every_receiver_decodes_a_content_type_alike(broker, receiver, case):
    content_type, encoding, body, accept, expected = case
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("jobs", durable=True)
        for _ in range(2):  # a consumer decodes the second message with a cached decoder
            channel.publish("", "jobs", body, Properties(content_type, encoding))
    assert receiver(broker, accept) == [expected, expected]


def test_a_string_is_published_in_the_charset_of_its_content_type(connection, channel):
    content_type = "text/plain; charset=latin-1"
    with connection.SimpleQueue("jobs") as jobs:
        jobs.put("é", content_type=content_type)
        channel.basic_publish(channel.prepare_message("é", None, content_type), "", "jobs")
        channel.basic_publish(Exchange().Message("é", content_type=content_type), "", "jobs")
        for _ in range(3):
            message = jobs.get(timeout=TIMEOUT)
            assert (message.body, message.payload) == (b"\xe9", "é")


def test_an_exactly_registered_type_takes_precedence():
    registry = SerializerRegistry()
    registry.register("any", None, lambda _: "any", "application/X-Order")
    registry.register("second", None, lambda _: "second", "application/X-Order; v=2")
    assert registry.loads(b"x", "application/x-order; v=1", None) == "any"
    assert registry.loads(b"x", "application/X-Order; v=2", None) == "second"


def test_a_binary_body_without_a_serializer_stays_bytes():
    assert SerializerRegistry().loads(b"\xff", "image/png; charset=utf-8", "binary") == b"\xff"
