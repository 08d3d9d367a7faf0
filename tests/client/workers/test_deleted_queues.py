"""On a backend, a job reaches a queue that another client has deleted, without a separate check."""

import secrets
from functools import partial

import pytest

from minibroker_client import Connection, Queue
from minibroker_client.backends.core.calls import DriverCalls

from ...support.servers.clusters.redis import RedisCluster, SentinelGroup
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT
from ..backends.namespaces import url_of
from .urls import BACKEND_URLS

pytestmark = pytest.mark.integration
CLUSTERS = {"redis-sentinel": SentinelGroup, "redis-cluster": RedisCluster}
KINDS = [*BACKEND_URLS, "redis-kombu", *CLUSTERS]
SENDS = {
    "send": lambda client, queue: [client.send(queue, "job")],
    "send_many": lambda client, queue: client.send_many(queue, ["first", "second"]),
    "delayed": lambda client, queue: [client.send(queue, "job", delay=1)],
}


@pytest.fixture(scope="module", params=KINDS)
def kind(request):
    return request.param


@pytest.fixture(scope="module")
def url(kind, tmp_path_factory):
    if kind not in CLUSTERS:
        yield url_of(shared_server(kind.removesuffix("-kombu")))
        return
    with CLUSTERS[kind](tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster.url(cluster.nodes)


@pytest.fixture
def options(kind):
    prefix = f"t{secrets.token_hex(6)}"
    kombu = {"envelope": "kombu", "global_keyprefix": prefix} if kind == "redis-kombu" else {}
    return {"prefix": prefix, **kombu}


@pytest.fixture
def client(flavour, url, options):
    return flavour.rpc(url, transport_options=options)


@pytest.mark.parametrize("replacement", [None, {}, {"max_priority": 1}], ids=str)
def test_jobs_reach_a_queue_that_was_deleted_or_replaced(client, kind, url, options, replacement):
    connect = partial(Connection, url, transport_options=options)
    with connect() as other:
        for queue in SENDS:
            client.send_many(queue, ["deleted", "deleted"])
        sent = {}
        for queue, send in SENDS.items():
            other.default_channel.queue_delete(queue)
            if replacement is not None:
                Queue(queue, **replacement)(other.default_channel).declare()
            sent[queue] = send(client, queue)
    client.close()
    # Kombu's lists need no declaration, and the Service Bus emulator only purges a queue.
    is_declared = replacement is not None or kind not in {"redis-kombu", "azureservicebus"}
    with connect() as reader:
        for queue, ids in sent.items():
            with reader.SimpleQueue(Queue(queue, no_declare=is_declared), no_ack=True) as jobs:
                assert [jobs.get(timeout=TIMEOUT).properties["message_id"] for _ in ids] == ids
                assert jobs.qsize() == 0


@pytest.mark.parametrize("send", [SENDS["send"], SENDS["delayed"]], ids=["now", "delayed"])
def test_a_send_is_one_request(client, kind, send, monkeypatch):
    def record(original, describe):
        def recording(self, *arguments):
            requests.append(describe(*arguments))
            return original(self, *arguments)

        return recording

    requests = []
    for _ in range(2):
        send(client, "jobs")
    monkeypatch.setattr("minibroker_client.backends.core.topology_cache.TopologyCache.age", 0)
    if kind.startswith("redis"):
        from minibroker_client.backends.redis import pool  # noqa: PLC0415 -- an optional dependency

        sockets = pool.SocketPool
        monkeypatch.setattr(pool, "MIN_IDLE_TIMEOUT", TIMEOUT)
        checkout = record(sockets.get_connection, lambda *_: "put")  # once for each round trip
        monkeypatch.setattr(sockets, "get_connection", checkout)
    else:
        call = record(DriverCalls.call, lambda function, *_: function.__name__)
        monkeypatch.setattr(DriverCalls, "call", call)
    send(client, "jobs")
    assert requests == (["version", "put"] if kind == "mongodb" else ["put"])
