"""The latest release's client and this one share each backend, as in a rolling deploy.

The released client is extracted from the Git history and runs in a subprocess.
"""

from __future__ import annotations

import os
import pickle
import secrets
import subprocess
import sys
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path

import pytest

from ...support.releases import LATEST, archive_of
from ...support.servers.shared import shared_server
from ...support.waiting import wait_until
from . import release_peer
from .namespaces import KINDS, url_of

pytestmark = pytest.mark.integration
KOMBU_NAMESPACE_OPTIONS = {
    "redis": ["global_keyprefix"],
    "ministack": [],
    "mongodb": ["messages_collection", "routing_collection"],
    "azureservicebus": [],
}
"""The backends with Kombu's envelope, and the options that isolate a test besides `prefix`."""
NATIVE = [(kind, "native") for kind in (*KOMBU_NAMESPACE_OPTIONS, "nats") if kind in KINDS]
KOMBU = [(kind, "kombu") for kind in KOMBU_NAMESPACE_OPTIONS if kind in KINDS]
BODY = bytes(range(256))
PROPERTIES = {
    "content_type": "application/data",
    "correlation_id": "request 1",
    "message_id": "message 1",
    "reply_to": "replies",
    "type": "order",
    "app_id": "shop",
    "delivery_mode": 2,
    "priority": 1,
    "timestamp": 1_700_000_000,
    "headers": {
        "text": "żółw",
        "nested": {"list": [1, 2**40, 0.5, True, None]},
        "bytes": b"\xff\x00",
        "price": Decimal("1.50"),
        "time": datetime(2024, 1, 2, tzinfo=UTC),
    },
}
HOUR = 3_600_000
QUEUES = {
    "jobs": {
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "dead",
        "x-message-ttl": 2 * HOUR,
    },
    "dead": {},
    "urgent": {"x-max-priority": 3},
    "counted": {"x-queue-type": "quorum"},
}


class ReleasedPeer:
    """Forwards the calls of `Peer` methods to the subprocess."""

    def __init__(self, process):
        self._process = process

    def __getattr__(self, method):
        return partial(self._call, method)

    def _call(self, method, *arguments, **keywords):
        pickle.dump((method, arguments, keywords), self._process.stdin)
        self._process.stdin.flush()
        result, error = pickle.load(self._process.stdout)
        assert error is None, error
        return result


@pytest.fixture(scope="session")
def released_peer(tmp_path_factory):
    tree = tmp_path_factory.mktemp("release")
    archive_of(LATEST, "minibroker", "client").extractall(tree)
    # With -P, the test folders `redis` and `nats` do not hide the libraries.
    with subprocess.Popen(
        [sys.executable, "-P", release_peer.__file__],
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(tree), str(tree / "client")])},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        peer = ReleasedPeer(process)
        assert Path(peer.location()).is_relative_to(tree)
        yield peer
        process.kill()  # a forked test process may have inherited the pipe


@pytest.fixture(params=NATIVE + KOMBU, ids="-".join)
def namespace(request):
    """Return a URL and the transport options of a new namespace."""
    kind, envelope = request.param
    prefix = f"t{secrets.token_hex(6)}"
    options = {"prefix": prefix}
    if envelope == "kombu":
        options["envelope"] = envelope
        options |= {name: f"{prefix}{name}" for name in KOMBU_NAMESPACE_OPTIONS[kind]}
    return url_of(shared_server(kind)), options


@pytest.fixture
def old(released_peer, namespace):
    released_peer.connect(*namespace)
    yield released_peer
    released_peer.close()


@pytest.fixture
def new(namespace):
    peer = release_peer.Peer()
    peer.connect(*namespace)
    yield peer
    peer.close()


def reconnect(peer, namespace):
    peer.close()
    peer.connect(*namespace)


def take(peer, queue, settlement="ack"):
    found = wait_until(lambda: peer.get(queue))
    peer.settle(settlement)
    return found


