"""RabbitMQ and MiniBroker return the same statuses and fields for the same HTTP requests."""

from __future__ import annotations

import json
import re
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any
from urllib.request import Request, urlopen

import pika
import pytest

from minibroker import Broker
from minibroker.management.definitions import export_definitions, import_definitions

from ...management.api_client import ApiClient
from ...management.test_definitions import in_order
from ...management.test_definitions_as_rabbitmq import LOGINS, WITHOUT_EFFECT, exchange, queue
from ...management.test_metrics import Scrape
from ...support.servers.rabbitmq import VERSION
from ..test_definitions import shop
from .conftest import wait_for_api
from .steps import STEPS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from ...management.api_client import ApiResponse
    from .conftest import ManagedServer

VALUE_DIFFERS = {
    "cluster_state", "node", "protocols", "ports", "password_hash",  # specific to each server
    "reason",  # worded differently
}  # fmt: skip
"""Fields that have the same type but a different value."""
UNSUPPORTED_FIELDS = {
    "user_who_performed_action",  # MiniBroker does not store an exchange's creator
    "garbage_collection", "reductions", "reductions_details", "backing_queue_status",  # Erlang
    "recoverable_slaves", "pending_raft_commands",  # clustering
    "storage_version", "cached_segments",  # RabbitMQ's storage
}  # fmt: skip
OPTIONAL_FIELDS = {"idle_since"}


def difference(real: Any, ours: Any, at: str = "") -> Iterator[str]:
    """Yield the differences from RabbitMQ's response. MiniBroker may return extra fields."""
    if isinstance(real, dict) and isinstance(ours, dict):
        for name, value in real.items():
            if name in UNSUPPORTED_FIELDS:
                continue
            if name not in ours:
                yield f"{at}.{name} is missing"
            elif name not in VALUE_DIFFERS:
                yield from difference(value, ours[name], f"{at}.{name}")
    elif isinstance(real, list) and isinstance(ours, list) and len(real) == len(ours):
        for number, (theirs, own) in enumerate(zip(real, ours, strict=True)):
            yield from difference(theirs, own, f"{at}[{number}]")
    elif real != ours:
        yield f"{at}: {real!r} on RabbitMQ, {ours!r} on MiniBroker"


def json_body(answer: ApiResponse) -> Any:
    return answer.json if answer.content else None


def test_requests_are_answered_as_rabbitmq_answers_them(
    real: ManagedServer, ours: ManagedServer, name: Callable[[str], str]
) -> None:
    vhost = name("v")  # RabbitMQ retains a deleted virtual host's statistics for a while
    found: list[str] = []
    for method, where, *more in STEPS:
        path = re.sub(r"/v\b", f"/{vhost}", where)
        body, headers = [*more, None, {}][:2] if len(more) < 2 else more
        headers = {key.replace("-", "_"): value for key, value in (headers or {}).items()}
        expected, actual = (each.api(method, path, body, **headers) for each in (real, ours))
        step = f"{method} {path} {body or ''}"
        if expected.status == 500:
            continue  # MiniBroker does not imitate RabbitMQ's crashes
        if expected.status != actual.status:
            found.append(
                f"{step}: expected {expected.status}, got {actual.status} {actual.content!r}"
            )
        elif expected.status != 405:  # RabbitMQ's 405 response has no body
            found += [
                f"{step}: {each}" for each in difference(json_body(expected), json_body(actual))
            ]
        if expected.headers.get("location") != actual.headers.get("location"):
            found.append(f"{step}: unexpected Location {actual.headers.get('location')}")
    assert not found, "\n".join(found)


KINDS = {int: "number", float: "number"}
"""A rate of 0 is an integer in some places."""


def shape(value: Any) -> Any:
    """Replace each value in a JSON document with the name of its type."""
    if isinstance(value, dict):
        return {name: shape(each) for name, each in value.items()}
    if isinstance(value, list):
        return [shape(each) for each in value[:1]]
    return KINDS.get(type(value), type(value).__name__)


