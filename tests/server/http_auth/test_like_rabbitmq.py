"""MiniBroker and RabbitMQ 4.2 send the same requests, and treat the same responses alike."""

from __future__ import annotations

import socket
from contextlib import ExitStack, suppress
from types import SimpleNamespace
from urllib.parse import urlsplit

import pika
import pytest

from minibroker import Broker
from minibroker.node.options import collect
from minibroker.wire import mqtt

from ...management.api_client import ApiClient
from ...support.servers.auth_service import AuthService, response
from ...support.servers.rabbitmq import RabbitMQServer
from ...support.waiting import TIMEOUT
from ..stomp.stomp_pair import encode

CHAIN = """
auth_backends.1.authn = internal
auth_backends.1.authz = http
auth_backends.2 = rabbit_auth_backend_http
"""
PLUGINS = "rabbitmq_auth_backend_http", "rabbitmq_management", "rabbitmq_mqtt", "rabbitmq_stomp"
ANN = "username=ann&vhost=%2F&tags=management+b"
LOGIN = ["user?username=ann&password=pw", f"vhost?{ANN}&ip=127.0.0.1"]
VARIABLES = "variable_map.username=ann&variable_map.vhost=%2F"


@pytest.fixture(
    scope="module",
    params=[
        pytest.param((kind, method), marks=marks, id=f"{kind}-{method}")
        for kind, marks in (("own", ()), ("real", pytest.mark.full))
        for method in ("get", "post")
    ],
)
def running(request, tmp_path_factory):
    (kind, method), folder = request.param, tmp_path_factory.mktemp("node")
    with ExitStack() as stack:
        service = stack.enter_context(AuthService())
        conf = f"{CHAIN}{service.conf}auth_http.http_method = {method}\n"
        if kind == "real":
            node = RabbitMQServer(folder, *PLUGINS, version="4.2")
            conf += f"management.tcp.ip = {node.host}\nmanagement.tcp.port = {node.api_port}\n"
            conf += f"mqtt.listeners.tcp.1 = {node.host}:{node.mqtt_port}\n"
            conf += f"stomp.listeners.tcp.1 = {node.host}:{node.stomp_port}\n"
        (folder / "rabbitmq.conf").write_text(conf, encoding="utf-8")
        if kind == "real":
            stack.enter_context(node)
            ports = node.port, node.api_port, node.mqtt_port, node.stomp_port
        else:
            settings = collect({"config": str(folder)}, {}).settings
            broker = stack.enter_context(Broker())
            server = broker.listen("127.0.0.1", settings=settings, management=0, mqtt=0, stomp=0)
            urls = server.url, server.management_url, server.mqtt_url, server.stomp_url
            ports = [urlsplit(each).port for each in urls]
        yield service, method.upper(), ports


@pytest.fixture
def node(running):
    service, method, (port, api_port, mqtt_port, stomp_port) = running
    service.answer = lambda request: "allow management B" if request.check == "user" else "allow"
    service.take()
    with ExitStack() as stack:

        def connect(user="ann", password="pw"):
            credentials = pika.PlainCredentials(user, password)
            parameters = pika.ConnectionParameters("127.0.0.1", port, credentials=credentials)
            connection = pika.BlockingConnection(parameters)
            stack.callback(lambda: connection.is_open and connection.close())
            return connection

        yield SimpleNamespace(
            service=service, method=method, connect=connect, mqtt_port=mqtt_port,
            stomp_port=stomp_port, api=ApiClient(f"http://127.0.0.1:{api_port}", "ann", "pw"),
        )  # fmt: skip


def resource(permission, kind, name):
    return f"resource?{ANN}&resource={kind}&name={name}&permission={permission}"


def topic(permission, key):
    fields = f"resource=topic&name=amq.topic&permission={permission}&routing_key={key}"
    return f"topic?{ANN}&{fields}&{VARIABLES}"


def bind(node):
    channel = node.connect().channel()
    channel.queue_declare("q", durable=True)
    channel.queue_bind("q", "amq.topic", "a.*")


def publish(node):
    connection = node.connect()
    for _ in range(2):
        channel = connection.channel()
        channel.confirm_delivery()
        for exchange in ("amq.topic", "amq.topic", ""):
            channel.basic_publish(exchange, "x.y", b"")


def mqtt_publish(node):
    with socket.create_connection(("127.0.0.1", node.mqtt_port), TIMEOUT) as sock:
        login = b"".join(map(mqtt.text, ("dev", "/:ann", "pw")))
        sock.sendall(mqtt.packet(mqtt.CONNECT, mqtt.text("MQTT") + b"\x04\xc2\0\0" + login))
        assert sock.recv(4) == b"\x20\x02\0\0"
        sock.sendall(mqtt.packet(mqtt.PUBLISH, mqtt.text("x/y") + mqtt.number(1), 2))
        assert sock.recv(4) == b"\x40\x02\0\x01"


