"""The access that a chain of backends grants, over real sockets."""

from __future__ import annotations

import queue
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pika
import pytest
import websocket
from pika.exceptions import AMQPError, ChannelClosedByBroker

from minibroker.model.users import DIRECTORY_USER
from minibroker.server import HttpAuth, ServerSettings, auth_chain
from minibroker.server.protocol import LOGIN_BUDGET
from minibroker.testing import TestBroker as KitBroker
from minibroker.wire import mqtt

from ...management.api_client import ApiClient
from ...support.waiting import TIMEOUT

CONNECT = mqtt.packet(
    mqtt.CONNECT, mqtt.text("MQTT") + b"\x04\xc2\0\0" + b"".join(map(mqtt.text, "dup"))
)


@pytest.fixture
def listen(broker, service):
    """Return a function that starts a server. In its chain, "http" stands for the service."""

    def backend(entry):
        if isinstance(entry, tuple):
            return tuple(map(backend, entry))
        return HttpAuth(**service.paths) if entry == "http" else entry

    def start(*chain, api=None, on=broker, **ports):
        settings = ServerSettings(
            auth_backends=backend(chain), management_auth_backends=backend(api)
        )
        return on.listen("127.0.0.1", settings=settings, **ports)

    service.answer = lambda request: "deny" if "secret" in request.query else "allow"
    return start


def connect(server, user="ann", password="pw"):
    credentials = pika.PlainCredentials(user, password)
    port = urlsplit(server.url).port
    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, "/", credentials))


def allows(connection, name):
    try:
        connection.channel().queue_declare(name, durable=True)
    except ChannelClosedByBroker:
        return False
    return True


@pytest.mark.parametrize(
    ("chain", "user", "password", "expected"),
    [
        (["http"], "guest", "guest", "http"),
        (["http"], "guest", "secret", None),
        (["http"], DIRECTORY_USER, "pw", None),
        (["http"], "", "pw", None),
        (["http", "internal"], "guest", "guest", "http"),
        (["internal", "http"], "guest", "guest", "internal"),
        (["internal", "http"], "guest", "other", "http"),
        (["internal", "http"], "ann", "pw", "http"),
        ([("http", "internal")], "ann", "pw", None),
        ([("http", "internal")], "guest", "pw", "internal"),
        ([("internal", "http")], "guest", "pw", None),
    ],
)
def test_a_broker_without_users_gives_no_extra_access(listen, chain, user, password, expected):
    server = listen(*chain)
    if expected is None:
        with pytest.raises(AMQPError, match="403"):
            connect(server, user, password)
        return
    with connect(server, user, password) as connection:
        assert allows(connection, "q")
        assert allows(connection, "secret") is (expected == "internal")


def test_changes_to_the_internal_users_do_not_affect_the_services_users(broker, listen):
    with connect(listen("http")) as connection:
        for change in (
            lambda: connection.update_secret("new", "expired"),
            lambda: (broker.add_user("bob"), broker.delete_user("bob")),
            lambda: (broker.add_user("ann"), broker.set_permissions("ann")),
            lambda: connection.update_secret("new", "expired"),
            lambda: broker.clear_permissions("ann"),
        ):
            change()
            assert (allows(connection, "q"), allows(connection, "secret")) == (True, False)


@pytest.mark.parametrize("tag", ["impersonator", "management"])
def test_only_the_services_tag_allows_impersonation(broker, listen, service, tag):
    broker.add_user("ann", ["impersonator"])
    service.answer = lambda request: f"allow {tag}" if request.check == "user" else "allow"
    with connect(listen("http")):
        assert broker.connections()[0]._may_impersonate is (tag == "impersonator")


def test_an_idle_connection_asks_again(broker, listen, service):
    with connect(listen("http")) as connection:
        channel = connection.channel()
        channel.queue_declare("q", durable=True)
        service.answer = lambda _: "deny"
        channel.queue_declare("q", durable=True)
        broker.clock.advance(2)
        with pytest.raises(ChannelClosedByBroker):
            channel.queue_declare("q", durable=True)


def test_a_slow_answer_delays_nobody_else_and_outlasts_the_handshake_timeout(
    broker, listen, service
):
    asked, done = threading.Event(), threading.Event()

    def answer(request):
        if "guest" not in request.query:
            return "allow"
        asked.set()
        return done.wait(TIMEOUT) and b""

    service.answer, server = answer, listen("http", "internal")
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(lambda: connect(server, "guest", "guest").close())
        assert asked.wait(TIMEOUT)
        with connect(server) as other:
            assert allows(other, "q")
        broker.clock.advance(15)
        done.set()
        slow.result()


