"""Prometheus metrics, as RabbitMQ's dashboards and alerts query them."""

from __future__ import annotations

import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from prometheus_client.parser import text_string_to_metric_families

from minibroker.management import serve_metrics
from minibroker.management.node import Node
from minibroker.management.routes.metrics import Metrics
from minibroker_client import Connection

from .api_client import ApiClient

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker, ManualClock

RABBITMQ_METRICS = (Path(__file__).parent / "rabbitmq-4.2-metrics.txt").read_text(encoding="utf-8")
"""One sample of each metric that RabbitMQ 4.2.5 serves at `/metrics`, except the Erlang metrics."""
DASHBOARD = """
    queue_messages_ready queue_messages_unacked connections channels queues process_open_fds
    process_max_fds process_resident_memory_bytes resident_memory_limit_bytes
    disk_space_available_bytes disk_space_available_limit_bytes erlang_uptime_seconds build_info
    identity_info connections_opened_total connections_closed_total channels_opened_total
    channels_closed_total queues_declared_total queues_created_total queues_deleted_total
    global_publishers global_consumers global_messages_received_total
    global_messages_received_confirm_total global_messages_routed_total
    global_messages_confirmed_total global_messages_unroutable_dropped_total
    global_messages_unroutable_returned_total global_messages_delivered_total
    global_messages_delivered_consume_manual_ack_total
    global_messages_delivered_consume_auto_ack_total
    global_messages_delivered_get_manual_ack_total global_messages_delivered_get_auto_ack_total
    global_messages_get_empty_total global_messages_redelivered_total
    global_messages_acknowledged_total message_size_bytes_bucket
"""
"""The metrics that RabbitMQ's "RabbitMQ-Overview" dashboard queries."""


class Scrape:
    """A parsed Prometheus metrics response."""

    def __init__(self, text: str) -> None:
        self.families = list(text_string_to_metric_families(text))
        self.samples = [sample for family in self.families for sample in family.samples]

    def __call__(self, name: str, **labels: str) -> float:
        """Return the value of the only sample with this name and at least these labels."""
        (found,) = [
            each.value
            for each in self.samples
            if each.name == f"rabbitmq_{name}" and labels.items() <= each.labels.items()
        ]
        return found

    @property
    def labels(self) -> dict[str, set[str]]:
        return {each.name: set(each.labels) for each in self.samples}

    @property
    def types(self) -> dict[str, str]:
        return {family.name: family.type for family in self.families}


def metrics_of(broker: Broker) -> Metrics:
    return Metrics(Node(broker))


@pytest.fixture
def scrape(broker: Broker) -> Callable[[], Scrape]:
    metrics = metrics_of(broker)
    return lambda: Scrape(metrics.aggregated())


def test_all_metrics_of_rabbitmqs_dashboard_exist(scrape: Callable[[], Scrape]) -> None:
    expected = {f"rabbitmq_{name}" for name in DASHBOARD.split()}
    assert expected <= scrape().labels.keys()


def test_names_types_and_labels_are_those_of_a_real_rabbitmq(scrape: Callable[[], Scrape]) -> None:
    real, ours = Scrape(RABBITMQ_METRICS), scrape()
    assert real.labels.keys() ^ ours.labels.keys() == {
        "rabbitmq_queue_disk_reads_total",
        "rabbitmq_queue_disk_writes_total",
        "rabbitmq_queue_messages_persistent_bytes",
    }
    assert all(real.labels.get(name, labels) == labels for name, labels in ours.labels.items())
    assert all(real.types.get(name, kind) in {kind, "unknown"} for name, kind in ours.types.items())