@pytest.fixture
def busy(real: ManagedServer, ours: ManagedServer) -> Iterator[None]:
    """Connect a client that publishes and consumes to each server."""
    with ExitStack() as closing:
        for each in (real, ours):
            parameters = pika.ConnectionParameters(
                "127.0.0.1", each.server.port, client_properties={"connection_name": "busy"}
            )
            connection = closing.enter_context(pika.BlockingConnection(parameters))
            channel = connection.channel()
            channel.queue_declare("busy", exclusive=True)
            closing.callback(channel.queue_delete, "busy")  # RabbitMQ does so only after the close
            channel.confirm_delivery()
            channel.basic_qos(prefetch_count=5)
            channel.basic_publish("", "busy", b"x")
            channel.basic_consume("busy", lambda *_: None, consumer_tag="me")
            wait_for_api(
                lambda each=each: each.api.get("/queues/%2F/busy")["message_stats"]["deliver"]
            )
            wait_for_api(lambda each=each: each.api.get("/channels")[0]["message_stats"]["confirm"])
            wait_for_api(lambda each=each: each.api.get("/connections")[0]["recv_oct"])
            wait_for_api(lambda each=each: each.api.get("/consumers"))
        yield


OBJECT_PATHS = (
    "/overview", "/queues/%2F", "/queues/%2F/busy", "/connections", "/channels", "/consumers",
    "/vhosts/%2F", "/exchanges/%2F/amq.default", "/nodes", "/users",
)  # fmt: skip
ERLANG_FIELDS = {
    "release_series_support_status", "sample_retention_policies", "socket_opts", "cowboy_opts",
    "net_ticktime", "config_files", "log_file", "sasl_log_file", "metrics_gc_queue_length",
    "msg_store_", "disk_reads", "disk_writes", "ra_open_file_metrics", "context_switches",
    "mnesia_disk_tx_count", "mnesia_ram_tx_count", "io_", "gc_", "queue_index_",
}  # fmt: skip
CHANNEL_COUNTERS = {f"stats.{name}" for name in ("ack", "deliver", "get", "redeliver")}
"""A channel has only their sum, `deliver_get`."""


@pytest.mark.usefixtures("busy")
def test_objects_have_the_fields_of_rabbitmq(real: ManagedServer, ours: ManagedServer) -> None:
    found = []
    for path in OBJECT_PATHS:
        expected, actual = shape(real.api.get(path)), shape(ours.api.get(path))
        ignored = (
            ERLANG_FIELDS | OPTIONAL_FIELDS | (CHANNEL_COUNTERS if path == "/channels" else set())
        )
        found += [
            it
            for it in difference(expected, actual, path)
            if not any(name in it for name in ignored)
        ]
    assert not found, "\n".join(found)


FAMILIES = (
    "connection_churn_metrics node_coarse_metrics node_metrics queue_coarse_metrics queue_metrics "
    "queue_delivery_metrics exchange_metrics connection_coarse_metrics connection_metrics "
    "channel_metrics vhost_status exchange_bindings exchange_names"
)
DETAILED = "/metrics/detailed?" + "&".join(f"family={each}" for each in FAMILIES.split())
NOT_MEASURED = re.compile(
    "erlang_|raft_|io_|msg_store_|schema_db_|queue_index_|reductions|telemetry_|stream_|disk_reads"
    "|disk_writes|tcp_sockets|process_start_time|head_message_timestamp"
)
NOT_BY_OBJECT = re.compile(
    "channel_(get|messages).*_total|queue_(exchange_)?messages_published"
    "|(confirmed|unroutable.*)_total"
)
"""Metrics that MiniBroker does not count per exchange or per pair of objects."""


@pytest.mark.usefixtures("busy")
def test_metrics_have_the_names_and_labels_of_rabbitmq(
    real: ManagedServer, ours: ManagedServer
) -> None:
    def labels(server: ManagedServer, path: str) -> dict[str, set[str]]:
        with urlopen(Request(server.metrics + path, headers=server.api.headers)) as answer:
            return Scrape(answer.read().decode()).labels

    found = []
    for path in ("/metrics", "/metrics/per-object", DETAILED):
        actual = labels(ours, path)
        for name, required in labels(real, path).items():
            if NOT_MEASURED.search(name) or (path != "/metrics" and NOT_BY_OBJECT.search(name)):
                continue
            if name not in actual or not required <= actual[name]:
                found.append(
                    f"{path}: {name} {required} on RabbitMQ, {actual.get(name)} on MiniBroker"
                )
    assert not found, "\n".join(found)


