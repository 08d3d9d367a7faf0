"""The raw connection that programs use: addresses, login and receiving."""

from __future__ import annotations

import socket
from time import monotonic

import pytest

from minibroker.testing.differential.method_json import (
    as_event,
    method_by_name,
    method_name_of,
    reply_name,
)
from minibroker.testing.differential.raw_connection import (
    END,
    Address,
    CannotConnect,
    RawConnection,
)
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.amqp.reading import Command
from minibroker.wire.as_json import Json, table_from_json
from minibroker.wire.properties import Properties

from ...support.ports import refusing_port


def short_deadline() -> float:
    return monotonic() + 10


def call(link: RawConnection, method: spec.MethodRecord, channel: int = 1) -> Command:
    link.send(channel, method)
    (incoming,) = link.receive(short_deadline())
    return incoming


def test_methods_are_sent_and_received(link: RawConnection) -> None:
    assert call(link, spec.ChannelOpen()) == Command(1, spec.ChannelOpenOk())
    assert call(link, spec.QueueDeclare("q")).method == spec.QueueDeclareOk("q")


@pytest.mark.parametrize("size", [0, 1, 500_000])
def test_content_is_reassembled(link: RawConnection, size: int) -> None:
    call(link, spec.ChannelOpen())
    call(link, spec.QueueDeclare("q"))
    properties = encode_properties(Properties(priority=3))
    link.publish(1, spec.BasicPublish("", "q"), properties, b"x" * size)
    incoming = call(link, spec.BasicGet("q", no_ack=True))
    assert isinstance(incoming.method, spec.BasicGetOk)
    assert (incoming.header, incoming.body) == (properties, b"x" * size)


def test_end_of_the_socket_is_reported_once(link: RawConnection) -> None:
    assert call(link, spec.ChannelFlow(), channel=5).method == spec.ConnectionClose(
        504, "CHANNEL_ERROR - expected 'channel.open'", 20, 20
    )
    assert call(link, spec.ConnectionCloseOk(), channel=0) is END
    assert link.closed
    assert link.receive(short_deadline()) == []
    link.close()
    link.send(0, spec.ConnectionCloseOk())


def test_receive_returns_nothing_after_the_deadline(link: RawConnection) -> None:
    assert link.receive(monotonic() + 0.01) == []
    assert link.receive(monotonic() - 1) == []


def test_closed_port_and_rejected_login_raise_cannot_connect(address: Address) -> None:
    with refusing_port() as port, pytest.raises(CannotConnect, match="refused"):
        RawConnection(address._replace(port=port))
    with pytest.raises(CannotConnect, match="Login was refused"):
        RawConnection(address._replace(password="wrong"))
    with pytest.raises(CannotConnect, match="vhost none not found"):
        RawConnection(address._replace(vhost="none"))


def test_silent_server_raises_cannot_connect(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("minibroker.testing.differential.raw_connection.TIMEOUT", 0.05)
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        pytest.raises(CannotConnect, match="did not respond"),
    ):
        RawConnection(Address("127.0.0.1", silent.getsockname()[1], "guest", "guest", "/"))


# -- Addresses


def test_an_address_has_five_parts() -> None:
    address = Address.parse("amqp://me:p%40ss@[::1]:5673/my%2Fvhost")
    assert address == ("::1", 5673, "me", "p@ss", "my/vhost")


def test_missing_address_parts_have_rabbitmqs_defaults() -> None:
    assert Address.parse("amqp://localhost") == ("localhost", 5672, "guest", "guest", "/")
    assert Address.parse("amqp://localhost/") == ("localhost", 5672, "guest", "guest", "/")


@pytest.mark.parametrize("url", ["http://localhost", "amqp://", "localhost:5672", ""])
def test_other_addresses_are_refused(url: str) -> None:
    with pytest.raises(ValueError, match="expected a URL of the form amqp://host"):
        Address.parse(url)


# -- Received commands as JSON


def test_methods_have_names() -> None:
    assert method_name_of(spec.QueueDeclareOk()) == "queue.declare-ok"
    assert method_by_name("basic.recover-async") is spec.BasicRecoverAsync
    assert reply_name("basic.get") == "basic.get-ok"
    assert reply_name("basic.publish") is None
    with pytest.raises(ValueError, match=r"unknown AMQP method 'basic\.push'"):
        method_by_name("basic.push")


def test_a_close_names_the_method_that_failed() -> None:
    assert as_event(spec.ChannelClose(404, "no", 50, 10)) == {
        "method": "channel.close",
        "reply_code": 404,
        "reply_text": "no",
        "failed": "queue.declare",
    }


def test_content_is_shown_and_a_long_body_by_its_hash() -> None:
    event = as_event(spec.BasicGetOk(1), encode_properties(Properties(priority=1)), b"caf\xc3\xa9")
    assert (event["properties"], event["body"]) == ({"priority": 1}, "caf\u00e9")
    body = as_event(spec.BasicGetOk(1), encode_properties(Properties()), b"x" * 200)["body"]
    assert body.startswith("x" * 100 + "... (200 bytes, sha256 ")


def test_the_time_of_a_death_and_the_order_of_headers_are_left_out() -> None:
    def headers(death: Json) -> Json:
        table = table_from_json({"x-death": death, "a": {"$T": 5}})
        encoded = encode_properties(Properties(headers=table))
        return as_event(spec.BasicGetOk(1), encoded)["properties"]["headers"]

    death = [{"count": {"$l": 1}, "time": {"$T": 1_700_000_000}}, 1]
    timeless = [{"count": {"$l": 1}, "time": "<time>"}, 1]
    assert headers(death) == [["a", {"$T": 5}], ["x-death", timeless]]
    assert headers("x") == [["a", {"$T": 5}], ["x-death", "x"]]