def declare_topology(peer):
    for queue, arguments in QUEUES.items():
        peer.declare(queue, arguments)
    declare = partial(peer.call, "exchange_declare", durable=True, auto_delete=False)
    declare("events", "topic")
    declare("tagged", "headers")
    declare("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    peer.call("queue_bind", "jobs", "events", "order.*")
    peer.call("queue_bind", "jobs", "later", "jobs")
    peer.call("exchange_bind", "events", "tagged", "", arguments={"region": "eu"})


def write_messages(peer):
    peer.publish("jobs", b"rejected")
    take(peer, "jobs", "reject")
    peer.publish("counted", b"requeued")
    take(peer, "counted", "requeue")
    peer.publish("jobs", b"expired", expiration=0.001)
    peer.publish("order.new", BODY, exchange="events", expiration=3600, **PROPERTIES)
    peer.publish("jobs", b"not due", exchange="later", headers={"x-delay": HOUR})
    peer.publish("jobs", b"due", exchange="later", headers={"x-delay": 1})
    for priority in (0, 3, 0):
        peer.publish("urgent", b"job", priority=priority)


@pytest.mark.sample(1)
def test_the_released_client_reads_todays_data_intact(old, new, namespace):
    writer, reader = new, old
    declare_topology(writer)
    write_messages(writer)
    writer.close()
    reconnect(reader, namespace)

    is_kombu_list = "global_keyprefix" in namespace[1]  # on Redis, Kombu delivers priority 0 first
    priorities = [take(reader, "urgent")["priority"] for _ in range(3)]
    assert priorities == ([0, 0, 3] if is_kombu_list else [3, 0, 0])
    requeued = take(reader, "counted")
    assert (requeued["redelivered"], requeued["headers"]) == (True, {"x-delivery-count": 1})
    for region in ("us", "eu"):
        reader.publish("order.paid", region.encode(), exchange="tagged", headers={"region": region})
    jobs = {each["body"]: each for each in (take(reader, "jobs") for _ in range(3))}
    assert jobs.keys() == {BODY, b"due", b"eu"}
    assert reader.get("jobs") is None
    route = {"exchange": "events", "routing_key": "order.new", "redelivered": False}
    expected = PROPERTIES | route | {"expiration": str(HOUR)}
    assert {name: jobs[BODY][name] for name in expected} == expected
    for letter in (take(reader, "dead") for _ in range(2)):
        [death] = letter["headers"]["x-death"]
        assert (death["queue"], death["count"]) == ("jobs", 1)
        assert death["reason"] == letter["body"].decode()
    declare_topology(reader)  # the stored declarations are equivalent


def test_both_clients_share_a_queue(old, new, namespace):
    new.declare("dead")
    new.declare("private", exclusive=True, durable=False)  # adds a record to the client registry
    old.declare("jobs", QUEUES["jobs"])
    new.declare("jobs", QUEUES["jobs"])
    for first, second in ((old, new), (new, old)):
        second.publish("jobs", b"job")
        wait_until(partial(first.get, "jobs"))
        assert second.get("jobs") is None
        first.settle("requeue")
        assert take(second, "jobs", "reject")["redelivered"]
        assert take(first, "dead")["body"] == b"job"
    old.subscribe("jobs")
    new.subscribe("private")
    new.publish("jobs", b"request", reply_to="private")
    old.publish(old.receive()["reply_to"], b"reply")
    assert new.receive()["body"] == b"reply"


@pytest.mark.parametrize("namespace", [("ministack", "native")], indirect=True, ids="-".join)
def test_the_released_client_does_not_take_sqs_attributes_for_fields(old, new):
    value = {"DataType": "String", "StringValue": "1"}
    attributes = dict.fromkeys(["body_encoding", "content_type", "expires", "headers"], value)
    new.declare("jobs")
    new.publish("jobs", BODY, message_attributes=attributes, headers={"own": 1})
    job = take(old, "jobs")
    assert (job["body"], job["content_type"]) == (BODY, "application/data")
    assert job["headers"] == {"own": 1, "x-message-attributes": attributes}


@pytest.mark.parametrize("namespace", NATIVE, indirect=True, ids="-".join)
def test_a_consumer_of_the_released_client_keeps_an_auto_delete_queue(old, new):
    new.declare("events", auto_delete=True)
    new.subscribe("events")
    old.subscribe("events")
    new.cancel()
    assert new.exists("events")
    new.publish("events", b"event")
    assert old.receive()["body"] == b"event"
