"""Clients with heartbeats on a broker with a manual clock."""

from __future__ import annotations

import select
import struct
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import kombu
import pika
import pytest

from minibroker.testing import TestBroker
from minibroker.testing.waiting.heartbeats import heartbeat_checks_suspended, send_heartbeats
from minibroker.wire.amqp import spec

from ...support.raw_client import RawClient

if TYPE_CHECKING:
    from minibroker.testing.control import Target
    from minibroker.wire.amqp.spec import MethodRecord

HEARTBEAT = bytes([8, 0, 0, 0, 0, 0, 0, 0xCE])
"""AMQP 0-9-1 section 4.2.7."""
HEADER_AND_BODY = struct.pack(">BHIHHQHB", 2, 1, 14, 60, 0, 1, 0, 0xCE) + struct.pack(
    ">BHIsB", 3, 1, 1, b"x", 0xCE
)
"""The content frames of a one-byte message on channel 1."""


def test_heartbeats_are_sent_although_the_clock_is_stopped(target: Target) -> None:
    port = urlsplit(target.server.url).port
    assert port is not None
    with (
        RawClient(port).open(1) as other,
        RawClient(port).open(1, heartbeat=10) as heartbeat_client,
    ):
        target.server._call_in_loop(lambda server: send_heartbeats(server, 0.001))
        received = b""
        while len(received) < 3 * len(HEARTBEAT):
            select.select([heartbeat_client.socket], [], [])
            received += heartbeat_client.socket.recv(len(HEARTBEAT))
        assert received == 3 * HEARTBEAT
        other.socket.setblocking(False)
        with pytest.raises(BlockingIOError):
            other.socket.recv(1)


def test_no_heartbeats_are_sent_before_the_connection_is_open(target: Target) -> None:
    """The aiormq client mistakes a heartbeat for the reply to `connection.open`, and fails."""
    port = urlsplit(target.server.url).port
    assert port is not None
    checks = []

    class Opening(RawClient):
        def send_method(self, channel: int, method: MethodRecord) -> None:
            if isinstance(method, spec.ConnectionOpen):
                target.barrier()  # the broker has now read the heartbeat interval
                target.server._call_in_loop(lambda server: send_heartbeats(server, 3600))
                target.barrier()  # the broker has now flushed its output
                self.socket.setblocking(False)
                with pytest.raises(BlockingIOError):
                    self.socket.recv(1)
                self.socket.settimeout(20)
                checks.append(method)
            super().send_method(channel, method)

    with Opening(port).open(1, heartbeat=10):
        assert checks


def test_blocked_connection_stays_exempt_from_the_heartbeat_timeout(target: Target) -> None:
    port = urlsplit(target.server.url).port
    assert port is not None
    with RawClient(port).open(1, heartbeat=10) as held:
        target.broker._model.flow_control.block("disk", lambda: "an example")
        held.send_method(1, spec.BasicPublish("", "q"))
        held.socket.sendall(HEADER_AND_BODY)
        target.barrier()
        with heartbeat_checks_suspended(target.server):
            pass
        (excuses,) = target.server._call_in_loop(
            lambda server: [each.protocol.heartbeats.paused for each in server.connections]
        )
        assert excuses


def test_exempt_connection_survives_advancing_the_clock(target: Target) -> None:
    client = pika.BlockingConnection(pika.URLParameters(f"{target.broker.url}?heartbeat=10"))
    with heartbeat_checks_suspended(target.server):
        target.manual_clock().advance("1h")
    client.channel()
    assert len(target.broker.vhosts["/"].connections) == 1
    target.broker._ignores_missed_heartbeats = False
    target.manual_clock().advance("1h")
    with pytest.raises(pika.exceptions.StreamLostError):
        client.process_data_events(20)
    assert not target.broker.vhosts["/"].connections


@pytest.mark.integration
def test_heartbeats_do_not_keep_a_blocking_read_from_timing_out():
    with TestBroker() as broker, kombu.Connection(broker.url, heartbeat=60) as connection:
        connection.connect()
        with pytest.raises(TimeoutError):
            connection.drain_events(timeout=0.25)
