"""The same requests to RabbitMQ and to MiniBroker, comparing statuses and objects
field by field.
"""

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
from .conftest import until
from .steps import STEPS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from ...management.api_client import Answer
    from .conftest import Managed

OTHERWISE = {
    "cluster_state", "node", "protocols", "ports", "password_hash",  # names and numbers of its own
    "reason",  # in other words
}  # fmt: skip
"""What has another value, of the same type."""
NOT_HERE = {
    "user_who_performed_action",  # who declared an exchange is not kept
    "garbage_collection", "reductions", "reductions_details", "backing_queue_status",  # of Erlang
    "recoverable_slaves", "pending_raft_commands",  # of clusters
    "storage_version", "cached_segments",  # of its files
}  # fmt: skip
NOT_ALWAYS = {"idle_since"}


def difference(real: Any, ours: Any, at: str = "") -> Iterator[str]:
    """What RabbitMQ says and MiniBroker does not. It may say more."""
    if isinstance(real, dict) and isinstance(ours, dict):
        for name, value in real.items():
            if name in NOT_HERE:
                continue
            if name not in ours:
                yield f"{at}.{name} is missing"
            elif name not in OTHERWISE:
                yield from difference(value, ours[name], f"{at}.{name}")
    elif isinstance(real, list) and isinstance(ours, list) and len(real) == len(ours):
        for number, (theirs, own) in enumerate(zip(real, ours, strict=True)):
            yield from difference(theirs, own, f"{at}[{number}]")
    elif real != ours:
        yield f"{at}: {real!r} there, {ours!r} here"


def said(answer: Answer) -> Any:
    return answer.json if answer.content else None


def test_requests_are_answered_as_rabbitmq_answers_them(
    real: Managed, ours: Managed, name: Callable[[str], str]
) -> None:
    vhost = name("v")  # RabbitMQ keeps the numbers of one that is deleted for a while
    found: list[str] = []
    for method, where, *more in STEPS:
        path = re.sub(r"/v\b", f"/{vhost}", where)
        body, headers = [*more, None, {}][:2] if len(more) < 2 else more
        headers = {key.replace("-", "_"): value for key, value in (headers or {}).items()}
        there, here = (each.ask(method, path, body, **headers) for each in (real, ours))
        step = f"{method} {path} {body or ''}"
        if there.status == 500:
            continue  # its crashes are not copied
        if there.status != here.status:
            found.append(f"{step}: {there.status} there, {here.status} here: {here.content!r}")
        elif there.status != 405:  # RabbitMQ says nothing then
            found += [f"{step}: {each}" for each in difference(said(there), said(here))]
        if there.headers.get("location") != here.headers.get("location"):
            found.append(f"{step}: {here.headers.get('location')} is where it is")
    assert not found, "\n".join(found)


KINDS = {int: "number", float: "number"}
"""A rate of 0 is an integer in some places."""


def shape(value: Any) -> Any:
    """The names of fields, and the types of their values."""
    if isinstance(value, dict):
        return {name: shape(each) for name, each in value.items()}
    if isinstance(value, list):
        return [shape(each) for each in value[:1]]
    return KINDS.get(type(value), type(value).__name__)


@pytest.fixture
def busy(real: Managed, ours: Managed) -> Iterator[None]:
    """On both a client that publishes and consumes."""
    with ExitStack() as closing:
        for each in (real, ours):
            place = pika.ConnectionParameters(
                "127.0.0.1", each.server.port, client_properties={"connection_name": "busy"}
            )
            connection = closing.enter_context(pika.BlockingConnection(place))
            channel = connection.channel()
            channel.queue_declare("busy", exclusive=True)
            channel.confirm_delivery()
            channel.basic_qos(prefetch_count=5)
            channel.basic_publish("", "busy", b"x")
            channel.basic_consume("busy", lambda *_: None, consumer_tag="me")
            until(lambda each=each: each.ask.get("/queues/%2F/busy")["message_stats"]["deliver"])
            until(lambda each=each: each.ask.get("/channels")[0]["message_stats"]["confirm"])
            until(lambda each=each: each.ask.get("/connections")[0]["recv_oct"])
            until(lambda each=each: each.ask.get("/consumers"))
        yield


SHOWN = ("/overview", "/queues/%2F", "/queues/%2F/busy", "/connections", "/channels", "/consumers",
         "/vhosts/%2F", "/exchanges/%2F/amq.default", "/nodes", "/users")  # fmt: skip
OF_ERLANG = {
    "release_series_support_status", "sample_retention_policies", "socket_opts", "cowboy_opts",
    "net_ticktime", "config_files", "log_file", "sasl_log_file", "metrics_gc_queue_length",
    "msg_store_", "disk_reads", "disk_writes", "ra_open_file_metrics", "context_switches",
    "mnesia_disk_tx_count", "mnesia_ram_tx_count", "io_", "gc_", "queue_index_",
}  # fmt: skip
OF_CHANNELS = {f"stats.{name}" for name in ("ack", "deliver", "get", "redeliver")}
"""A channel has only their sum, `deliver_get`."""


