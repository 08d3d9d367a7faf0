"""The observable effect of each option that a transport implements.

A probe is named after its option and receives a `Site` for each transport in the option's row,
and for each client.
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
from minibroker_client import Connection
from minibroker_client.backends.core.renewer import LeaseRenewer
from minibroker_client.bridge import Bridge
from minibroker_client.exceptions import MiniBrokerClientError, NotFound, PublisherBlocked

from ...support.waiting import TIMEOUT, wait_until
from ..bridge.mqtt.conftest import MqttPeer

ERRORS = MiniBrokerClientError, OSError
TLS_HANDSHAKE = b"\x16\x03"


def _try_publish(client, body=b""):
    with suppress(PublisherBlocked, TimeoutError):
        client.publish(body, timeout=0.02)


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
    transport = site.connect(7).transport
    if site.scheme == "mqtt":
        assert transport._client.liveness._interval == 7
    else:
        assert transport.heartbeat == 7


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
    assert str(value) in " ".join(site.connect(value).connection.manager)


manager_hostname = manager_userid = manager_password = partial(_manager, "chosen")
manager_port = partial(_manager, 8123)


def _alarm(expected, site):
    calls, blocked = [], []
    client = site.connect(lambda *arguments: calls.append(arguments), on_blocked=blocked.append)
    client.publish()
    flow_control, lock = site.broker._model.flow_control, site.broker._model.lock
    with lock:
        flow_control.block(MEMORY, lambda: "")
    wait_until(lambda: _try_publish(client) or client.dispatch_events() or blocked or calls)
    with lock:
        flow_control.unblock(MEMORY)
    wait_until(lambda: client.dispatch_events() or calls)
    assert calls == [expected]


on_blocked, on_unblocked = partial(_alarm, ("low on memory",)), partial(_alarm, ())


def credit(site):
    site.connect(1000)
    assert site.broker.connections()[0]._server_connection.deliveries.credit == 1000


# -- Data directories


def fsync(site):
    site.connect("interval:250ms")
    assert site.broker._durability._writer.policy.max_delay == 0.25


def compress(site):
    site.connect("lz4").publish(b"plain" * 1000).close()
    stored = b"".join(each.read_bytes() for each in site.directory.rglob("*.segment"))
    assert 0 < stored.count(b"plain") < 100


def disk_limit(site):
    client = site.connect("4MB", confirm_publish=True)
    assert "disk" in wait_until(lambda: _try_publish(client, bytes(200_000)) or site.broker.blocked)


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
    assert site.connect(7).backend.driver.lease_seconds == 7


visibility_timeout = peek_lock_seconds = lease


def ack_window(site):
    client, delayed = site.connect(5), []
    site.monkeypatch.setattr(LeaseRenewer, "flush_soon", lambda _: delayed.append(True))
    channel = client.run(client.connection.channel)
    first, _ = [
        client.publish() and wait_until(lambda: client.run(channel.get, "q")) for _ in range(2)
    ]
    client.run(first.ack)
    wait_until(lambda: delayed)


def prefix(site):
    if site.scheme == "mqtt":
        assert _through_mqtt(site, site.unique, retain=True).topic == f"{site.unique}/key"
        return
    site.connect(f"{site.unique}x").publish()
    assert site.connect(prefix=f"{site.unique}x").count() == 1


def notify(site):
    assert (site.connect(False).backend.driver.channel, site.connect().backend.driver.channel) == (
        "",
        site.unique,
    )


def create(site):
    if site.scheme == "postgresql":
        with pytest.raises(ERRORS, match="create=False"):
            site.connect(False)
        return
    site.connect(False).on_channel("declare_exchange", "local", "direct")
    with pytest.raises(NotFound):  # the declaration is not stored in the service
        site.connect().on_channel("declare_exchange", "local", "direct", passive=True)


def _sqs_body(client, name):
    sqs = client.backend.driver.client
    url = sqs.get_queue_url(QueueName=name)["QueueUrl"]
    return sqs.receive_message(QueueUrl=url)["Messages"][0]["Body"]


def envelope(site):
    queue = site.unique
    client = site.connect("kombu").publish(queue=queue)
    driver = client.backend.driver
    if site.scheme == "redis":
        stored = driver.client.lpop(queue)
    elif site.scheme == "mongodb":
        stored = driver.database.collection("messages").find_one({"queue": queue})["payload"]
    elif site.scheme == "sqs":
        stored = base64.b64decode(_sqs_body(client, f"{site.unique}-{queue}"))
    else:
        plain = site.connect()
        stored = wait_until(lambda: plain.on_channel("get", queue, no_ack=True)).body
    assert base64.b64decode(json.loads(stored)["body"]) == b"body"


def deduplicate(site):
    is_on = site.scheme == "nats"  # the opposite of the default
    client = site.connect(is_on)
    for _ in range(2):
        client.publish(queue="q.fifo", message_id="same")
    assert client.count("q.fifo") == (1 if is_on else 2)


def queue_name_prefix(site):
    site.connect(f"{site.unique}-", envelope="kombu", prefix=None).publish()
    assert site.connect(envelope="kombu").count() == 1


def _redis_list(site, value, priority, key):
    client = site.connect(value, envelope="kombu").publish("", site.unique, priority=priority)
    assert client.backend.driver.client.llen(key.format(site.unique)) == 1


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
        site.connect(3).publish()


def region(site):
    client = site.connect("eu-west-3").publish().backend.driver.client
    url = client.get_queue_url(QueueName=f"{site.unique}-q")["QueueUrl"]
    assert "eu-west-3" in str(client.get_queue_attributes(QueueUrl=url, AttributeNames=["All"]))


def predefined_queues(site):
    owner = site.connect().publish()
    url = owner.backend.driver.client.get_queue_url(QueueName=f"{site.unique}-q")["QueueUrl"]
    site.connect({"alias": {"url": url}}).publish(queue="alias")
    assert owner.count() == 2


def sqs_base64_encoding(site):
    client = site.connect(False, envelope="kombu").publish()
    assert "body" in json.loads(_sqs_body(client, f"{site.unique}-q"))


def messages_collection(site):
    client = site.connect(site.unique, envelope="kombu").publish()
    client.on_channel("bind_queue", "q", "amq.direct", "key")
    assert client.backend.driver.database.collection(site.unique).find_one({"queue": "q"})


routing_collection = messages_collection


def _broadcast(client):
    client.publish().on_channel("bind_queue", "q", "amq.fanout")
    client.broadcast("key")


def _broadcast_channel(client):
    channels = []
    client.backend.driver.client.publish = lambda channel, _: channels.append(channel)
    _broadcast(client)
    return channels[0]


def fanout_prefix(site):
    client = site.connect("own.", envelope="kombu", global_keyprefix=site.unique)
    assert _broadcast_channel(client) == f"{site.unique}own.amq.fanout/key"


def fanout_patterns(site):
    client = site.connect(False, envelope="kombu", global_keyprefix=site.unique)
    assert _broadcast_channel(client).endswith(".amq.fanout")


def broadcast_collection(site):
    client = site.connect(site.unique, envelope="kombu")
    database = client.backend.driver.messages.database
    collection = database.create_collection(site.unique, capped=True, size=100_000)
    _broadcast(client)
    assert collection.find_one({"queue": "amq.fanout"})


def replicas(site):
    with pytest.raises(ERRORS, match="replicas"):  # the server is not in a cluster
        site.connect(3).publish()


def max_bytes(site):
    client = site.connect(100_000, confirm_publish=True).publish(bytes(60_000))
    with pytest.raises(ERRORS):
        client.publish(bytes(60_000))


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
        source.SimpleQueue("q").put("body")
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
