"""STOMP over WebSocket: the handshake, the kinds of message, logins and the test kit."""

from __future__ import annotations

import base64
import ssl
from contextlib import ExitStack

import pytest
import trustme

from minibroker.server import ServerSettings
from minibroker.testing import TestBroker

from ..server.stomp.stomp_pair import encode
from ..support.installed import require_module
from ..support.waiting import TIMEOUT


@pytest.fixture
def broker():
    require_module("websockets")
    with TestBroker() as broker:
        yield broker


@pytest.fixture
def connect(broker):
    """Return a function that starts a server and opens a WebSocket to it."""
    websocket = require_module("websocket")

    def open_socket(settings=None, tls=None, **options):
        url = broker.listen(web_stomp=0, settings=settings, tls=tls).web_stomp_url
        client = websocket.WebSocket(sslopt=options.pop("sslopt", None))
        closing.callback(client.shutdown)
        client.connect(url, timeout=TIMEOUT, http_no_proxy=["*"], **options)
        return client

    with ExitStack() as closing:
        yield open_socket


def log_in(client, **headers):
    """Send `CONNECT`, and return whether it is accepted."""
    client.send_binary(encode("CONNECT", accept_version="1.2", **headers))
    return client.recv_data()[1].startswith(b"CONNECTED")


@pytest.mark.parametrize(
    ("offered", "chosen"),
    [
        ("v10.stomp, v12.stomp, v11.stomp", "v12.stomp"),
        ("v10.stomp, v11.stomp", "v11.stomp"),
        ("v10.stomp", "v10.stomp"),
        ("other", None),
    ],
)
@pytest.mark.sample(2)
def test_the_highest_subprotocol_is_chosen_and_none_is_required(connect, offered, chosen):
    client = connect(header={"Sec-WebSocket-Protocol": offered})
    assert client.getheaders().get("sec-websocket-protocol") == chosen
    assert log_in(client)


@pytest.mark.parametrize(("binary", "kinds"), [(False, [str, bytes, str]), (True, [bytes] * 3)])
def test_each_frame_is_one_message_which_is_text_if_possible(connect, binary, kinds):
    client = connect(ServerSettings(web_stomp_binary=binary))
    assert log_in(client)
    bodies = "é".encode(), b"\xff", b"last"
    first, *others = (encode("SEND", each, destination="/queue/q") for each in bodies)
    for part in (first[:9], first[9:]):
        client.send(part.decode())
    client.send_binary(b"".join(others) + encode("SUBSCRIBE", id=1, destination="/queue/q"))
    messages = [client.recv() for _ in bodies]
    assert list(map(type, messages)) == kinds
    for message, body in zip(messages, bodies, strict=True):
        data = message.encode() if isinstance(message, str) else message
        assert data.endswith(b"\n\n%b\0\n" % body)


def test_a_page_from_another_machine_cannot_log_in_as_guest(broker, connect):
    assert not log_in(connect(origin="https://example.com"))
    broker.users.loopback = frozenset()
    assert log_in(connect(origin="https://example.com"))


@pytest.mark.parametrize(
    ("is_on", "basic", "user"),
    [
        (True, b"ann:a", "ann"),
        (True, b"ann:b", None),
        (True, None, "bob"),
        (False, b"ann:a", "bob"),
    ],
)
def test_the_authorization_header_replaces_the_login_on_request(
    broker, connect, is_on, basic, user
):
    for name in ("ann", "bob"):
        broker.add_user(name, password=name[0])
        broker.set_permissions(name)
    header = basic and {"Authorization": f"Basic {base64.b64encode(basic).decode()}"}
    client = connect(ServerSettings(web_stomp_http_auth=is_on), header=header)
    assert log_in(client, login="bob", passcode="b") == bool(user)
    assert [each.user for each in broker.connections()] == ([user] if user else [])


def test_another_kind_of_authorization_fails_the_handshake(connect):
    with pytest.raises(require_module("websocket").WebSocketBadStatusException, match="401"):
        connect(ServerSettings(web_stomp_http_auth=True), header={"Authorization": "Bearer a"})


def test_tls_applies_to_the_websocket(connect):
    authority, own = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(own)
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(trusting)
    assert log_in(connect(tls=own, sslopt={"context": trusting}))


def test_heartbeats_follow_real_time_and_a_fault_drops_the_websocket(broker, connect):
    client = connect()
    assert log_in(client, heart_beat="1000,1000")
    assert client.recv() == "\n"
    broker.clock.advance("1m")
    assert len(broker.connections()) == 1
    broker.faults.on("publish").abort()
    client.send_binary(encode("SEND", destination="/queue/q"))
    assert set(iter(client.recv, "")) <= {"\n"}