def test_the_number_of_threads_is_bounded(monkeypatch):
    monkeypatch.setattr(auth_chain, "MAX_THREADS", 2)
    threads, done, ran = auth_chain._Threads(), threading.Event(), queue.Queue()
    for _ in range(5):
        threads.submit(lambda: done.wait(TIMEOUT) and ran.put(threading.current_thread()))
    done.set()
    assert len({ran.get(timeout=TIMEOUT) for _ in range(5)}) <= 2


def test_the_test_kits_fault_refuses_the_services_users(listen):
    with KitBroker() as kit:
        kit.faults.refuse_logins()
        with pytest.raises(AMQPError, match="403"):
            connect(listen("http", on=kit))


def test_mqtt_may_publish_without_waiting_for_the_login(listen):
    publish = mqtt.packet(mqtt.PUBLISH, mqtt.text("a") + mqtt.number(1) + bytes(LOGIN_BUDGET), 2)
    server = listen("http", mqtt=0)
    with socket.create_connection(("127.0.0.1", urlsplit(server.mqtt_url).port), TIMEOUT) as sock:
        sock.sendall(CONNECT + publish)
        with sock.makefile("rb") as replies:
            assert replies.read(8) == b"\x20\x02\0\0\x40\x02\0\x01"


def test_web_mqtt_uses_the_chain_of_the_protocols(listen, service):
    server = listen("http", api=("internal",), management=0)
    url = f"ws://{urlsplit(server.management_url).netloc.rpartition('@')[2]}/ws"
    sock = websocket.create_connection(url, TIMEOUT, subprotocols=["mqtt"], http_no_proxy=["*"])
    sock.send_binary(CONNECT)
    assert sock.recv() == b"\x20\x02\0\0"
    sock.close()
    assert service.requests[0].fields["client_id"] == "d"
    assert ApiClient(server.management_url, "ann", "pw")("GET", "/whoami").status == 401
    assert ApiClient(server.management_url).get("/whoami")["name"] == "guest"


@pytest.mark.parametrize("numbers", [None, [1, 2, 3]])
def test_a_copy_asks_for_each_routing_key_and_sends_no_message_twice(
    broker, listen, service, numbers
):
    def answer(request):
        tags = " management" if request.check == "user" else ""
        return "deny" if "secret" in request.query else "allow" + tags

    service.answer = answer
    channel = broker.connect().channel()
    for name, exchange in ("q", "amq.fanout"), ("all", "amq.topic"):
        channel.declare_queue(name, durable=True)
        channel.bind_queue(name, exchange, "#")
    for key in ("a", "secret", "b"):
        channel.publish("amq.fanout", key, b"")
    api = ApiClient(listen("http", management=0).management_url, "ann", "pw")
    result = api("POST", "/queues/%2F/q/copy", {"exchange": "amq.topic", "numbers": numbers}).json
    assert (result["count"], [each["count"] for each in result["left"]]) == (2, [1])
    assert [each.routing_key for each in broker.contents.peek("all").messages] == ["a", "b"]


def test_the_api_applies_the_services_permissions_without_the_brokers_lock(broker, listen, service):
    def answer(request):
        assert broker._lock.acquire(timeout=TIMEOUT)
        broker._lock.release()
        if "secret" in request.query:
            return "deny"
        return "allow management" if request.check == "user" else "allow"

    broker.add_vhost("secret")
    service.answer, server = answer, listen("http", management=0)
    channel = broker.connect().channel()
    channel.declare_queue("secret", durable=True)
    channel.publish("", "secret", b"hidden")
    message = {"properties": {}, "payload": "shown", "payload_encoding": "string"}
    get = {"count": 5, "ackmode": "ack_requeue_false", "encoding": "auto"}
    api = ApiClient(server.management_url, "ann", "pw")
    assert [each["name"] for each in api.get("/vhosts")] == ["/"]
    assert api("PUT", "/queues/%2F/q", {"durable": True}).status == 201
    assert api("POST", "/bindings/%2F/e/amq.topic/q/q", {"routing_key": "a"}).status == 201
    for key in ("a", "b", "secret"):
        sent = api("POST", "/exchanges/%2F/amq.topic/publish", {**message, "routing_key": key})
        assert sent.status // 100 == (4 if key == "secret" else 2)
    assert len(api("POST", "/queues/%2F/q/get", get).json) == 1
    assert api("POST", "/queues/%2F/secret/get", get).status // 100 == 4
    assert api("DELETE", "/queues/%2F/secret").status // 100 == 4
    assert [each["routing_key"] for each in api.get("/history")["messages"]] == ["b", "a"]
