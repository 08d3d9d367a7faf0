"""The observable effect of each option that a transport implements.

A probe is named after its option and receives a `Site` for each transport in the option's row.
"""

import base64
import json
import socket
import sys
import threading
from contextlib import closing, suppress
from functools import partial
from time import monotonic
from types import SimpleNamespace

import pytest

from minibroker.model.flow_control import MEMORY
from minibroker_client import Connection, Queue
from minibroker_client.bridge import Bridge
from minibroker_client.exceptions import MiniBrokerClientError, NotFound, PublisherBlocked

from ...support.waiting import TIMEOUT, wait_until
from ..bridge.mqtt.conftest import MqttPeer

ERRORS = MiniBrokerClientError, OSError
TLS_HANDSHAKE = b"\x16\x03"


def _publish(connection, body="body", queue="q", **properties):
    connection.Producer().publish(body, routing_key=queue, declare=[Queue(queue)], **properties)
    return connection


def _count(connection, queue="q"):
    return connection.channel().queue_declare(queue, passive=True).message_count


def _transport(connection):
    return connection._engine.transport_connection


def _driver(connection):
    return _transport(connection).backend.driver


# -- Connecting


def connect_timeout(site):
    if site.scheme in {"memory", "file"}:
        pytest.skip("connecting to an in-process broker never waits")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        site.use_port(silent.getsockname()[1])
        began = monotonic()
        with pytest.raises(ERRORS):
            site.connect(0.05)
        assert monotonic() - began < 5  # the default


def ssl(site):
    if site.scheme == "azureservicebus":
        pytest.skip("Service Bus always uses TLS, and the client warns for its emulator")
    received = []

    def serve():
        with listener:  # refuse retries: `ssl` leaks a socket that is reset before its handshake
            client, _ = listener.accept()
        with client:
            if site.scheme == "nats":
                client.sendall(b'INFO {"tls_required":true,"max_payload":1024}\r\n')
            elif site.scheme == "postgresql":
                client.recv(8)  # SSLRequest
                client.sendall(b"S")
            received.append(client.recv(2))

    listener = socket.create_server(("127.0.0.1", 0))
    site.use_port(listener.getsockname()[1])
    site.monkeypatch.setattr("time.sleep", lambda _: None)  # boto3's retries
    threading.Thread(target=serve, daemon=True).start()
    # On NATS, the timeout includes loading the CA certificates, and the reset ends the attempt.
    with pytest.raises(ERRORS):
        site.connect("true", connect_timeout=TIMEOUT if site.scheme == "nats" else 1)
    assert wait_until(lambda: received) == [TLS_HANDSHAKE]


socket_connect_timeout, is_secure = connect_timeout, ssl


def heartbeat(site):
    connection = site.connect(7)
    if site.scheme == "mqtt":
        assert _transport(connection)._client.liveness._interval == 7
    else:
        assert connection.get_heartbeat_interval() == 7


def connection_name(site):
    site.connect("till")
    assert (
        site.broker.connections()[0]._server_connection.client_properties["connection_name"]
        == "till"
    )


def client_properties(site):
    site.connect({"shop": 7})
    assert site.broker.connections()[0]._server_connection.client_properties["shop"] == 7


def login_method(site):
    with pytest.raises(ERRORS, match="EXTERNAL"):
        site.connect("EXTERNAL")


def _manager(value, site):
    site.monkeypatch.setitem(sys.modules, "pyrabbit", SimpleNamespace(Client=lambda *all_: all_))
    assert str(value) in " ".join(site.connect(value).manager)


manager_hostname = manager_userid = manager_password = partial(_manager, "chosen")
manager_port = partial(_manager, 8123)


def _alarm(expected, site):
    calls = []
    connection = site.connect(lambda *arguments: calls.append(arguments), on_blocked=lambda _: None)
    channel, model = connection.channel(), site.broker._model
    with model.lock:
        model.flow_control.block(MEMORY, lambda: "")
    with suppress(PublisherBlocked):
        connection.Producer(channel).publish("", timeout=0)
    if site.scheme in {"amqp", "minibroker"}:
        connection.drain_events(timeout=TIMEOUT)
    with model.lock:
        model.flow_control.unblock(MEMORY)
    while not calls:
        connection.drain_events(timeout=TIMEOUT)
    assert calls == [expected]


on_blocked, on_unblocked = partial(_alarm, ("low on memory",)), partial(_alarm, ())