def test_definitions_round_trip_through_rabbitmq(real: ManagedServer) -> None:
    def shop_definitions(definitions: dict[str, Any]) -> dict[str, list[str]]:
        """Return the shop's definitions that both brokers export, sorted."""
        lists = ("permissions", "parameters", "policies", "exchanges", "queues", "bindings")
        found = {name: [it for it in definitions[name] if it["vhost"] == "shop"] for name in lists}
        found["permissions"] = [it for it in found["permissions"] if it["user"] == "ann"]
        found["users"] = [it for it in definitions["users"] if it["name"] == "ann"]
        return {name: sorted(map(in_order, items)) for name, items in found.items()}

    with shop() as broker, Broker(profile=f"rabbitmq-{VERSION}") as back:
        broker.describe_vhost("shop", default_queue_type="quorum")
        sent = export_definitions(broker)
        try:
            assert (
                real.api("POST", "/definitions", sent, content_type="application/json").status
                == 204
            )
            changes = import_definitions(back, real.api.get("/definitions"))
        finally:
            real.api("DELETE", "/vhosts/shop")
            real.api("DELETE", "/users/ann")
        assert changes.left_out == []
        assert shop_definitions(export_definitions(back)) == shop_definitions(sent)


@pytest.fixture
def vhost(managed: ManagedServer, name: Callable[[str], str]) -> Iterator[str]:
    created = name("v")
    managed.api("PUT", f"/vhosts/{created}")
    yield created
    managed.api("DELETE", f"/vhosts/{created}")


def load(managed: ManagedServer, definitions: dict[str, Any], vhost: str = "/") -> None:
    text = json.dumps(definitions).replace('"vhost": "/"', f'"vhost": "{vhost}"')
    answer = managed.api("POST", "/definitions", text, content_type="application/json")
    assert answer.status == 204, (definitions, answer.content)


def test_transient_objects_are_exported_and_ignored_items_are_not(
    managed: ManagedServer, vhost: str
) -> None:
    transient = {"durable": False, "arguments": {}}
    objects = {"queues": [queue() | transient], "exchanges": [exchange("e") | transient]}
    load(managed, objects, vhost)
    for definitions, _ in WITHOUT_EFFECT:
        load(managed, definitions, vhost)
    exported = managed.api.get(f"/definitions/{vhost}")
    names = {kind: [each["name"] for each in exported[kind]] for kind in objects}
    assert (names, exported["bindings"]) == ({"queues": ["jobs"], "exchanges": ["e"]}, [])


def test_the_same_imported_passwords_work(managed: ManagedServer) -> None:
    for definitions, works in LOGINS:
        load(managed, definitions)
        answers = [ApiClient(managed.url, "ann", it)("GET", "/whoami") for it in ("secret", "")]
        managed.api("DELETE", "/users/ann")
        assert [each.status == 200 for each in answers] == [works, False], definitions


@pytest.mark.usefixtures("busy")
def test_samples_have_the_shape_of_rabbitmqs(real: ManagedServer, ours: ManagedServer) -> None:
    def details(server: ManagedServer, path: str, counter: str) -> Any:
        path += "?msg_rates_age=20&msg_rates_incr=5"
        return wait_for_api(lambda: server.api.get(path)["message_stats"][f"{counter}_details"])

    for sampled in (("/queues/%2F/busy", "publish"), ("/exchanges/%2F/amq.default", "publish_in")):
        assert shape(details(real, *sampled)) == shape(details(ours, *sampled))


@pytest.mark.skipif(VERSION != "4.2", reason="MiniBroker lists the features of RabbitMQ 4.2")
def test_the_same_features_are_deprecated(real: ManagedServer, ours: ManagedServer) -> None:
    expected, actual = (
        {it["name"]: it | {"doc_url": ""} for it in each.api.get("/deprecated-features")}
        for each in (real, ours)
    )
    assert expected == actual
