"""The message history records the journeys of real clients of every protocol."""

from queue import Queue
from urllib.parse import urlsplit

import pika
import pytest

from minibroker import Broker
from minibroker.management import serve
from minibroker_client import Connection, Producer

from ..management.api_client import ApiClient
from ..support.installed import require_module
from ..support.paho_loop import stop_loop
from ..support.waiting import TIMEOUT, wait_until
from .amqp_1.clients import python

PROTON = """
import sys
from proton import Message
from proton.utils import BlockingConnection

connection = BlockingConnection(sys.argv[1], timeout=60)
connection.create_sender("/queues/q").send(Message(body="hello"))
receiver = connection.create_receiver("/queues/q")
receiver.receive()
receiver.accept()
connection.close()
print("null")
"""


@pytest.fixture
def broker():
    with Broker(history=100) as broker:
        with broker.connect() as connection:
            connection.channel().declare_queue("q", durable=True)
        yield broker


@pytest.fixture
def server(broker):
    return broker.listen(port=0, mqtt=0, stomp=0)


@pytest.fixture
def api(broker):
    return ApiClient(serve(broker, "127.0.0.1", 0).url)


def acked_message(api):
    """Wait until the only message is acked, check its journey, and return its details."""
    wait_until(lambda: api.get("/history?outcome=acked")["matched"])
    [row] = api.get("/history?search=hello")["messages"]
    found = api.get(f"/history/%2F/{row['id']}")
    assert [step["what"] for step in found["steps"]][:3] == ["published", "entered", "delivered"]
    assert (found["outcomes"], found["publisher"]["user"]) == (["acked"], "guest")
    assert "hello" in found["preview"]
    return found


def test_amqp_0_9_1(server, api):
    parameters = pika.URLParameters(server.url)
    parameters.client_properties = {"connection_name": "shop"}
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.basic_publish("", "q", b"hello")
        method, _, _ = next(channel.consume("q"))
        channel.basic_ack(method.delivery_tag)
        found = acked_message(api)
        [listed] = api.get("/connections")
    assert found["publisher"] == {
        "connection": listed["name"], "client": "shop", "user": "guest",
        "protocol": "AMQP 0-9-1", "channel": 1,
    }  # fmt: skip
    assert method.consumer_tag in found["steps"][2]["text"]


def test_amqp_1_0(server, api, tmp_path):
    python("proton", PROTON, server.url.replace("//", "//guest:guest@"), tmp_path)
    assert acked_message(api)["publisher"]["protocol"] == "AMQP 1-0"


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_mqtt(server, api, qos):
    paho, events = require_module("paho.mqtt.client"), Queue()
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, "sensor")
    client.on_subscribe = client.on_message = lambda *event: events.put(event)
    client.connect("127.0.0.1", urlsplit(server.mqtt_url).port)
    client.loop_start()
    try:
        client.subscribe("room/#", qos)
        events.get(timeout=TIMEOUT)
        client.publish("room/1", b"hello", qos)
        events.get(timeout=TIMEOUT)
        found = acked_message(api)
    finally:
        client.disconnect()
        stop_loop(client)
    assert (found["exchange"], found["routing_key"]) == ("amq.topic", "room.1")
    assert found["publisher"]["protocol"].startswith("MQTT")


def test_stomp(server, api):
    address = "127.0.0.1", urlsplit(server.stomp_url).port
    client = require_module("stomp").Connection12([address], vhost="/")
    client.connect(wait=True)
    try:
        client.subscribe("/amq/queue/q", "1")
        client.send("/amq/queue/q", "hello")
        found = acked_message(api)
        [listed] = api.get("/connections")
    finally:
        client.disconnect()
    assert found["publisher"]["protocol"] == listed["protocol"] == "STOMP 1.2"


def test_a_minibroker_url(server, api):
    with Connection(server.url.replace("amqp://", "minibroker://")) as connection:
        channel = connection.channel()
        Producer(channel).publish("hello", routing_key="q")
        channel.basic_consume("q", callback=lambda message: message.ack())
        connection.drain_events(timeout=TIMEOUT)
        [listed] = api.get("/connections")
        assert acked_message(api)["publisher"]["protocol"] == listed["protocol"]


def test_http(api):
    message = {"routing_key": "q", "properties": {}, "payload": "hello"}
    api("POST", "/exchanges/%2F/amq.default/publish", {**message, "payload_encoding": "string"})
    api(
        "POST",
        "/queues/%2F/q/get",
        {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"},
    )
    acked_message(api)


def test_a_client_in_the_same_process(broker, api):
    with Connection(broker) as connection:
        channel = connection.channel()
        Producer(channel).publish("hello", routing_key="q")
        channel.basic_consume("q", callback=lambda message: message.ack())
        connection.drain_events(timeout=TIMEOUT)
        acked_message(api)


def test_a_direct_reply(server, api):
    with pika.BlockingConnection(pika.URLParameters(server.url)) as connection:
        channel = connection.channel()
        channel.basic_consume("amq.rabbitmq.reply-to", lambda *_: None, auto_ack=True)
        request = pika.BasicProperties(reply_to="amq.rabbitmq.reply-to")
        channel.basic_publish("", "q", b"request", request)
        _, properties, _ = channel.basic_get("q")
        channel.basic_publish("", properties.reply_to, b"hello")
        wait_until(lambda: api.get("/history?search=hello&outcome=acked")["matched"])
