"""MQTT clients against `minibroker serve --mqtt`, including a kill and restart of the server."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from queue import Queue
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker.wire.amqp.spec import QueueBind, QueueDelete
from minibroker_client.bridge import Bridge, BridgeLink

from ..client.bridge.conftest import BrokerEnd
from ..support.installed import require_command, require_module
from ..support.paho_loop import stop_loop
from ..support.servers.backends import MosquittoServer
from ..support.servers.rabbitmq import RabbitMQServer
from ..support.servers.serve import MiniBrokerServer
from ..support.servers.shared import reserved_server
from ..support.waiting import TIMEOUT, wait_until
from .languages.languages import HERE, install_node_packages, run
from .mqtt_scenarios import SCENARIOS, ClientFactory

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

MESSAGES = 500


@contextmanager
def serving(directory: Path) -> Iterator[tuple[MiniBrokerServer, int]]:
    """Run a broker process with a data directory, and yield it with its MQTT port."""
    options = "--mqtt", "0", "--no-management", "--data", str(directory / "data")
    with MiniBrokerServer(directory, *options) as server:
        yield server, int(server.running.wait_for(r"mqtt mqtt://.*:(\d+)", TIMEOUT)[1])


def paho_client(name: str, version: int) -> Any:
    """Create a Paho client with a persistent session."""
    paho = require_module("paho.mqtt.client")
    older: dict[str, Any] = {} if version == 5 else {"clean_session": False}
    return paho.Client(paho.CallbackAPIVersion.VERSION2, name, protocol=version, **older)


def connect(client: Any, port: int, version: int) -> None:
    """Connect with a session expiry of one hour."""
    more: dict[str, Any] = {}
    if version == 5:
        properties = require_module("paho.mqtt.properties").Properties(1)
        properties.SessionExpiryInterval = 3600
        more = {"clean_start": False, "properties": properties}
    client.connect("127.0.0.1", port, **more)
    client.loop_start()


@pytest.mark.sample(1)
@pytest.mark.parametrize("version", [4, 5])
def test_no_confirmed_message_is_lost_when_the_broker_is_killed(
    tmp_path: Path, version: int
) -> None:
    got: set[bytes] = set()
    subscribed, complete = threading.Event(), threading.Event()

    def note(_client: object, _data: object, message: Any) -> None:
        got.add(message.payload)
        if len(got) == MESSAGES:
            complete.set()

    with serving(tmp_path) as (process, port):
        reader = paho_client("reader", version)
        reader.on_subscribe = lambda *_: subscribed.set()
        connect(reader, port, version)
        reader.subscribe("sensors/+/temp", 1)
        assert subscribed.wait(TIMEOUT)
        reader.disconnect()
        stop_loop(reader)
        sensor = paho_client("sensor", version)
        connect(sensor, port, version)
        sent = [sensor.publish("sensors/7/temp", b"%d" % each, 1) for each in range(MESSAGES)]
        for each in sent:
            each.wait_for_publish(TIMEOUT)
            assert each.is_published()
        process.kill()
        stop_loop(sensor)
    with serving(tmp_path) as (_, port):
        reader = paho_client("reader", version)
        reader.on_message = note
        connect(reader, port, version)
        assert complete.wait(TIMEOUT), f"{len(got)} of {MESSAGES} messages arrived"
        reader.disconnect()
        stop_loop(reader)


def port_of(url: str | None) -> int:
    assert url is not None
    return int(url.rpartition(":")[2])


@pytest.fixture(scope="module")
def minibroker_port() -> Iterator[int]:
    """Yield the MQTT port of an in-process broker."""
    with Broker() as broker, broker.listen("127.0.0.1", mqtt=0) as server:
        yield port_of(server.mqtt_url)


@pytest.fixture
def rabbitmq() -> Iterator[RabbitMQServer]:
    """Reserve a node, because the tests use fixed client IDs and wildcard topics."""
    with reserved_server("rabbitmq-protocols") as server:
        yield server


@pytest.fixture
def rabbitmq_port(rabbitmq: RabbitMQServer) -> int:
    """Return the port of RabbitMQ's MQTT plugin."""
    return rabbitmq.mqtt_port


@pytest.fixture(scope="module")
def mosquitto_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """Yield the port of a dedicated Mosquitto, because the tests leave retained messages."""
    with MosquittoServer(tmp_path_factory.mktemp("mosquitto")) as server:
        yield server.port


