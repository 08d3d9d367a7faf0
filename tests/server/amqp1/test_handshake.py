"""AMQP 1.0 protocol headers, authentication and virtual hosts."""

from __future__ import annotations

from typing import Any

import pytest

from minibroker import Broker
from minibroker.server import ServerSettings
from minibroker.wire.amqp.constants import PROTOCOL_HEADER
from minibroker.wire.amqp1.frames import AMQP1_HEADER, SASL, SASL_HEADER, frame
from minibroker.wire.amqp1.records import Close, Open, SaslInit, SaslMechanisms, SaslOutcome

from .amqp1_pair import Client, condition


def test_sasl_is_required_first(broker: Broker) -> None:
    client = Client(broker)
    client.server.receive(AMQP1_HEADER)
    assert b"".join(client.server.take()) == SASL_HEADER
    assert client.server.ending


def test_a_profile_without_amqp_1_0_answers_with_the_0_9_1_header() -> None:
    with Broker(profile="rabbitmq-3.13") as broker:
        client = Client(broker)
        client.server.receive(SASL_HEADER)
        assert b"".join(client.server.take()) == PROTOCOL_HEADER
        assert client.server.ending


@pytest.mark.parametrize(
    ("mechanism", "response"), [("PLAIN", b"\0guest\0guest"), ("ANONYMOUS", b"")]
)
def test_a_login_authenticates_a_user(broker: Broker, mechanism: str, response: bytes) -> None:
    client = Client(broker).login(mechanism, response)
    assert client.server.user == "guest"


@pytest.mark.parametrize(
    ("mechanism", "response"),
    [("PLAIN", b"\0guest\0wrong"), ("PLAIN", b"odd"), ("EXTERNAL", b""), ("MAGIC", b"")],
)
def test_a_failed_login_is_reported_and_disconnects(
    broker: Broker, mechanism: str, response: bytes
) -> None:
    client = Client(broker)
    client.send(SASL_HEADER + frame(0, SaslInit(mechanism, response).encoded(), SASL))
    assert client.expect(SaslOutcome).outcome == 1
    assert client.server.ending


def test_anonymous_logins_can_be_disabled(broker: Broker) -> None:
    client = Client(broker, ServerSettings(anonymous_user=""))
    client.send(SASL_HEADER)
    assert client.expect(SaslMechanisms).sasl_server_mechanisms == ["PLAIN"]
    client.send(frame(0, SaslInit("ANONYMOUS").encoded(), SASL))
    assert client.expect(SaslOutcome).outcome == 1


@pytest.mark.parametrize("password", ["secret", None])
def test_anonymous_logins_fail_once_guest_has_another_password(broker, password):
    broker.add_user("guest", password=password)
    client = Client(broker)
    client.send(SASL_HEADER + frame(0, SaslInit("ANONYMOUS").encoded(), SASL))
    assert client.expect(SaslOutcome).outcome == 1


def test_the_host_name_selects_the_virtual_host(broker: Broker) -> None:
    broker.add_vhost("other")
    client = Client(broker).login(hostname="vhost:other")
    assert client.server.model is not None
    assert client.server.model.vhost.name == "other"
    client = Client(broker).login(hostname="broker.example")
    assert client.server.model is not None
    assert client.server.model.vhost.name == "/"


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"hostname": "vhost:none"}, "vhost none not found"),
        ({"hostname": "vhost:forbidden"}, "refused for user 'guest'"),
        ({"max_frame_size": 100}, "max_frame_size (100)"),
        ({"idle_time_out": 10}, "idle-time-out (10 ms)"),
    ],
)
def test_a_rejected_open_closes_the_socket_and_logs_the_reason(
    broker: Broker, fields: dict[str, Any], expected: str
) -> None:
    broker.add_vhost("forbidden")
    broker.add_user("guest", password="guest")
    broker.set_permissions("guest")
    client = Client(broker)
    client.send(SASL_HEADER + frame(0, SaslInit("ANONYMOUS").encoded(), SASL) + AMQP1_HEADER)
    client.received.clear()
    client.send_records(Open("test", **fields))
    assert not client.received
    assert client.server.ending
    assert expected in str(dict(client.outlet.events)["closing"]["reason"])


def test_closing_is_answered(client: Client) -> None:
    client.send_records(Close())
    assert client.expect(Close).error is None
    assert client.server.ending


def test_bytes_may_come_one_by_one(broker: Broker) -> None:
    client = Client(broker)
    data = SASL_HEADER + frame(0, SaslInit("ANONYMOUS").encoded(), SASL) + AMQP1_HEADER
    for byte in data + frame(0, Open("test").encoded()):
        client.send(bytes((byte,)))
    assert client.expect(Open).channel_max == 63


def test_a_malformed_frame_closes_the_connection(client: Client) -> None:
    client.send(b"\x00\x00\x00\x01\x02\x00\x00\x00")
    assert condition(client.expect(Close).error) == "amqp:connection:framing-error"