def test_message_events_are_counted(broker: Broker, scrape: Callable[[], Scrape]) -> None:
    with broker.connect() as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.declare_queue("jobs")
        for _ in range(3):
            channel.publish("", "jobs", b"12345")
        channel.publish("", "nowhere", b"")
        delivery = channel.get("jobs")
        assert delivery is not None
        channel.ack(delivery.entry.tag)
        channel.get("jobs", no_ack=True)
        found = scrape()
    assert found("queue_messages_ready") == 1
    assert found("queue_messages_bytes") == 5
    assert found("connections") == found("channels") == found("queues") == 1
    assert found("global_publishers", protocol="amqp091") == 1
    assert found("global_messages_received_total") == 4
    assert found("global_messages_confirmed_total") == 4
    assert found("global_messages_unroutable_dropped_total") == 1
    classic = {"queue_type": "rabbit_classic_queue"}
    assert found("global_messages_delivered_total", **classic) == 2
    assert found("global_messages_acknowledged_total", **classic) == 1
    assert scrape()("connections_closed_total") == 1


def test_dead_lettered_messages_are_counted_by_reason(
    broker: Broker, clock: ManualClock, scrape: Callable[[], Scrape]
) -> None:
    with broker.connect() as connection:
        channel = connection.channel()
        lettered = {
            "x-dead-letter-exchange": "amq.fanout",
            "x-dead-letter-strategy": "at-least-once",
        }
        lettered |= {"x-queue-type": "quorum", "x-overflow": "reject-publish"}
        channel.declare_queue("lettered", durable=True, arguments=lettered)
        channel.declare_queue("short", arguments={"x-max-length": 1, "x-message-ttl": 1000})
        channel.declare_queue("dead")
        channel.bind_queue("dead", "amq.fanout")
        channel.publish("", "lettered", b"")
        delivery = channel.get("lettered")
        assert delivery is not None
        channel.reject(delivery.entry.tag, requeue=False)
        for _ in range(3):
            channel.publish("", "short", b"")
        clock.advance(1)
        channel.purge_queue("short")
    found = scrape()

    def given_up(reason: str, kind: str, strategy: str) -> float:
        labels = {"queue_type": f"rabbit_{kind}_queue", "dead_letter_strategy": strategy}
        return found(f"global_messages_dead_lettered_{reason}_total", **labels)

    assert given_up("rejected", "quorum", "at_least_once") == 1
    assert given_up("confirmed", "quorum", "at_least_once") == 1
    assert given_up("maxlen", "classic", "disabled") == 2
    assert given_up("expired", "classic", "disabled") == 1
    assert given_up("expired", "classic", "at_most_once") == 0


def test_published_message_sizes_are_a_histogram(
    broker: Broker, scrape: Callable[[], Scrape]
) -> None:
    with broker.listen() as server, Connection(server.url) as connection:
        producer = connection.Producer()
        for size in (0, 100, 101, 200_000):  # the largest body spans several frames
            producer.publish(bytes(size), routing_key="nowhere", mandatory=False)
        # A round trip, so the broker has received the messages.
        connection.default_channel.queue_declare("behind")
    samples = [each for each in scrape().samples if each.name.startswith("rabbitmq_message_size")]
    buckets = {each.labels["le"]: each.value for each in samples if "le" in each.labels}
    assert (buckets["100"], buckets["1000"], buckets["100000"]) == (2, 3, 3)
    assert (buckets["1000000"], buckets["+Inf"]) == (4, 4)
    assert [each.value for each in samples if "le" not in each.labels] == [200_201, 4]


def test_attempts_to_log_in_are_counted(
    broker: Broker, url: str, api: ApiClient, scrape: Callable[[], Scrape]
) -> None:
    assert ApiClient(url, "guest", "wrong")("GET", "/whoami").status == 401
    node = api("GET", "/nodes").json[0]["name"]
    attempts = api("GET", f"/auth/attempts/{node}").json
    assert attempts[-1] == {
        "protocol": "http",
        "auth_attempts": 3,
        "auth_attempts_failed": 1,
        "auth_attempts_succeeded": 2,
    }
    assert scrape()("auth_attempts_failed_total", protocol="http") == 1
    assert api("DELETE", f"/auth/attempts/{node}").status == 204
    assert api("GET", f"/auth/attempts/{node}").json[-1]["auth_attempts"] == 1
    assert api("GET", "/auth/attempts/elsewhere").status == 404