def credit(site):
    connection = site.connect(1000)
    for _ in range(10):
        _publish(connection, bytes(600))
    connection.Consumer(Queue("q"), callbacks=[print]).consume()
    wait_until(lambda: _count(connection) < 10)
    assert _count(connection) >= 8


# -- Data directories


def fsync(site):
    site.connect("interval:250ms")
    assert site.broker._durability._writer.policy.max_delay == 0.25


def compress(site):
    _publish(site.connect("lz4"), b"plain" * 1000).close()
    stored = b"".join(each.read_bytes() for each in site.directory.rglob("*.segment"))
    assert 0 < stored.count(b"plain") < 100


def disk_limit(site):
    connection = site.connect("4MB", confirm_publish=True)
    with pytest.raises(ERRORS, match="disk"):
        [_publish(connection, bytes(200_000), timeout=0) for _ in range(50)]


def disk_free_limit(site):
    site.connect("1000000GB")
    assert "disk" in site.broker.blocked


def drop_oldest(site):
    site.connect("readings", disk_limit="1MB")
    assert site.broker._durability.committer.writer.space.limits.drop_oldest == {"readings"}


def max_message_size(site):
    site.connect("64MB")
    assert site.broker.connect().channel().max_message_size == 64_000_000


# -- Backends


def lease(site):
    assert _driver(site.connect(7)).lease_seconds == 7


visibility_timeout = peek_lock_seconds = lease


def ack_window(site):
    connection = site.connect(5)
    backend, channel = _transport(connection).backend, connection.channel()
    site.monkeypatch.setattr(type(backend.renewer), "flush_soon", lambda _: None)
    first, _ = [_publish(connection) and wait_until(lambda: channel.get("q")) for _ in range(2)]
    with backend.lock:
        first.ack()
        assert len(backend.leases.acks) == 1


def prefix(site):
    if site.scheme == "mqtt":
        assert _through_mqtt(site, site.unique, retain=True).topic == f"{site.unique}/key"
        return
    _publish(site.connect(f"{site.unique}x"))
    assert _count(site.connect(prefix=f"{site.unique}x")) == 1


def notify(site):
    assert (_driver(site.connect(False)).channel, _driver(site.connect()).channel) == (
        "",
        site.unique,
    )


def create(site):
    if site.scheme == "postgresql":
        with pytest.raises(ERRORS, match="create=False"):
            site.connect(False)
        return
    site.connect(False).channel().exchange_declare("local", "direct", auto_delete=False)
    with pytest.raises(NotFound):  # the declaration is not stored in the service
        site.connect().channel().exchange_declare("local", "direct", passive=True)


def _sqs_body(connection, name):
    client = _driver(connection).client
    url = client.get_queue_url(QueueName=name)["QueueUrl"]
    return client.receive_message(QueueUrl=url)["Messages"][0]["Body"]


def envelope(site):
    queue = site.unique
    connection = _publish(site.connect("kombu"), queue=queue)
    driver = _driver(connection)
    if site.scheme == "redis":
        stored = driver.client.lpop(queue)
    elif site.scheme == "mongodb":
        stored = driver.database.collection("messages").find_one({"queue": queue})["payload"]
    elif site.scheme == "sqs":
        stored = base64.b64decode(_sqs_body(connection, f"{site.unique}-{queue}"))
    else:
        channel = site.connect().channel()
        stored = wait_until(lambda: channel.get(queue, no_ack=True)).body
    assert base64.b64decode(json.loads(stored)["body"]) == b"body"


def deduplicate(site):
    is_on = site.scheme == "nats"  # the opposite of the default
    connection = site.connect(is_on)
    for _ in range(2):
        _publish(connection, queue="q.fifo", message_id="same")
    assert _count(connection, "q.fifo") == (1 if is_on else 2)


def queue_name_prefix(site):
    _publish(site.connect(f"{site.unique}-", envelope="kombu", prefix=None))
    assert _count(site.connect(envelope="kombu")) == 1


def _redis_list(site, value, priority, key):
    connection = _publish(site.connect(value, envelope="kombu"), "", site.unique, priority=priority)
    assert _driver(connection).client.llen(key.format(site.unique)) == 1


global_keyprefix = partial(_redis_list, value="app:", priority=0, key="app:{}")
priority_steps = partial(_redis_list, value=[0, 5], priority=5, key="{}\x06\x165")
sep = partial(_redis_list, value="+", priority=3, key="{}+3")


def master_name(site):
    with pytest.raises(ERRORS, match="No master found for 'other'"):
        site.connect("other")


