"""A Redis Cluster of two servers that split the slots between them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
import redis

from minibroker_client import Connection
from minibroker_client.backends.redis.cluster import slot_owner, with_hash_tag
from minibroker_client.exceptions import PublisherRefused

from ....support.ports import free_ports
from ....support.servers.backends import RedisServer
from ....support.waiting import wait_until
from ..conformance import backend_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

SLOTS = 16384


class Node(RedisServer):
    """One server of a cluster."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        (self.bus,) = free_ports(1)

    def _command(self) -> Sequence[str | Path]:
        cluster = ["--cluster-enabled", "yes", "--cluster-port", str(self.bus)]
        return [*super()._command(), *cluster]


@pytest.fixture(scope="module")
def cluster(
    third_party_server: None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[Node]]:
    redis = pytest.importorskip("redis")
    nodes = [Node(tmp_path_factory.mktemp("node")) for _ in range(2)]
    if nodes[0].service:
        pytest.skip("a real service cannot be reconfigured")
    with nodes[0], nodes[1]:
        clients = [redis.Redis(host=node.host, port=node.port) for node in nodes]
        first, second = clients
        first.execute_command("CLUSTER MEET", nodes[1].host, nodes[1].port, nodes[1].bus)
        first.execute_command("CLUSTER ADDSLOTSRANGE", 0, SLOTS // 2)
        second.execute_command("CLUSTER ADDSLOTSRANGE", SLOTS // 2 + 1, SLOTS - 1)
        wait_until(lambda: all(map(_cluster_is_ready, clients)), "the cluster to form")
        yield nodes


def _cluster_is_ready(client: Any) -> bool:
    info = client.execute_command("CLUSTER INFO")
    text = info.decode() if isinstance(info, bytes) else str(info)
    return "cluster_state:ok" in text.replace("': '", ":") and "2" in text


@pytest.mark.parametrize("prefix", ["minibroker", "other", "{tagged}:x"])
@pytest.mark.parametrize("asked", [0, 1])
def test_a_cluster_is_reached_by_any_of_its_servers(
    cluster: list[Node], prefix: str, asked: int
) -> None:
    with Connection(cluster[asked].url, transport_options={"prefix": prefix}) as connection:
        channel = connection.default_channel
        channel.exchange_declare("all", "fanout", auto_delete=False)
        arguments: list[dict[str, Any]] = [{}, {"x-max-priority": 3}]
        for name, each in zip("ab", arguments, strict=True):
            channel.queue_declare(name, auto_delete=False, arguments=each)
            channel.queue_bind(name, "all")
        connection.Producer().publish("hello", exchange="all")
        for name in "ab":
            message = channel.basic_get(name)
            assert message is not None
            assert message.decode() == "hello"
            message.ack()
        channel.queue_delete("a")


def test_kombu_keys_require_a_hash_tag_in_their_prefix(cluster: list[Node]) -> None:
    options = {"envelope": "kombu", "global_keyprefix": "celery:"}
    with pytest.raises(ValueError, match=r"Cluster.*global_keyprefix.*'\{celery\}:'"):
        Connection(cluster[0].url, transport_options=options).connect()
    options["global_keyprefix"] = "{celery}:"
    with Connection(cluster[0].url, transport_options=options) as connection:
        queue = connection.SimpleQueue("q")
        queue.put("hello")
        message = queue.get(timeout=10)
        message.ack()
        assert message.payload == "hello"


@pytest.mark.parametrize(
    ("prefix", "tagged"),
    [("minibroker", "{minibroker}"), ("{a}:b", "{a}:b"), ("{}a", "{{}a}"), ("", "{minibroker}")],
)
def test_a_prefix_becomes_a_hash_tag_unless_it_has_one(prefix: str, tagged: str) -> None:
    assert with_hash_tag(prefix) == tagged


def test_the_slot_owner_is_found_when_redis_py_raises_a_plain_moved_error() -> None:
    def get(_: str) -> None:
        raise redis.exceptions.ResponseError("MOVED 15945 127.0.0.1:22104")

    found = slot_owner(redis, SimpleNamespace(get=get), "key", ("localhost", 1))
    assert found == ("127.0.0.1", 22104)


def test_only_the_eviction_policy_of_the_queues_shard_counts(cluster: list[Node]) -> None:
    redis, refusals = pytest.importorskip("redis"), []
    for node in cluster:
        with redis.Redis(node.host, node.port) as admin, Connection(cluster[0].url) as connection:
            admin.config_set("maxmemory-policy", "allkeys-lru")
            admin.config_set("maxmemory", "1gb")
            try:
                connection.SimpleQueue("evicted").put("hello")
            except PublisherRefused:
                refusals.append(node.port)
            finally:
                admin.config_set("maxmemory", 0)
            master = backend_of(connection).driver._master.node
    assert refusals == [master[1]]
