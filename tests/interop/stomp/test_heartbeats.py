"""Heartbeats at the shortest interval, in real time because RabbitMQ has no manual clock."""

from contextlib import closing

import pytest

from .raw_stomp import CLOSED, RawStomp

pytestmark = pytest.mark.full


def test_server_sends_heartbeats_and_drops_a_silent_client_without_an_error(target):
    with closing(RawStomp(target.stomp)) as client:
        client.send("CONNECT accept-version:1.2, heart-beat:1,1")
        assert "heart-beat:1000,1000" in client.receive()
        assert client.socket.recv(1) == b"\n"
        assert client.receive() == CLOSED