@pytest.fixture(params=["minibroker", "mosquitto", "rabbitmq"])
def mqtt_port(request: pytest.FixtureRequest) -> int:
    return request.getfixturevalue(f"{request.param}_port")


@pytest.fixture(params=["4", "5"])
def port_and_version(request: pytest.FixtureRequest, mqtt_port: int) -> tuple[str, str]:
    """Return a server's port and an MQTT version, as command-line arguments."""
    return str(mqtt_port), request.param


@pytest.mark.parametrize("qos", ["0", "1"])
def test_mosquittos_programs_publish_and_subscribe(
    port_and_version: tuple[str, str], qos: str
) -> None:
    port, version = port_and_version
    name = {"4": "mqttv311", "5": "mqttv5"}[version]
    options = ["-h", "127.0.0.1", "-p", port, "-V", name, "-q", qos, "-t", f"door/{version}{qos}"]
    login = ["-u", "guest", "-P", "guest"]
    publish = [require_command("mosquitto_pub"), *options, *login, "-r", "-m", "open"]
    subscribe = [require_command("mosquitto_sub"), *options, *login, "-C", "1", "-F", "%t %p %r"]
    subprocess.run(publish, check=True, timeout=TIMEOUT)
    received = subprocess.run(
        subscribe, check=True, timeout=TIMEOUT, capture_output=True, text=True
    )
    assert received.stdout == f"door/{version}{qos} open 1\n"


AIOMQTT = """
import asyncio, sys
import aiomqtt

async def main():
    port, version = map(int, sys.argv[1:])
    login = {"username": "guest", "password": "guest"}
    protocol = aiomqtt.ProtocolVersion(version)
    async with aiomqtt.Client("127.0.0.1", port, protocol=protocol, **login) as client:
        await client.subscribe("answers/#", qos=1)
        await client.publish("answers/42", b"yes", qos=1)
        async for message in client.messages:
            print(message.topic, message.payload.decode())
            break

asyncio.run(main())
"""
MQTT_JS = """
const [url, version] = process.argv.slice(1)
const login = { username: "guest", password: "guest", protocolVersion: Number(version) }
const client = require("mqtt").connect(url, login)
const properties = version === "5" ? { userProperties: { unit: "C" } } : undefined
client.on("connect", () => client.subscribe("replies/#", { qos: 1 }, () =>
  client.publish("replies/42", "yes", { qos: 1, properties })))
client.on("message", (topic, body, packet) => {
  console.log(topic, body.toString(), packet.properties?.userProperties?.unit ?? "-")
  client.end()
})
"""


def test_aiomqtt_receives_its_own_messages(port_and_version: tuple[str, str]) -> None:
    require_module("aiomqtt")
    assert run([sys.executable, "-c", AIOMQTT, *port_and_version], HERE) == "answers/42 yes\n"


@pytest.fixture(scope="module")
def mqtt_js() -> Path:
    """Return a directory in which Node finds MQTT.js."""
    return install_node_packages()


def test_mqtt_js_receives_its_own_messages(
    mqtt_js: Path, port_and_version: tuple[str, str]
) -> None:
    port, version = port_and_version
    command = [require_command("node"), "-e", MQTT_JS, f"mqtt://127.0.0.1:{port}", version]
    assert run(command, mqtt_js) == f"replies/42 yes {'C' if version == '5' else '-'}\n"


def test_mqtt_js_works_over_websocket(mqtt_js: Path) -> None:
    require_module("websockets")
    with Broker() as broker, broker.listen("127.0.0.1", management=0) as server:
        url = f"{server.management_url}/ws".replace("http:", "ws:")
        command = [require_command("node"), "-e", MQTT_JS, url, "5"]
        assert run(command, mqtt_js) == "replies/42 yes C\n"