def min_other_sentinels(site):
    with pytest.raises(ERRORS, match="No master found for 'main'"):
        site.connect(1)


def sentinel_kwargs(site):
    with pytest.raises(ERRORS, match="invalid username-password"):
        site.connect({"username": "nobody", "password": "wrong"})


def wait_for_replicas(site):
    site.monkeypatch.setattr("minibroker_client.backends.redis.master.REPLICA_TIMEOUT_MS", 1)
    with pytest.raises(ERRORS, match="wait_for_replicas=3"):
        _publish(site.connect(3))


def region(site):
    client = _driver(_publish(site.connect("eu-west-3"))).client
    url = client.get_queue_url(QueueName=f"{site.unique}-q")["QueueUrl"]
    assert "eu-west-3" in str(client.get_queue_attributes(QueueUrl=url, AttributeNames=["All"]))


def predefined_queues(site):
    owner = _publish(site.connect())
    url = _driver(owner).client.get_queue_url(QueueName=f"{site.unique}-q")["QueueUrl"]
    _publish(site.connect({"alias": {"url": url}}), queue="alias")
    assert _count(owner) == 2


def sqs_base64_encoding(site):
    connection = _publish(site.connect(False, envelope="kombu"))
    assert "body" in json.loads(_sqs_body(connection, f"{site.unique}-q"))


def messages_collection(site):
    connection = _publish(site.connect(site.unique, envelope="kombu"))
    connection.channel().queue_bind("q", "amq.direct", "key")
    assert _driver(connection).database.collection(site.unique).find_one({"queue": "q"})


routing_collection = messages_collection


def _broadcast(connection):
    _publish(connection).channel().queue_bind("q", "amq.fanout")
    connection.Producer().publish("news", "key", exchange="amq.fanout")


def _broadcast_channel(connection):
    channels = []
    _driver(connection).client.publish = lambda channel, _: channels.append(channel)
    _broadcast(connection)
    return channels[0]


def fanout_prefix(site):
    connection = site.connect("own.", envelope="kombu", global_keyprefix=site.unique)
    assert _broadcast_channel(connection) == f"{site.unique}own.amq.fanout/key"


def fanout_patterns(site):
    connection = site.connect(False, envelope="kombu", global_keyprefix=site.unique)
    assert _broadcast_channel(connection).endswith(".amq.fanout")


def broadcast_collection(site):
    connection = site.connect(site.unique, envelope="kombu")
    database = _driver(connection).messages.database
    collection = database.create_collection(site.unique, capped=True, size=100_000)
    _broadcast(connection)
    assert collection.find_one({"queue": "amq.fanout"})


def replicas(site):
    with pytest.raises(ERRORS, match="replicas"):  # the server is not in a cluster
        _publish(site.connect(3))


def max_bytes(site):
    connection = _publish(site.connect(100_000, confirm_publish=True), bytes(60_000))
    with pytest.raises(ERRORS):
        _publish(connection, bytes(60_000))


def domain(site):
    with pytest.raises(ERRORS, match="elsewhere"):
        site.connect("elsewhere")


def nkeys_seed_str(site):
    """Check that the credential is read. `backends/nats/test_credentials.py` logs in with it."""
    file = site.directory / "credential"
    file.write_text("invalid")
    with pytest.raises(ValueError, match="no NKey user seed|no user JWT"):
        site.connect(str(file))


user_credentials = nkeys_seed = nkeys_seed_str


# -- MQTT


def _through_mqtt(site, value, **others):
    """Publish a message, and return the retained copy that a later subscriber receives."""
    with Connection("memory://other") as source:
        _publish(source)
        with Bridge(site.link("target", value, **others)) as bridge:
            wait_until(lambda: bridge.health()["link"].forwarded)
    with closing(MqttPeer(site.server)) as peer:
        peer.subscribe(f"{site.unique}/#")
        return wait_until(lambda: peer.messages)[0]


def retain(site):
    assert _through_mqtt(site, True).retain


def _connect_packet(value, expected, site):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        site.use_port(silent.getsockname()[1])
        with pytest.raises(ERRORS):
            site.connect(value, connect_timeout=0.05)
        with silent.accept()[0] as client:
            assert expected in client.recv(1000)


client_id = partial(_connect_packet, "till", b"\x00\x04till")
protocol = partial(_connect_packet, "3.1.1", b"MQTT\x04")
state_expiry = partial(_connect_packet, 7, b"\x11\x00\x00\x00\x07")
