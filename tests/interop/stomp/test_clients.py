"""Real STOMP clients that exchange messages with AMQP (pika) and MQTT (Paho) clients."""

import json
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import Queue
from threading import Thread

import pytest
import stomp
import trustme

from ...support.installed import missing, require_command, require_module
from ...support.paho_loop import stop_loop
from ...support.waiting import TIMEOUT
from ..languages.languages import install_node_packages, run
from .amqp_side import AmqpSide
from .servers import on_minibroker

HERE = Path(__file__).parent
BINARY = bytes(range(256))


class Peers:
    """An AMQP client with the queue `requests`, and an MQTT client that answers on a topic."""

    def __init__(self, target):
        self.amqp = AmqpSide(target.amqp, target.vhost)
        self.amqp.declare("requests")
        paho = require_module("paho.mqtt.client")
        subscribed = Queue()
        self._mqtt = paho.Client(paho.CallbackAPIVersion.VERSION2)
        self._mqtt.username_pw_set(f"{target.vhost}:guest", "guest")
        self._mqtt.on_subscribe = lambda *_: subscribed.put(True)
        self._mqtt.on_message = lambda client, _, it: client.publish("mqtt/out", it.payload[::-1])
        self._mqtt.connect("127.0.0.1", target.mqtt)
        self._mqtt.subscribe("mqtt/in")
        self._mqtt.loop_start()
        subscribed.get(timeout=TIMEOUT)

    def answer_request(self):
        """Reply over AMQP with the request's body reversed, and return its properties."""
        _, _, body, properties = self.amqp.get("requests")
        self.amqp.publish(
            "",
            properties["reply_to"],
            body[::-1],
            correlation_id=properties["correlation_id"],
            headers={"note": properties["headers"]["note"]},
        )
        return properties

    def close(self):
        self._mqtt.disconnect()
        stop_loop(self._mqtt)
        self.amqp.close()


@pytest.fixture
def peers(target):
    with closing(Peers(target)) as found:
        yield found


class Inbox(stomp.ConnectionListener):
    """The frames that stomp.py has received."""

    def __init__(self):
        self._frames = Queue()
        self.on_connected = self.on_message = self.on_error = self._frames.put

    def next(self):
        return self._frames.get(timeout=TIMEOUT)


@contextmanager
def stomp_py(target, version="1.2", authority=None):
    """Yield a stomp.py connection and its inbox."""
    address = [("127.0.0.1", target.stomp)]
    kind = {"1.1": stomp.Connection11, "1.2": stomp.Connection12}[version]
    client = kind(address, vhost=target.vhost, auto_decode=False, heartbeats=(200_000, 300_000))
    if authority:
        client.set_ssl(address, ca_certs=str(authority))
    inbox = Inbox()
    client.set_listener("inbox", inbox)
    client.connect("guest", "guest")
    try:
        headers = inbox.next().headers
        assert (headers["version"], headers["heart-beat"]) == (version, "300000,200000")
        yield client, inbox
    finally:
        client.disconnect()
        client.transport.io_thread.join(TIMEOUT)


@pytest.mark.parametrize("version", ["1.1", "1.2"])
def test_stomp_py_exchanges_messages_with_amqp_and_mqtt(target, peers, version):
    with stomp_py(target, version) as (client, inbox):
        headers = {"reply-to": "/temp-queue/r", "correlation-id": "7", "note": "a:é\nb"}
        transaction = client.begin()
        client.send("/queue/requests", BINARY, headers=headers, transaction=transaction)
        client.commit(transaction)
        assert peers.answer_request()["headers"]["note"] == "a:é\nb"
        reply = inbox.next()
        assert reply.body == BINARY[::-1]
        assert (reply.headers["correlation-id"], reply.headers["note"]) == ("7", "a:é\nb")

        client.subscribe("/topic/mqtt.out", "s", ack="client-individual")
        client.send("/topic/mqtt.in", BINARY)
        first = inbox.next()
        if version == "1.1":
            client.nack(first.headers["message-id"], "s")
        else:
            client.nack(first.headers["ack"])
        second = inbox.next()
        assert (first.body, first.headers["redelivered"]) == (BINARY[::-1], "false")
        assert (second.body, second.headers["redelivered"]) == (BINARY[::-1], "true")


def test_stomp_py_works_over_tls(tmp_path):
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with (
        on_minibroker(context) as target,
        stomp_py(target, authority=tmp_path / "ca.pem") as (client, inbox),
    ):
        client.subscribe("/queue/q", "s")
        client.send("/queue/q", BINARY * 1000)
        assert inbox.next().body == BINARY * 1000


def test_ruby_exchanges_messages_with_amqp_and_mqtt(target, peers):
    ruby = require_command("ruby")
    if run([ruby, "-e", "print Gem.find_files('stomp.rb').size"], HERE) == "0":
        missing("Debian's package ruby-stomp")
    command = [ruby, "client.rb", target.stomp, target.vhost]
    with ThreadPoolExecutor() as pool:
        answered = pool.submit(peers.answer_request)
        output = run(command, HERE)
    assert answered.result()["delivery_mode"] == 2
    assert json.loads(output) == {
        "version": "1.2",
        "amqp": {"body": [*BINARY[::-1]], "correlation": "7", "note": "a:b"},
        "mqtt": {"body": [*BINARY[::-1]], "destination": "/topic/mqtt.out"},
    }


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def page(open_page):
    """Return a page with stomp.js. Chromium lets only a page from loopback connect to loopback."""
    packages = install_node_packages() / "node_modules"
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage) as server:
        Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            page = open_page(f"http://127.0.0.1:{server.server_port}/")
        finally:
            server.shutdown()
    page.add_script_tag(path=packages / "@stomp/stompjs/bundles/stomp.umd.js")
    page.add_script_tag(path=HERE / "browser.js")
    return page


def test_stompjs_in_chromium_exchanges_messages_with_amqp_and_mqtt(page, target, peers):
    # RabbitMQ would send a binary body as text, which is listed in differences.py.
    body = [*BINARY] if target.kind == "minibroker" else [*b"text"]
    options = [f"ws://127.0.0.1:{target.web_stomp}/ws", target.vhost, body]
    page.evaluate("options => { converse(...options).then(report, report) }", options)
    peers.answer_request()
    assert page.wait_for_function("window.result").json_value() == {
        "subprotocol": "v12.stomp",
        "heartbeat": "300000,200000",
        "amqp": {"body": body[::-1], "correlation": "7", "note": "a:é\nb"},
        "mqtt": {"body": body[::-1], "destination": "/topic/mqtt.out"},
    }