def test_a_counter_never_falls_when_a_queue_is_deleted(
    broker: Broker, scrape: Callable[[], Scrape]
) -> None:
    def acked() -> float:
        return scrape()("global_messages_acknowledged_total", queue_type="rabbit_classic_queue")

    def work(name: str) -> None:
        channel.declare_queue(name)
        channel.publish("", name, b"1")
        delivery = channel.get(name)
        assert delivery is not None
        channel.ack(delivery.entry.tag)

    with broker.connect() as connection:
        channel = connection.channel()
        work("a")
        assert acked() == 1
        channel.delete_queue("a")
        assert acked() == 1
        work("b")
        assert acked() == 2


def test_per_object_metrics_list_each_queue_whatever_its_name(broker: Broker) -> None:
    name = 'say "hi" \\ {ä}'
    with broker.connect() as connection:
        connection.channel().declare_queue(name)
        connection.channel().publish("", name, b"")
        found = Scrape(metrics_of(broker).per_object())
        assert found("queue_messages_ready", queue=name, vhost="/") == 1
        assert found("channel_messages_published_total", exchange="") == 1
        assert len([each for each in found.samples if each.name.endswith("channel_consumers")]) == 2


@pytest.mark.integration
def test_detailed_metrics_are_filtered_by_family_and_vhost(broker: Broker) -> None:
    broker.add_vhost("shop")
    for vhost in ("/", "shop"):
        with broker.connect(vhost) as connection:
            connection.channel().declare_queue("jobs")
            connection.channel().declare_queue("more")
    query = "family=queue_coarse_metrics&family=vhost_status&vhost=shop&queue=jobs"
    with serve_metrics(broker, "127.0.0.1", 0) as served:
        with urllib.request.urlopen(f"{served.url}/metrics/detailed?{query}") as answer:
            assert answer.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
            found = Scrape(answer.read().decode())
        with urllib.request.urlopen(f"{served.url}/metrics") as answer:
            assert Scrape(answer.read().decode())("queues") == 4
    assert found("detailed_queue_messages", queue="jobs", vhost="shop") == 0
    assert found("cluster_vhost_status", vhost="shop") == 1
    assert found("detailed_queue_info", queue="jobs", queue_type="rabbit_classic_queue") == 1
    assert len(found.samples) == 7


@pytest.mark.integration
def test_per_object_metrics_can_be_the_default(broker: Broker) -> None:
    with broker.connect() as connection:
        connection.channel().declare_queue("jobs")
    served = serve_metrics(broker, "127.0.0.1", 0, per_object=True)
    with served, urllib.request.urlopen(f"{served.url}/metrics") as answer:
        assert Scrape(answer.read().decode())("queue_messages", queue="jobs", vhost="/") == 0


def test_system_statistics_are_not_read_under_the_lock(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def open_files() -> int:
        with ThreadPoolExecutor(1) as other:
            return int(other.submit(is_free).result())

    def is_free() -> bool:
        if found := broker._model.lock.acquire(False):
            broker._model.lock.release()
        return found

    monkeypatch.setattr("minibroker.management.routes.nodes.open_files", open_files)
    metrics = metrics_of(broker)
    for text in (metrics.aggregated(), metrics.per_object()):
        assert Scrape(text)("process_open_fds") == 1


def test_each_endpoint_identifies_itself_and_uses_rabbitmq_4_names(broker: Broker) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("jobs")
    channel.publish("", "jobs", b"")
    channel.get("jobs")
    metrics = metrics_of(broker)
    families = "queue_delivery_metrics", "exchange_metrics", "connection_churn_metrics"
    for endpoint, text, prefix in (
        ("aggregated", metrics.aggregated(), ""),
        ("per-object", metrics.per_object(), ""),
        ("detailed", metrics.detailed(families, (), ()), "detailed_"),
    ):
        found = Scrape(text)
        assert found("identity_info", rabbitmq_endpoint=endpoint) == 1
        assert found(f"{prefix}queue_get_ack_total") == found(f"{prefix}queues_created_total") == 1
        labels = {} if endpoint == "aggregated" else {"exchange": ""}
        assert found(f"{prefix}exchange_messages_published_total", **labels) == 1
