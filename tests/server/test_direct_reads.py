"""Reads that go directly into the buffer of a large message body."""

from __future__ import annotations

import weakref
from dataclasses import replace
from types import SimpleNamespace

import pytest

from minibroker.model.flow_control import LOG_BEHIND
from minibroker.model.profile import get_profile
from minibroker.server.listener import _Socket
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import BODY
from minibroker.wire.amqp.frames import header_frame, method_frame

from ..fuzz.cost import cost_of
from ..support.direct_reads import read_directly, read_mixed
from .pair import PLAIN, extended_client, frame, publish_frames

MIB = 1 << 20
CONTENT = bytes(range(251)) * 2000
PUBLISH = publish_frames(1, CONTENT, key="q", frame_max=MIB)
START = 100_000
"""The bytes of `PUBLISH` that are read before the first direct read."""


def consuming(broker):
    """Return a client that publishes on channel 1 and consumes on channel 2."""
    client = extended_client(broker).open(1, 2, frame_max=MIB)
    client.declare(2, "q")
    client.send(2, spec.BasicConsume("q", no_ack=True))
    return client


def announce(size):
    return method_frame(1, spec.BasicPublish("", "q")) + header_frame(1, size, PLAIN)


def read_all(client, data):
    """Pass data to the server with as many direct reads as possible, and return the replies."""
    read_mixed(client.server, data, None)
    return client.read()


@pytest.fixture
def client(broker):
    return consuming(broker)


@pytest.mark.parametrize("seed", range(5))
def test_any_mix_of_direct_and_ordinary_reads_gives_the_same_bodies(client, seed):
    bodies = [CONTENT, b"small", CONTENT[::-1] * 5, b"\xce" * 300_000]
    data = b"".join(publish_frames(1, each, key="q", frame_max=MIB) for each in bodies)
    assert read_mixed(client.server, data, seed) > 0
    received = [each for _ in bodies for each in client.read()]
    assert [each.body for each in received] == bodies


def test_an_invalid_end_marker_after_a_direct_read_publishes_nothing(client):
    client.feed(PUBLISH[:START])
    read_directly(client.server, PUBLISH[START:-1])
    (received,) = client.feed(b"x")
    assert "invalid_frame_end_marker" in received.method.reply_text


def test_a_frame_that_is_longer_than_the_announced_body_is_rejected(client):
    (received,) = read_all(client, announce(len(CONTENT) - 1) + frame(BODY, 1, CONTENT))
    assert "1 bytes longer than announced" in received.method.reply_text


def test_a_body_that_is_too_large_is_not_stored(make_broker):
    client = consuming(make_broker(profile=replace(get_profile(), max_message_size=1000)))
    assert read_mixed(client.server, PUBLISH, None) == 0
    (received,) = client.read()
    assert (received.channel, received.method.reply_code) == (1, 406)


def test_an_announced_body_and_frame_alone_allocate_nothing(client):
    client.feed(PUBLISH)  # tunes the allocator, once per process
    client.feed(announce(100 * MIB) + frame(BODY, 1, bytes(MIB - 8))[:1000])
    assert cost_of(client.server.direct_buffer).memory < 10_000
    assert client.server.direct_buffer() is None


@pytest.mark.parametrize("is_during_read", [False, True])
def test_the_rest_of_a_frame_is_skipped_if_its_channel_closes(broker, clock, is_during_read):
    client = consuming(broker)
    client.declare(1, "slow", arguments={"x-consumer-timeout": 1000})
    client.publish(1, b"never acked", key="slow")
    client.send(1, spec.BasicConsume("slow"))
    client.feed(PUBLISH[:START])
    read_directly(client.server, PUBLISH[START : 2 * START])
    if is_during_read:
        assert client.server.direct_buffer() is not None
    clock.advance(3600)
    assert [type(each.method) for each in client.read()] == [spec.ChannelClose]
    if is_during_read:
        client.server.direct_buffer_updated(10)
    assert read_all(client, PUBLISH[2 * START + 10 * is_during_read :]) == []
    client.send(1, spec.ChannelCloseOk(), spec.ChannelOpen())
    assert [each.body for each in read_all(client, PUBLISH)] == [CONTENT]


def test_a_direct_read_may_complete_after_the_connection_has_ended(client):
    client.feed(PUBLISH[:START])
    assert client.server.direct_buffer() is not None
    client.server.lost()
    client.server.direct_buffer_updated(1000)
    assert client.server.direct_buffer() is None


@pytest.mark.parametrize("end", [2 * START, len(PUBLISH) - 1], ids=["in the body", "at its end"])
def test_a_body_waits_if_flow_control_starts_during_a_direct_read(broker, client, end):
    client.feed(PUBLISH[:START])
    client.server.direct_buffer()[: end - START] = PUBLISH[START:end]
    with broker._model.lock:
        broker._model.flow_control.block(LOG_BEHIND, str)  # as another thread would
    client.server.direct_buffer_updated(end - START)
    assert read_all(client, PUBLISH[end:]) == []
    assert not client.server.reading
    with broker._model.lock:
        broker._model.flow_control.unblock(LOG_BEHIND)
    assert [each.body for each in client.read()] == [CONTENT]


def test_a_read_that_never_completes_leaves_no_view_of_the_body():
    views = [memoryview(bytearray(8))]
    view = weakref.ref(views[0])
    connection = _Socket.__new__(_Socket)
    connection.protocol = SimpleNamespace(direct_buffer=views.pop)
    assert len(connection.get_buffer(-1)) == 8
    assert view() is None
