"""The broker as a single node: version, configuration, health checks and cluster endpoints."""

from __future__ import annotations

import pytest

from minibroker.node.rabbitmq_conf import files, translate

from .api_client import ApiClient


def test_the_version_requires_no_login(url, api):
    assert ApiClient(url, None).get("/version") == "3.10.8"
    assert api.get("/overview")["rabbitmq_version"] == "3.10.8"


def test_the_effective_configuration_is_in_rabbitmq_conf_format(broker, api, tmp_path):
    with broker.listen("127.0.0.1") as server:
        path = tmp_path / "rabbitmq.conf"
        path.write_bytes(api("GET", "/config/effective").content)
        found = translate(files.read_sources(str(path), {}))
    assert [note for note in found.notes if "--web-mqtt" not in note] == []
    assert server.url.endswith(f":{found.settings['port']}")
    assert found.settings["consumer-timeout"] == str(broker.profile.consumer_timeout)


def test_statistics_can_be_reset(api):
    api.get("/overview?lengths_age=60&lengths_incr=5")
    assert api("DELETE", "/reset").status == 204
    assert api("DELETE", "/reset/elsewhere").status == 404


@pytest.mark.integration
def test_cluster_and_plugin_endpoints_respond_as_a_single_node(api):
    assert api.get("/shovels") == api.get("/stream/consumers/%2F") == []
    assert api("GET", "/shovels/none").status == 404
    arguments = {"x-queue-type": "quorum"}
    api("PUT", "/queues/%2F/q", {"durable": True, "arguments": arguments})
    (replica,) = api.get("/queues/quorum/%2F/q/status")
    node = replica["Node Name"]
    assert api("POST", f"/queues/quorum/replicas/on/{node}/grow").status == 204
    assert api("POST", "/queues/quorum/replicas/on/elsewhere/grow").status == 404
    assert api("DELETE", "/queues/quorum/replicas/on/elsewhere/shrink").status == 202
    replicas = "/queues/quorum/%2F/q/replicas"
    assert api("POST", f"{replicas}/add", {"node": node}).status == 204
    assert api("POST", f"{replicas}/add", {"node": "elsewhere"}).reason == "node_not_running"
    assert api("DELETE", f"{replicas}/delete", {"node": "elsewhere"}).status == 204
    assert api("DELETE", f"{replicas}/delete", {"node": node}).reason == "last_node"
    for path in ("ets", "ets/relative", "ets/management", "ets/management/relative"):
        assert api.get(f"/nodes/{node}/memory/{path}") == {"ets_tables_memory": "no_tables"}
    assert api("POST", "/queues/%2F/q/actions", {"action": "sync"}).status == 204
    assert api("POST", "/queues/%2F/q/actions", {"action": "fly"}).status == 400


def test_a_cluster_always_has_a_generated_id(api):
    found = {each["name"]: each["value"] for each in api.get("/global-parameters")}
    assert found["internal_cluster_id"].startswith("rabbitmq-cluster-id-")
    assert api.get("/global-parameters/internal_cluster_id")["value"] in found.values()


@pytest.mark.parametrize(
    "path",
    [
        "/aliveness-test/%2F",
        "/healthchecks/node",
        "/health/checks/alarms",
        "/health/checks/virtual-hosts",
    ],
)
def test_a_working_broker_passes_the_health_checks(api, path):
    assert api("GET", path).content == b'{"status":"ok"}'


def test_an_alarm_and_a_missing_listener_are_failures(api, broker):
    with broker._model.lock:
        broker._model.flow_control.block("memory", lambda: "full")
    answer = api("GET", "/health/checks/alarms")
    assert (answer.status, answer.json["status"]) == (503, "failed")
    with broker._model.lock:
        broker._model.flow_control.unblock("memory")
    port = int(api.url.rpartition(":")[2])
    assert api("GET", f"/health/checks/port-listener/{port}").status == 200
    assert api("GET", "/health/checks/port-listener/1").json["missing"] == 1
    assert api("GET", "/health/checks/protocol-listener/mqtt").status == 503


def test_the_aliveness_test_fails_while_publishers_are_blocked(api, broker):
    with broker._model.lock:
        broker._model.flow_control.block("memory", lambda: "full")
    answer = api("GET", "/aliveness-test/%2F")
    assert (answer.status, answer.json["status"]) == (503, "failed")


@pytest.mark.parametrize(
    ("check", "status"),
    [
        ("protocol-listener/amqp,http", 200),
        ("protocol-listener/AMQP0-9-1,amqp1.0,management", 200),
        ("protocol-listener/amqp,mqtt", 503),
        ("protocol-listener/amqps", 503),
        ("port-listener/x", 400),
        ("certificate-expiration/1/hours", 400),
        ("metadata-store/initialized/with-data", 200),
        ("quorum-queues-without-elected-leaders/vhost/%2F/pattern/q", 200),
    ],
)
def test_a_listener_check_passes_only_if_all_named_listeners_exist(api, broker, check, status):
    with broker.listen("127.0.0.1"):
        assert api("GET", f"/health/checks/{check}").status == status


def test_the_check_of_the_connection_limit_fails_when_that_is_reached(api, broker):
    broker.set_limits(None, connections=1)
    path = "/health/checks/below-node-connection-limit"
    assert api("GET", path).status == 200
    with broker.connect():
        assert api("GET", path).status == 503


def test_deprecated_features_are_listed_and_their_use_is_detected(api):
    states = {each["name"]: each["state"] for each in api.get("/deprecated-features")}
    assert states["global_qos"] == states["transient_nonexcl_queues"] == "permitted"
    assert api.get("/deprecated-features/used") == []
    api("PUT", "/queues/%2F/q", {"durable": False})
    (used,) = api.get("/deprecated-features/used")
    assert used["name"] == "transient_nonexcl_queues"
