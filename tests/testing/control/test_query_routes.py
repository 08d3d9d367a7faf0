"""The test kit's queries and assertions over HTTP, and their failure responses."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pika
import pytest

from minibroker.wire.properties import Properties

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker.core.local import LocalConnection
    from minibroker.testing import TestBroker

    from .http_client import ControlClient


@pytest.fixture
def connection(broker: TestBroker) -> Iterator[LocalConnection]:
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("dead")
        channel.declare_queue(
            "orders",
            arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"},
        )
        yield connection


def publish(connection: LocalConnection, body: bytes, **properties: object) -> None:
    encoded = Properties(**properties)  # type: ignore[arg-type]  # varies by test
    connection.channels[0].publish("", "orders", body, encoded)


def test_published_messages_are_filtered_by_their_fields(
    api: ControlClient, connection: LocalConnection
) -> None:
    publish(connection, b"plain", message_id="1", headers={"a": 1})
    publish(connection, b'{"n": 2}', message_id="2", content_type="application/json", priority=5)
    found = api.get("/published", routing_key="orders")["published"]
    assert [each["body"] for each in found] == ["plain", '{"n": 2}']
    for fields in ({"message_id": "2"}, {"body": '{"n": 2}'}, {"priority": 5}):
        (one,) = api.get("/published", **fields)["published"]
        assert one["properties"]["message_id"] == "2"
    assert api.get("/published", exchange="other")["published"] == []
    assert len(api.get("/published", exchange="")["published"]) == 2
    assert len(api.get("/published", mandatory="false")["published"]) == 2
    assert "virtual host 'v' does not exist" in api.expect_error(
        "GET", "/published", 404, vhost="v"
    )
    assert "unknown field 'colour'" in api.expect_error("GET", "/published", 400, colour="red")
    assert "'headers'" in api.expect_error("GET", "/published", 400, headers="a")


def test_published_messages_are_asserted(api: ControlClient, connection: LocalConnection) -> None:
    publish(connection, b'{"n": 2}', content_type="application/json", headers={"a": 1, "b": 2})
    one = api.post("/assert/published", body_json={"n": 2}, headers={"a": 1}, times=1)
    assert one["published"]["body"] == '{"n": 2}'
    api.post("/assert/published", body='{"n": 2}')
    api.post("/assert/not_published", body_json={"n": 3})
    response = api.expect_error(
        "POST", "/assert/published", 409, body_json={"n": 3}, routing_key="orders"
    )
    assert response.startswith("no message was published")
    assert "{'n': 2}" in response
    assert "1 message was published" in api.expect_error(
        "POST", "/assert/published", 409, routing_key="orders", times=2
    )
    assert "a message was unexpectedly published" in api.expect_error(
        "POST", "/assert/not_published", 409, headers={"b": 2}
    )
    assert "a message was unexpectedly published" in api.expect_error(
        "POST", "/assert/published", 409, routing_key="orders", times=0
    )
    assert api.post("/assert/published", routing_key="invoices", times=0) == {"published": None}


def test_dead_letters_are_listed_and_asserted(
    api: ControlClient, connection: LocalConnection
) -> None:
    publish(connection, b"bad")
    channel = connection.channels[0]
    got = channel.get("orders")
    assert got is not None
    channel.reject(got.entry.tag, requeue=False)
    (dead,) = api.get("/dead_letters", queue="orders", reason="rejected", to="dead")["dead_letters"]
    assert (dead["body"], dead["to"]) == ("bad", ["dead"])
    assert api.get("/dead_letters", reason="expired")["dead_letters"] == []
    for method, path in (("GET", "/dead_letters"), ("POST", "/assert/dead_lettered")):
        assert "unknown dead-letter reason 'expird'" in api.expect_error(
            method, path, 400, reason="expird"
        )
    found = api.post("/assert/dead_lettered", reason="rejected", body="bad", times=1)
    assert found["dead_lettered"]["queue"] == "orders"
    assert api.post("/assert/dead_lettered", reason="expired", times=0) == {"dead_lettered": None}
    response = api.expect_error("POST", "/assert/dead_lettered", 409, reason="expired")
    assert response.startswith("no message was dead-lettered")
    assert "queue 'orders' (rejected" in response


def test_a_queue_is_asserted(api: ControlClient, connection: LocalConnection) -> None:
    publish(connection, b"one")
    api.post("/assert/queue", name="orders", ready=1, unacked=0, consumers=0, bodies=["one"])
    response = api.expect_error(
        "POST", "/assert/queue", 409, name="orders", ready=0, bodies=["two"]
    )
    assert "ready: 1, expected 0" in response
    assert "'one'" in response
    assert "did you mean 'orders'?" in api.expect_error("POST", "/assert/queue", 409, name="order")
    assert "'name' is required" in api.expect_error("POST", "/assert/queue", 400)
    assert "'bodies' must be a list, got 'x'" in api.expect_error(
        "POST", "/assert/queue", 400, name="orders", bodies="x"
    )
    assert "'ready' must be a number, got 'x'" in api.expect_error(
        "POST", "/assert/queue", 400, name="orders", ready="x"
    )


@pytest.mark.integration
def test_settle_names_the_holder_of_unacked_messages(
    api: ControlClient, broker: TestBroker, connection: LocalConnection
) -> None:
    publish(connection, b"held")
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as client:
        channel = client.channel()
        got, _, _ = channel.basic_get("orders")
        assert got is not None
        status, answer = api.call("POST", "/settle", timeout=0)
        assert status == 409
        assert answer["error"].startswith("not settled within 0 seconds:")
        assert "holds 1 unacked from queue 'orders': b'held'" in answer["holds"][0]
        assert "virtual host 'v' does not exist" in api.expect_error(
            "POST", "/settle", 404, vhost="v"
        )
        channel.basic_ack(got.delivery_tag)
        assert api.post("/settle")["settled"]
        response = api.expect_error("POST", "/settle", 409, consumed="orders,dead", timeout=0)
        assert "queue 'orders' has no consumer" in response
        assert api.post("/settle", vhost="/", timeout=0)["settled"]


def test_empty_clears_the_broker_while_clients_stay_connected(
    api: ControlClient, connection: LocalConnection
) -> None:
    publish(connection, b"old")
    api.post("/faults", at="publish", queue="ordres", do="nack")
    assert "never fired" in api.expect_error("POST", "/empty", 409)
    assert api.get("/published")["published"] == []
    assert api.post("/assert/queue", name="orders", ready=0)
    assert not connection.closed
    fetched = connection.channel()
    publish(connection, b"held")
    assert fetched.get("orders")
    assert "b'held'" in api.expect_error("POST", "/empty", 409, timeout=0)


def test_errors_sent_to_clients_are_listed(api: ControlClient, broker: TestBroker) -> None:
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as client:
        with pytest.raises(pika.exceptions.ChannelClosedByBroker):
            client.channel().queue_declare("none", passive=True)
        (error,) = api.get("/errors", code=404)["errors"]
    assert "no queue 'none'" in error["text"]
    assert api.get("/errors", code=406)["errors"] == []


def test_explain_reports_how_a_message_would_be_routed(
    api: ControlClient, connection: LocalConnection
) -> None:
    response = api.post("/explain", routing_key="orders")
    assert response["text"].endswith("goes to queue 'orders'")
    assert response["explanation"]["queues"][0]["name"] == "orders"
    assert api.post("/explain", exchange="none")["explanation"]["refused"] is not None


def test_journey_lists_the_steps_of_a_message(
    api: ControlClient, connection: LocalConnection
) -> None:
    publish(connection, b"x", message_id="7", expiration="60000", correlation_id="c")
    api.post("/clock/advance", by="1m")
    response = api.get("/journey", message_id="7")
    what = [each["what"] for each in response["steps"]]
    assert what[:3] == ["published", "entered", "expired"]
    assert response["steps"][2]["iso"] == "2026-01-01T00:01:00.000+00:00"
    assert response["steps"][2]["queue"] == "orders"
    assert "expired in queue 'orders'" in response["text"]
    assert api.get("/journey", correlation_id="c") == response
    assert "known message IDs: '7'" in api.expect_error("GET", "/journey", 404, message_id="8")
    assert "'message_id' is required" in api.expect_error("GET", "/journey", 400)


def test_lint_reports_topology_findings(api: ControlClient, connection: LocalConnection) -> None:
    publish(connection, b"x")
    codes = [each["code"] for each in api.get("/lint")["findings"]]
    assert "unread-queue" in codes
    left = api.get("/lint", ignore=",".join(codes))["findings"]
    assert left == []
    assert "unknown lint rule 'x'" in api.expect_error("GET", "/lint", 400, ignore="x")


@pytest.mark.parametrize("form", ["{},{}", " {}, {} ", "{},,{},"])
def test_a_list_may_have_blanks_and_empty_entries(
    api: ControlClient, connection: LocalConnection, form: str
) -> None:
    publish(connection, b"1")
    ignore = form.format("unread-queue", "leaked-connection")
    assert api.get("/lint", ignore=ignore, also="") == {"findings": []}
    for queue in ("orders", "dead"):
        connection.channels[0].consume(queue)
    connection.channels[0].ack(1)
    api.post("/settle", consumed=form.format("orders", "dead"), timeout=0)


@pytest.mark.parametrize(
    "field", [{"mandatory": 1}, {"mandatory": "yes"}, {"message_id": 7}, {"routing_key": 7}]
)
def test_assert_not_published_rejects_a_field_of_the_wrong_type(api: ControlClient, field) -> None:
    assert repr(*field) in api.expect_error("POST", "/assert/not_published", 400, **field)


def test_settle_reports_a_consumer_that_a_fault_disconnected(
    api: ControlClient, connection: LocalConnection
) -> None:
    connection.channel().consume("orders")
    api.post("/faults/now", do="abort")
    assert api.post("/settle", timeout=0, wait_for_reconnect=False)["settled"]
    assert "disconnected from queue 'orders'" in api.expect_error("POST", "/settle", 409, timeout=0)


def test_settle_skips_ignored_queues(api: ControlClient, connection: LocalConnection) -> None:
    publish(connection, b"held")
    connection.channel().get("orders")
    assert "'queues'" in api.expect_error("POST", "/ignore_unacked", 400, queues="")
    assert api.post("/ignore_unacked", queues="mail, ord*")["queues"] == ["mail", "ord*"]
    assert api.post("/settle", timeout=0)["settled"]


def test_negative_assertion_fails_for_a_typo_and_warns_about_another_unknown_name(
    api: ControlClient,
) -> None:
    assert "warning" not in api.post("/assert/not_published", exchange="amq.topic", within=0.01)
    error = api.expect_error("POST", "/assert/not_published", 409, exchange="amq.topik")
    assert "did you mean 'amq.topic'?" in error
    assert "has existed" in api.post("/assert/not_published", exchange="refunds")["warning"]


def test_query_for_a_name_that_has_not_existed_has_a_warning(api: ControlClient) -> None:
    assert "warning" not in api.get("/published?exchange=amq.topic")
    assert "did you mean 'amq.topic'" in api.get("/published?exchange=amq.topik")["warning"]
    assert "no queue 'ordres'" in api.get("/dead_letters?queue=ordres")["warning"]
