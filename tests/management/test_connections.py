"""The endpoints for connections, channels and consumers, both over TCP and in-process."""

from __future__ import annotations

from unittest.mock import patch
from urllib.parse import quote

import pika
import pytest

from minibroker.management.request import ApiRequest


@pytest.fixture
def client(broker):
    port = int(broker.listen("127.0.0.1").url.rpartition(":")[2])
    parameters = pika.ConnectionParameters(
        "127.0.0.1", port, client_properties={"connection_name": "mine"}
    )
    connection = pika.BlockingConnection(parameters)
    yield connection
    if connection.is_open:
        connection.close()


@pytest.mark.integration
def test_a_client_and_its_activity_are_listed_immediately(client, api):
    channel = client.channel()
    channel.basic_qos(prefetch_count=5)
    channel.queue_declare("q", exclusive=True)
    channel.basic_publish("", "q", b"x")
    channel.basic_consume("q", lambda *_: None, consumer_tag="me", arguments={"x-priority": 3})
    (connection,) = api.get("/connections")
    assert connection["user_provided_name"] == "mine"
    assert (
        connection["name"]
        == f"127.0.0.1:{connection['peer_port']} -> 127.0.0.1:{connection['port']}"
    )
    assert connection["recv_oct"] > 100
    (shown,) = api.get(f"/connections/{quote(connection['name'], '')}/channels")
    assert (shown["number"], shown["consumer_count"], shown["prefetch_count"]) == (1, 1, 5)
    assert api.get(f"/channels/{quote(shown['name'], '')}")["consumer_details"]
    (consumer,) = api.get("/consumers")
    assert (consumer["consumer_tag"], consumer["arguments"]) == ("me", {"x-priority": 3})
    queue = api.get("/queues/%2F/q")
    assert queue["owner_pid_details"]["name"] == connection["name"]
    assert queue["message_stats"]["publish"] == 1


def test_closing_a_connection_sends_the_reason_to_the_client(client, api):
    (connection,) = api.get("/connections")
    path = f"/connections/{quote(connection['name'], '')}"
    assert api("DELETE", path, x_reason="maintenance").status == 204
    assert api.get("/connections") == []
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="maintenance"):
        client.process_data_events(10)
    assert api("DELETE", path).status == 404


def test_a_connection_in_process_is_shown_and_closed_too(broker, api):
    connection = broker.connect()
    connection.channel()
    (shown,) = api.get("/connections")
    assert (shown["type"], shown["channels"]) == ("direct", 1)
    assert api("DELETE", f"/connections/{quote(shown['name'], '')}").status == 204
    assert connection.closed


def test_the_apis_internal_connections_are_not_listed(api):
    api("PUT", "/queues/%2F/q", {})
    assert api.get("/connections") == []


def test_users_see_and_close_their_own_connections(broker, as_user):
    ann, bob = as_user("ann"), as_user("bob")
    for name in ("ann", "bob"):
        broker.set_permissions(name)
        broker.connect(user=name)
    (own,) = ann.get("/connections")
    assert own["user"] == "ann"
    assert bob("DELETE", f"/connections/{quote(own['name'], '')}").status == 401
    for method in ("GET", "DELETE"):
        assert bob(method, "/connections/username/ann").status == 401
    assert ann("DELETE", "/connections/username/ann").status == 204
    assert [each.user for each in broker.connections()] == ["bob"]


def test_the_connections_of_a_user_are_closed_together(broker, api):
    connections = [broker.connect() for _ in range(3)]
    model = type(broker._model)
    with patch.object(model, "close_connections", wraps=broker._model.close_connections) as closing:
        assert api("DELETE", "/connections/username/guest", X_Reason="bye").status == 204
    assert closing.call_count == 1
    assert {str(each._error) for each in connections} == {"bye"}


def test_listing_connections_survives_a_concurrent_vhost_deletion(broker, api, monkeypatch):
    broker.add_vhost("v")
    vhosts = ApiRequest.vhosts

    def before_its_end(request):
        found = vhosts(request)
        broker.delete_vhost("v")
        return found

    monkeypatch.setattr(ApiRequest, "vhosts", before_its_end)
    assert api.get("/connections") == []


def test_the_single_active_consumer_is_distinguished_from_waiting_ones(broker, api):
    channel = broker.connect().channel()
    channel.declare_queue("q", arguments={"x-single-active-consumer": True})
    channel.consume("q")
    channel.consume("q")
    found = api.get("/queues/%2F/q?columns=consumer_details")["consumer_details"]
    assert [each["activity_status"] for each in found] == ["single_active", "waiting"]