def stomp_send(node):
    with socket.create_connection(("127.0.0.1", node.stomp_port), TIMEOUT) as sock:
        sock.sendall(encode("CONNECT", login="ann", passcode="pw"))
        assert sock.recv(1000).startswith(b"CONNECTED")
        sock.sendall(encode("SEND", destination="/topic/x.y", receipt="r"))
        assert sock.recv(1000).startswith(b"RECEIPT")


REQUESTS = {
    "encoding": (
        lambda node: node.connect("a é", "p &=+~*/"),
        [
            "user?username=a+%C3%A9&password=p+%26%3D%2B~%2A%2F",
            "vhost?username=a+%C3%A9&vhost=%2F&ip=127.0.0.1&tags=management+b",
        ],
    ),
    "internal user with HTTP authorization": (
        lambda node: node.connect("guest", "guest"),
        [
            "user?username=guest&password=guest",
            "vhost?username=guest&vhost=%2F&ip=127.0.0.1&tags=administrator",
        ],
    ),
    "bind": (
        bind,
        [
            *LOGIN,
            resource("configure", "queue", "q"),
            resource("write", "queue", "q"),
            resource("read", "exchange", "amq.topic"),
            topic("read", "a.%2A"),
        ],
    ),
    "each channel asks once": (
        publish,
        LOGIN
        + 2
        * [
            resource("write", "exchange", "amq.topic"),
            topic("write", "x.y"),
            resource("write", "exchange", "amq.default"),
        ],
    ),
    "update-secret": (lambda node: node.connect().update_secret("new", "expired"), LOGIN),
    "mqtt": (
        mqtt_publish,
        [
            f"{LOGIN[0]}&vhost=%2F&client_id=dev",
            f"{LOGIN[1]}&client_id=dev",
            resource("write", "exchange", "amq.topic") + "&client_id=dev",
            topic("write", "x.y") + "&variable_map.client_id=dev",
        ],
    ),
    "stomp": (
        stomp_send,
        [
            f"{LOGIN[0]}&vhost=%2F",
            LOGIN[1],
            resource("write", "exchange", "amq.topic"),
            topic("write", "x.y"),
        ],
    ),
    "api login": (lambda node: node.api.get("/whoami"), LOGIN[:1]),
    "api list": (lambda node: node.api.get("/queues"), LOGIN),
    "api declare": (
        lambda node: node.api("PUT", "/queues/%2F/z", {"durable": True}),
        [f"{LOGIN[0]}&vhost=%2F", LOGIN[1], resource("configure", "queue", "z")],
    ),
}


def unordered(requests):
    return [sorted(each.replace("?", "&").split("&")) for each in requests]


@pytest.mark.parametrize("name", REQUESTS)
def test_the_requests(node, name):
    act, expected = REQUESTS[name]
    act(node)
    form = "application/x-www-form-urlencoded" if node.method == "POST" else None
    assert {each[2:] for each in node.service.requests} == {(node.method, form)}
    assert unordered(node.service.take()) == unordered(expected)


@pytest.mark.parametrize(
    ("answer", "allowed"),
    [
        (" ALLOW ", {"user", "vhost", "resource"}),
        (response("allow", 201), {"user", "vhost", "resource"}),
        (response("", 307, "Location: /elsewhere\r\n"), {"user", "vhost", "resource"}),
        ("allow\n", {"user"}),
        ("allow tag", {"user"}),
        ("deny", set()),
        ("deny because", set()),
        ("", set()),
        (response("allow", 202), set()),
        (response("allow", 500), set()),
        (b"", set()),
    ],
    ids=lambda value: repr(value)[:16] if isinstance(value, str | bytes) else "",
)
def test_the_responses(node, answer, allowed):
    passed = set()
    for check in ("user", "vhost", "resource"):
        node.service.answer = lambda request, check=check: (
            answer if request.check == check else "allow"
        )
        with suppress(pika.exceptions.AMQPError):
            node.connect().channel().queue_declare("q", durable=True)
            passed.add(check)
    assert passed == allowed


def test_a_denial_closes_the_channel(node):
    node.service.answer = lambda request: "deny" if request.check == "resource" else "allow"
    with pytest.raises(pika.exceptions.ChannelClosedByBroker) as caught:
        node.connect().channel().queue_declare("q", durable=True)
    text = "configure access to queue 'q' in vhost '/' refused for user 'ann'"
    assert caught.value.args == (403, f"ACCESS_REFUSED - {text}")


def test_the_tags_come_from_the_service(node):
    expected = {"name": "ann", "tags": ["management", "b"], "is_internal_user": False}
    assert node.api.get("/whoami") == expected
    assert node.api("GET", "/users").status == 401
    node.service.answer = lambda _: "allow"
    assert node.api("GET", "/whoami").status == 401