class RecordingClient:
    """An MQTT 3.1.1 client that records its events."""

    def __init__(self, name: str, port: int, clean: bool = True, will: str = "") -> None:
        paho = require_module("paho.mqtt.client")
        self.client = paho.Client(
            paho.CallbackAPIVersion.VERSION2, name, protocol=4, clean_session=clean
        )
        self.client.username_pw_set("guest", "guest")
        if will:
            self.client.will_set(will, b"bye", 1)
        self.received = received = Queue[Any]()
        # The callbacks avoid `self`, because a client in a reference cycle leaks its sockets.
        self.client.on_connect = lambda _, __, flags, *___: received.put(flags.session_present)
        self.client.on_subscribe = lambda _, __, ___, codes, ____: received.put(codes[0].value)
        self.client.on_message = lambda _, __, it: received.put(
            (it.topic, it.payload, it.qos, it.retain)
        )
        self.client.connect("127.0.0.1", port)
        self.client.loop_start()

    def subscribe(self, topic_filter: str, qos: int) -> None:
        self.client.subscribe(topic_filter, qos)

    def publish(self, topic: str, body: bytes, qos: int, retain: bool = False) -> None:
        self.client.publish(topic, body, qos, retain).wait_for_publish(TIMEOUT)

    def next(self, count: int = 1) -> list[object]:
        return [self.received.get(timeout=TIMEOUT) for _ in range(count)]

    def disconnect(self) -> None:
        self.client.disconnect()
        stop_loop(self.client)

    def abort(self) -> None:
        self.client.socket().shutdown(socket.SHUT_RDWR)
        stop_loop(self.client)


def session_scenario(port: int) -> list[object]:
    """Exercise sessions, QoS, retained messages and wills, and return the clients' events."""
    reader = RecordingClient("reader", port, clean=False)
    seen = reader.next()
    for topic_filter, qos in (("a/+/c", 1), ("gone/#", 1)):
        reader.subscribe(topic_filter, qos)
        seen += reader.next()
    reader.disconnect()
    sender = RecordingClient("sender", port, will="gone/sender")
    seen += sender.next()
    for qos in (1, 1):
        sender.publish("a/b/c", b"away", qos)
    sender.publish("state", b"old", 1, retain=True)
    sender.publish("state", b"new", 1, retain=True)
    reader = RecordingClient("reader", port, clean=False)
    seen += reader.next(3)
    sender.publish("a/x/c", b"there", 0)
    seen += reader.next()
    reader.subscribe("state", 0)
    seen += reader.next(2)
    sender.abort()
    seen += reader.next()
    reader.disconnect()
    last = RecordingClient("reader", port)  # a clean start deletes the session
    last.next()
    last.disconnect()
    return seen


@pytest.mark.parametrize("other", ["mosquitto", "rabbitmq"])
def test_clients_get_the_same_results_from_other_servers(
    request: pytest.FixtureRequest, other: str
) -> None:
    with Broker() as broker, broker.listen("127.0.0.1", mqtt=0) as server:
        expected = session_scenario(port_of(server.mqtt_url))
    assert session_scenario(request.getfixturevalue(f"{other}_port")) == expected


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda each: each.__name__)
def test_packets_match_rabbitmqs_mqtt_plugin(rabbitmq: RabbitMQServer, scenario: Any) -> None:
    with ClientFactory(rabbitmq.mqtt_port, rabbitmq.url) as clients:
        expected = list(scenario(clients))
    with (
        Broker() as broker,
        broker.listen("127.0.0.1", 0, mqtt=0) as server,
        ClientFactory(port_of(server.mqtt_url), server.url) as clients,
    ):
        assert list(scenario(clients)) == expected


def test_bridges_work_to_and_from_rabbitmqs_mqtt_plugin(rabbitmq: RabbitMQServer) -> None:
    url = f"mqtt://guest:guest@127.0.0.1:{rabbitmq.mqtt_port}/?protocol=5"
    bodies = [b"%d" % number for number in range(50)]
    with Broker() as first, Broker() as last:
        near, far, middle = BrokerEnd(first), BrokerEnd(last), BrokerEnd(rabbitmq.url)
        middle.raw.call(QueueBind("q", "amq.topic", "q"))
        source = f"{url}&state_expiry=0"
        out = BridgeLink(name="out", source=source, queue="q", target=last, exchange="")
        up = BridgeLink(name="up", source=first, queue="q", target=url, exchange="")
        down = BridgeLink(
            name="down", source=rabbitmq.url, queue="q", target=last, exchange="",
            opposite=["up"],
        )  # fmt: skip
        with near.connection, far.connection, middle.connection, Bridge(out, up, down) as bridge:
            wait_until(lambda: bridge.health()["out"].state == "running")
            near.publish(*bodies, message_id="m", headers={"unit": "C"})
            wait_until(
                lambda: bridge.health()["out"].forwarded == bridge.health()["down"].looped == 50
            )
            forwarded = far.take()
            middle.raw.call(QueueDelete("q"))
    assert [bytes(each.body) for each in forwarded] == bodies
    assert forwarded[0].properties.message_id == "m"
    headers = forwarded[0].properties.headers
    assert (headers["unit"], headers["x-minibroker-bridge"]) == ("C", ["up", "out"])
