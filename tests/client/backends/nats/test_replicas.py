"""The replicas of queues and of the topology bucket."""

import pytest

from minibroker_client import Connection
from minibroker_client.backends.nats import bucket, leases
from minibroker_client.backends.nats.streams import bucket_name

from ....support.servers.clusters.nats import NatsCluster
from ....support.waiting import TIMEOUT, wait_until
from ..drivers import bodies, declare, lease, put

BUCKET = "KV_minibroker-facts"


@pytest.fixture
def cluster(tmp_path):
    with NatsCluster(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture
def unreplicated_bucket(node):
    """Create the bucket as an earlier release does without the option `replicas`."""
    settings = {"max_msgs_per_subject": 1, "allow_rollup_hdrs": True, "allow_msg_ttl": True}
    subjects = ["$KV.minibroker-facts.>"]
    node.call(f"STREAM.CREATE.{BUCKET}", name=BUCKET, subjects=subjects, **settings)


def replicas(node, stream):
    return node.call(f"STREAM.INFO.{stream}")["config"]["num_replicas"]


def watchers(node):
    return [
        each for each in node.call(f"CONSUMER.LIST.{BUCKET}")["consumers"] if each.get("push_bound")
    ]


def publish(url, queue="q"):
    with Connection(url) as connection:
        connection.SimpleQueue(queue).put("hello")


@pytest.mark.parametrize("use", [declare, lease, lambda driver: put(driver, b"1")])
def test_existing_streams_with_too_few_replicas_cause_one_warning(driver, open_driver, use, caplog):
    replicated = open_driver(replicas=3)
    use(replicated)
    use(replicated)
    declarations, queue = caplog.messages
    assert "-facts has replicas=1 instead of 3" in declarations
    assert "+q has replicas=1 instead of 3" in queue
    put(replicated, b"2")
    assert bodies(lease(driver))


def test_a_lost_watcher_is_replaced(driver, open_driver, plain_client, monkeypatch):
    driver.topology.add("removed", "1")
    stream = f"KV_{bucket_name(driver.prefix)}"
    for watcher in plain_client.call(plain_client.stream.consumers_info(stream)):
        plain_client.call(plain_client.stream.delete_consumer(stream, watcher.name))
    other = open_driver().topology
    other.add("added", "2")
    other.remove(["removed"])
    monkeypatch.setattr(bucket, "WATCHER_TIMEOUT", 0.2)
    driver.topology.version()
    assert driver.topology.load() == {"added": "2"}


@pytest.mark.parametrize(("failures", "stored"), [(2, 0), (3, 1)], ids=["elected", "no leader"])
def test_an_ack_without_a_leader_is_repeated_or_causes_a_warning(
    open_driver, monkeypatch, caplog, failures, stored
):
    driver = open_driver(lease=TIMEOUT)
    declare(driver)
    put(driver, b"1")
    leased = lease(driver)
    send, detours = driver._client.publish, ["no.responder"] * failures

    async def publish(subject, *arguments):
        await send(detours.pop() if detours and ".ACK." in subject else subject, *arguments)

    monkeypatch.setattr(driver._client, "publish", publish)
    monkeypatch.setattr(leases, "RETRY_DELAYS", (0.01, 0.01))
    driver.ack(leased)
    info = driver._call(driver._streams.consumer_info(driver._streams.get("q")))
    assert info["num_ack_pending"] == caplog.text.count("may be delivered again") == stored


@pytest.mark.full
def test_a_new_bucket_is_replicated_for_the_queues_of_later_clients(node, caplog):
    publish(node.url, "single")
    assert (replicas(node, BUCKET), replicas(node, "minibroker+single")) == (3, 1)
    publish(f"{node.url}?replicas=3")
    assert replicas(node, "minibroker+q") == 3
    assert len(node.call("CONSUMER.INFO.minibroker+q.minibroker")["cluster"]["replicas"]) == 2
    assert not caplog.messages


@pytest.mark.full
@pytest.mark.usefixtures("unreplicated_bucket")
def test_a_replicated_queue_survives_the_server_of_an_older_bucket(cluster, node):
    publish(node.url, "single")
    home = node.call(f"STREAM.INFO.{BUCKET}")["cluster"]["leader"]
    wait_until(lambda: not watchers(node))
    publish(cluster.url(cluster.nodes))
    next(each for each in cluster.nodes if each.name == home).kill()
    with Connection(cluster.url(cluster.nodes)) as connection:
        get = connection.autoretry(lambda channel: channel.basic_get("q"), max_retries=5)
        assert wait_until(lambda: get()[0]).payload == "hello"


@pytest.mark.full
@pytest.mark.usefixtures("unreplicated_bucket")
def test_a_bucket_in_use_causes_a_warning_for_every_user_of_a_replicated_queue(node, caplog):
    with Connection(node.url).connect():
        publish(f"{node.url}?replicas=3")
        publish(node.url)
    assert replicas(node, BUCKET) == 1
    assert caplog.text.count(f"nats stream edit {BUCKET} --replicas=3") == 2
