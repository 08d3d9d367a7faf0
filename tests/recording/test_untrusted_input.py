"""Peers that do not log in, corrupt traces, and recordings with very many deletions."""

import gzip
import json
from pathlib import Path
from threading import TIMEOUT_MAX

import pytest

from minibroker.recording import Header, Topology, events, paced, publishes, read_trace, trace
from minibroker.recording.trace import TraceError, decode_event, encode_event
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame

from ..fuzz.cost import cost_of
from .conversation import Conversation, content, greeting
from .samples import CLIENT, published

MESSAGE = content(spec.BasicPublish("e", "k"), b"x" * 1000)


def kinds_of(conversation):
    return [type(event) for event in conversation.events]


def test_a_peer_that_is_not_logged_in_cannot_add_messages_to_a_recording():
    conversation = Conversation()
    forged = method_frame(0, spec.ConnectionOpenOk()) + method_frame(0, spec.ConnectionBlocked("x"))
    conversation.recorder.received("client", greeting()[0] + forged + MESSAGE)
    conversation.server(spec.ConnectionClose(403, "ACCESS_REFUSED", 0, 0), channel=0)
    assert kinds_of(conversation) == [events.Closed]


def test_a_peer_that_is_not_logged_in_gets_little_memory():
    conversation = Conversation()
    conversation.recorder.received("client", greeting(frame_max=0)[0] + b"\3\0\1\x7f\xff\xff\xff")
    cost = cost_of(
        lambda: [conversation.recorder.received("client", bytes(65536)) for _ in range(200)]
    )
    assert cost.memory < 500_000
    assert "before its login" in conversation.last(events.NotRecorded).reason


def test_a_body_that_no_broker_accepts_is_not_collected():
    conversation = Conversation().open()
    conversation.client(spec.BasicPublish("e", "k"))
    header = b"\0\x3c\0\0" + (1 << 40).to_bytes(8) + b"\0\0"
    conversation.recorder.received("client", b"\2\0\1" + len(header).to_bytes(4) + header + b"\xce")
    assert "exceeds the limit" in conversation.last(events.NotRecorded).reason


def test_unrecorded_replies_do_not_scan_the_pending_requests():
    def steps(count):
        conversation = Conversation().open()
        conversation.client(*[spec.QueueDelete("q")] * count)
        return cost_of(conversation.server, *[spec.BasicQosOk()] * count).steps

    assert steps(400) < 10 * steps(50)


class Counted(int):
    """A number that counts its comparisons, which reveals scans that make no function calls."""

    __hash__ = int.__hash__

    def __eq__(self, other):
        return int.__eq__(self, other)


@pytest.mark.integration
@pytest.mark.parametrize(
    "deletion",
    [
        lambda origin, name: events.QueueDeleted(*origin, name),
        lambda origin, name: events.ExchangeDeleted(*origin, name),
        lambda origin, _: events.Closed(origin[0], 0, *origin[2:], 200, ""),
    ],
    ids=["queues", "exchanges", "connections"],
)
def test_deletions_are_linear(deletion):
    def steps(count):
        ends = [((Counted(number), *CLIENT[1:]), Counted(number)) for number in range(count)]
        recorded = []
        for origin, name in ends:
            recorded += [
                events.QueueDeclared(*origin, name, False, True, False, {}, False, False),
                events.Bound(*origin, name, name, True, "", {}),
                events.Selected(*origin, "tx"),
            ]
        recorded += [deletion(*each) for each in ends]
        topology = Topology()
        cost = cost_of(lambda: [*map(topology.take, recorded), *publishes(recorded)])
        assert not topology.vhosts["/"].bindings
        return cost.steps

    assert steps(400) < 10 * steps(50)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("at", float("nan")),
        ("at", 10**400),
        ("size", 1 << 64),
        ("sender", "nobody"),
        ("exchange", "x" * 256),
        ("routing_key", "\ud800"),
        ("vhost", {"password": "s3cret"}),
        ("properties", {"priority": "high"}),
        ("body64", 5),
    ],
    ids=lambda value: ascii(value)[:20],
)
def test_an_invalid_field_is_named(name, value):
    line = json.dumps({**json.loads(encode_event(published())), name: value})
    with pytest.raises(ValueError, match=f"invalid value for '{name}'") as raised:
        decode_event(line.encode())
    assert "s3cret" not in str(raised.value)


@pytest.mark.parametrize(
    "event",
    [
        events.Selected(*CLIENT, "other"),
        events.Transacted(*CLIENT, "other"),
        events.Settled(*CLIENT, 1, False, "other", False),
    ],
)
def test_an_unknown_mode_or_outcome_is_rejected(event):
    with pytest.raises(ValueError, match="'other'"):
        decode_event(encode_event(event))


@pytest.mark.skipif(not Path("/dev/zero").exists(), reason="requires /dev/zero")
def test_an_endless_file_is_not_a_trace():
    with pytest.raises(TraceError, match="zero: not UTF-8 text"):
        read_trace("/dev/zero")


def test_compressed_traces_and_endless_lines_are_rejected(tmp_path, monkeypatch):
    path = tmp_path / "trace"
    path.write_bytes(gzip.compress(Header().line()))
    with pytest.raises(TraceError, match="compressed"):
        read_trace(path)
    monkeypatch.setattr(trace, "MAX_LINE_SIZE", 1 << 20)
    path.write_bytes(Header().line() + bytes(2 << 20))
    with pytest.raises(TraceError, match="line 2: longer than the limit of 1 MiB"):
        list(read_trace(path))


def test_a_distant_message_waits_as_long_as_threading_allows():
    waits = []
    list(paced([published(at=0), published(at=1e18)], 1.0, lambda: 0.0, waits.append))
    assert waits == [0, TIMEOUT_MAX]