@pytest.mark.usefixtures("busy")
def test_objects_have_the_fields_of_rabbitmq(real: Managed, ours: Managed) -> None:
    found = []
    for path in SHOWN:
        there, here = shape(real.ask.get(path)), shape(ours.ask.get(path))
        left_out = OF_ERLANG | NOT_ALWAYS | (OF_CHANNELS if path == "/channels" else set())
        found += [
            it for it in difference(there, here, path) if not any(name in it for name in left_out)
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
"""What is not counted for each pair of objects, nor for each exchange."""


@pytest.mark.usefixtures("busy")
def test_metrics_have_the_names_and_labels_of_rabbitmq(real: Managed, ours: Managed) -> None:
    def labels(server: Managed, path: str) -> dict[str, set[str]]:
        with urlopen(Request(server.metrics + path, headers=server.ask.headers)) as answer:
            return Scrape(answer.read().decode()).labels

    found = []
    for path in ("/metrics", "/metrics/per-object", DETAILED):
        here = labels(ours, path)
        for name, wanted in labels(real, path).items():
            if NOT_MEASURED.search(name) or (path != "/metrics" and NOT_BY_OBJECT.search(name)):
                continue
            if name not in here or not wanted <= here[name]:
                found.append(f"{path}: {name} {wanted} there, {here.get(name)} here")
    assert not found, "\n".join(found)


def test_definitions_round_trip_through_rabbitmq(real: Managed) -> None:
    def of_shop(definitions: dict[str, Any]) -> dict[str, list[str]]:
        """What both export alike, in an order of its own."""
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
                real.ask("POST", "/definitions", sent, content_type="application/json").status
                == 204
            )
            changes = import_definitions(back, real.ask.get("/definitions"))
        finally:
            real.ask("DELETE", "/vhosts/shop")
            real.ask("DELETE", "/users/ann")
        assert changes.left_out == []
        assert of_shop(export_definitions(back)) == of_shop(sent)


@pytest.fixture
def vhost(managed: Managed, name: Callable[[str], str]) -> Iterator[str]:
    created = name("v")
    managed.ask("PUT", f"/vhosts/{created}")
    yield created
    managed.ask("DELETE", f"/vhosts/{created}")


def load(managed: Managed, definitions: dict[str, Any], vhost: str = "/") -> None:
    text = json.dumps(definitions).replace('"vhost": "/"', f'"vhost": "{vhost}"')
    answer = managed.ask("POST", "/definitions", text, content_type="application/json")
    assert answer.status == 204, (definitions, answer.content)


def test_transient_objects_are_exported_and_ignored_items_are_not(
    managed: Managed, vhost: str
) -> None:
    transient = {"durable": False, "arguments": {}}
    objects = {"queues": [queue() | transient], "exchanges": [exchange("e") | transient]}
    load(managed, objects, vhost)
    for definitions, _ in WITHOUT_EFFECT:
        load(managed, definitions, vhost)
    exported = managed.ask.get(f"/definitions/{vhost}")
    names = {kind: [each["name"] for each in exported[kind]] for kind in objects}
    assert (names, exported["bindings"]) == ({"queues": ["jobs"], "exchanges": ["e"]}, [])


def test_the_same_imported_passwords_work(managed: Managed) -> None:
    for definitions, works in LOGINS:
        load(managed, definitions)
        answers = [ApiClient(managed.url, "ann", it)("GET", "/whoami") for it in ("secret", "")]
        managed.ask("DELETE", "/users/ann")
        assert [each.status == 200 for each in answers] == [works, False], definitions


@pytest.mark.usefixtures("busy")
def test_samples_have_the_shape_of_rabbitmqs(real: Managed, ours: Managed) -> None:
    def details(server: Managed, path: str, counter: str) -> Any:
        path += "?msg_rates_age=20&msg_rates_incr=5"
        return until(lambda: server.ask.get(path)["message_stats"][f"{counter}_details"])

    for sampled in (("/queues/%2F/busy", "publish"), ("/exchanges/%2F/amq.default", "publish_in")):
        assert shape(details(real, *sampled)) == shape(details(ours, *sampled))


@pytest.mark.skipif(VERSION != "4.2", reason="MiniBroker lists the features of RabbitMQ 4.2")
def test_the_same_features_are_deprecated(real: Managed, ours: Managed) -> None:
    there, here = (
        {it["name"]: it | {"doc_url": ""} for it in each.ask.get("/deprecated-features")}
        for each in (real, ours)
    )
    assert there == here
