"""The WebSocket layer of Web STOMP, on MiniBroker and RabbitMQ."""

import socket
from contextlib import closing

import pytest
from websocket import create_connection  # a dependency of stomp.py

from ...support.waiting import TIMEOUT
from .raw_stomp import encode

LOGIN = "CONNECT accept-version:1.2, host:{}, login:limited, passcode:limited"


def connect(target, **options):
    direct = socket.create_connection(("127.0.0.1", target.web_stomp), TIMEOUT)  # without a proxy
    url = f"ws://127.0.0.1:{target.web_stomp}/ws"
    return closing(create_connection(url, TIMEOUT, socket=direct, **options))


@pytest.mark.parametrize(
    ("offered", "chosen"),
    [
        (["v10.stomp", "v11.stomp", "v12.stomp"], "v12.stomp"),
        (["v12.stomp", "v10.stomp"], "v12.stomp"),
        (["v10.stomp", "v11.stomp"], "v11.stomp"),
        (None, None),
    ],
    ids=["ascending", "descending", "older", "none"],
)
def test_newest_subprotocol_is_chosen_for_any_origin(target, offered, chosen):
    with connect(target, subprotocols=offered, origin="https://example.org") as websocket:
        assert websocket.getheaders().get("sec-websocket-protocol") == chosen
        websocket.send(encode(LOGIN.format(target.vhost)))
        assert websocket.recv().startswith("CONNECTED\n")


def test_only_rabbitmq_admits_guest_from_a_foreign_origin(target):
    with connect(target, origin="https://example.org") as websocket:
        websocket.send(encode("CONNECT login:guest, passcode:guest"))
        command = websocket.recv().partition("\n")[0]
    assert command == {"minibroker": "ERROR", "rabbitmq": "CONNECTED"}[target.kind]


def test_frames_may_span_and_share_messages_and_each_reply_is_one_text_message(target):
    frames = [
        LOGIN.format(target.vhost),
        "SUBSCRIBE id:s, destination:/queue/own",
        "SEND destination:/queue/own | grüße",
        "SEND destination:/queue/own | again",
    ]
    data = b"".join(map(encode, frames))
    with connect(target) as websocket:
        websocket.send(data[:4].decode())
        websocket.send_binary(data[4:-3])
        websocket.send(data[-3:].decode())
        replies = [websocket.recv() for _ in range(3)]
    assert [each.partition("\n\n")[2] for each in replies] == ["\0\n", "grüße\0\n", "again\0\n"]
