"""Tests for python-socketio's `KombuManager`, which its own suite does not cover.

`packages` copies them into its source tree. BROKER_URL gives the broker's address.
"""

from __future__ import annotations

import os
import queue
import time

import pytest
import socketio

TIMEOUT = 30


class Server:
    """A server with one client, whose packets are recorded instead of sent."""

    def __init__(self, channel: str) -> None:
        manager = socketio.KombuManager(os.environ["BROKER_URL"], channel=channel)
        self.server = socketio.Server(async_mode="threading", client_manager=manager)
        self.sent = queue.Queue()
        self.server._send_packet = lambda _, packet: self.sent.put(packet.data)
        self.server._send_eio_packet = lambda _, packet: self.sent.put(packet.data)
        self.sid = manager.connect("transport", "/")
        manager.initialize()

    def next(self, name: str, within: float = TIMEOUT) -> object:
        """Return the client's next packet for the named event. Raises queue.Empty."""
        end = time.monotonic() + within
        while True:
            data = self.sent.get(timeout=max(0, end - time.monotonic()))
            if f'"{name}"' in str(data) or name in data:
                return data


@pytest.fixture
def servers(request):
    """Return two servers that are subscribed to the same channel."""
    both = [Server(request.node.name) for _ in range(2)]
    writer = socketio.KombuManager(
        os.environ["BROKER_URL"], channel=request.node.name, write_only=True
    )
    for each in both:
        for _ in range(TIMEOUT * 5):  # messages are dropped until the server binds its queue
            writer.emit("there?", {})
            try:
                each.next("there?", within=0.2)
                break
            except queue.Empty:
                continue
        else:
            raise AssertionError("a server received no events")
    return both


def test_emit_reaches_the_clients_of_another_server(servers):
    one, other = servers
    one.server.emit("news", {"n": 1})
    for each in (one, other):
        assert "news" in str(each.next("news"))


def test_a_room_of_one_client_is_reached_from_another_server(servers):
    one, other = servers
    one.server.emit("secret", {"n": 1}, to=other.sid)
    other.next("secret")
    one.server.emit("end", {})
    with pytest.raises(queue.Empty):
        one.next("secret", within=0.5)


def test_a_process_without_clients_can_emit(servers, request):
    writer = socketio.KombuManager(
        os.environ["BROKER_URL"], channel=request.node.name, write_only=True
    )
    for number in range(50):
        writer.emit(f"from outside {number}", {"n": number})
    for each in servers:
        for number in range(50):
            each.next(f"from outside {number}")


def test_reply_reaches_the_requesting_server(servers):
    one, other = servers
    answers = queue.Queue()
    one.server.emit("question", {}, to=other.sid, callback=lambda *data: answers.put(data))
    other.next("question")
    other.server.manager.trigger_callback(other.sid, 1, ["yes"])
    assert answers.get(timeout=TIMEOUT) == ("yes",)
