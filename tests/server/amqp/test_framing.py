"""Frame parsing: the result does not depend on fragmentation, and errors quote invalid frames."""

from __future__ import annotations

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker import Broker
from minibroker.server.protocol import CLOSING
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import BODY, HEADER, HEARTBEAT_FRAME, METHOD
from minibroker.wire.amqp.frames import header_frame, method_frame
from minibroker.wire.amqp.reading import describe_frame

from ...support.invariants import check_invariants
from ...support.raw_client import Received
from ..pair import PLAIN, Client, frame, publish_frames, raw_method


def connection_close(received: list[Received]) -> spec.ConnectionClose:
    """Return the only reply, which must be `connection.close`."""
    (one,) = received
    assert one.channel == 0
    assert isinstance(one.method, spec.ConnectionClose)
    return one.method


SESSION = b"".join(
    [
        method_frame(1, spec.QueueDeclare("s", durable=True)),
        publish_frames(1, b"one", key="s"),
        publish_frames(1, b"", key="s"),
        HEARTBEAT_FRAME,
        method_frame(2, spec.ChannelOpen()),
        publish_frames(2, b"x" * 100, key="s", header=b"\x10\x00\x02", frame_max=50),
        method_frame(1, spec.BasicGet("s", no_ack=True)),
        method_frame(1, spec.BasicGet("s")),
        method_frame(1, spec.BasicAck(2)),
        method_frame(2, spec.BasicConsume("s", "tag")),
        method_frame(2, spec.BasicAck(1)),
        method_frame(2, spec.BasicGet("s")),
        method_frame(2, spec.BasicNack(7)),
    ]
)
"""A session with a variety of frames, which ends in an error."""


def run(broker: Broker, *pieces: bytes) -> list[Received]:
    """Send a session in pieces and return the replies. Only the position of deliveries may vary."""
    client = Client(broker).open(1)
    received = [each for piece in pieces for each in client.feed(piece)]
    return [*received, *client.read()]


@pytest.mark.integration
def test_a_session_split_at_any_byte_gives_the_same_result(broker: Broker) -> None:
    whole = run(broker, SESSION)
    assert [type(each.method).__name__ for each in whole] == [
        "QueueDeclareOk", "ChannelOpenOk", "BasicGetOk", "BasicGetOk", "BasicConsumeOk",
        "BasicDeliver", "BasicGetEmpty", "ChannelClose",
    ]  # fmt: skip
    for cut in range(1, len(SESSION)):
        del broker.vhosts["/"].queues["s"]  # reset the broker for the next split
        broker.vhosts["/"].exchanges[""].route_cache.clear()
        assert run(broker, SESSION[:cut], SESSION[cut:]) == whole, cut


def test_a_session_sent_byte_by_byte_gives_the_same_result(broker: Broker) -> None:
    whole = run(broker, SESSION)
    client = Client(broker).open(1)
    client.ask(1, spec.QueueDelete("s"), spec.QueueDeleteOk)
    received = run(broker, *(SESSION[at : at + 1] for at in range(len(SESSION))))
    assert received == whole


@pytest.mark.integration
def test_many_frames_in_one_read_are_all_handled(client: Client) -> None:
    client.declare(1, "q")
    count = 3000
    received = client.feed(
        b"".join(
            publish_frames(1, str(number).encode(), key="q")
            + method_frame(1, spec.BasicGet("q", no_ack=True))
            for number in range(count)
        )
    )
    assert [each.body for each in received] == [str(number).encode() for number in range(count)]


# -- Invalid frames


@pytest.mark.semantics(6)
@pytest.mark.parametrize("frame_max", [4096, 131_072])
def test_an_oversized_frame_is_rejected_as_soon_as_its_size_is_known(
    broker: Broker, frame_max: int
) -> None:
    client = Client(broker).open(1, frame_max=frame_max)
    client.frames.frame_max = 131_072
    begin = struct.pack(">BHI", BODY, 1, frame_max + 1) + b"x"
    why = f"{{frame_too_large,{frame_max + 1},{frame_max - 8}}}"
    assert connection_close(client.feed(begin)) == spec.ConnectionClose(
        501, f"FRAME_ERROR - type 3, all octets = <<>>: {why}", 0, 0
    )


@pytest.mark.semantics(6)
def test_an_oversized_frame_is_rejected_when_its_header_arrives_alone(client: Client) -> None:
    assert client.feed(b"\x01\x00\x01\xff\xff\xff\xff") == []
    assert connection_close(client.feed(bytes(1))).reply_code == 501


@pytest.mark.semantics(6)
def test_the_largest_allowed_frame_is_accepted(client: Client) -> None:
    client.declare(1, "q")
    most = 131_072
    begin = method_frame(1, spec.BasicPublish("", "q")) + header_frame(1, most, PLAIN)
    assert client.feed(begin + frame(BODY, 1, bytes(most))) == []
    (got,) = client.send(1, spec.BasicGet("q"))
    assert got.body == bytes(most)


WRONG_ENDS = [
    (method_frame(1, spec.BasicGet("q"))[:-1], 1, "0,60,0,70,0,0,1,113,0"),
    (HEARTBEAT_FRAME[:-1], 8, ""),
    (frame(METHOD, 1, b"abc")[:-1], 1, '"abc"'),
]


@pytest.mark.semantics(6)
@pytest.mark.parametrize(("begin", "kind", "octets"), WRONG_ENDS)
def test_a_frame_without_an_end_marker_is_rejected(
    client: Client, begin: bytes, kind: int, octets: str
) -> None:
    close = connection_close(client.feed(begin + b"\x00" + b"x" * 20))
    assert close == spec.ConnectionClose(
        501,
        f"FRAME_ERROR - type {kind}, all octets = <<{octets}>>: {{invalid_frame_end_marker,0}}",
        0,
        0,
    )


@pytest.mark.semantics(6)
def test_a_publish_without_an_end_marker_is_rejected_and_not_published(client: Client) -> None:
    client.declare(1, "q")
    whole = publish_frames(1, b"body", key="q")
    ends = [at for at, byte in enumerate(whole) if byte == 0xCE]
    assert len(ends) == 3
    broker = client.server.broker
    for end in ends:
        other = Client(broker).open(1)  # type: ignore[arg-type]  # it is a broker
        damaged = whole[:end] + b"\xcd" + whole[end + 1 :]
        assert connection_close(other.feed(damaged + HEARTBEAT_FRAME)).reply_code == 501
    assert client.ask(1, spec.QueueDeclare("q", passive=True), spec.QueueDeclareOk)[1] == 0


@pytest.mark.semantics(6)
@pytest.mark.parametrize("kind", [0, 4, 5, 7, 9, 255])
def test_a_frame_of_an_unknown_type_is_rejected(client: Client, kind: int) -> None:
    close = connection_close(client.feed(frame(kind, 1, bytes(20))))
    assert close == spec.ConnectionClose(
        501,
        f"FRAME_ERROR - type {kind}, first 16 octets = <<{','.join(['0'] * 16)}>>: unknown_frame",
        0,
        0,
    )


@pytest.mark.semantics(6)
@pytest.mark.parametrize("payload", [b"", b"\x00", b"\x00\x14\x00"])
def test_a_method_frame_without_a_method_is_rejected(client: Client, payload: bytes) -> None:
    assert connection_close(client.feed(frame(METHOD, 1, payload))).reply_code == 501


@pytest.mark.semantics(6)
@pytest.mark.parametrize("length", [0, 11])
def test_a_truncated_content_header_is_rejected(client: Client, length: int) -> None:
    assert connection_close(client.feed(frame(HEADER, 1, bytes(length)))).reply_code == 501


@pytest.mark.semantics(6)
def test_a_heartbeat_on_a_channel_is_an_error(client: Client) -> None:
    close = connection_close(client.feed(frame(8, 1, b"")))
    assert close == spec.ConnectionClose(505, "UNEXPECTED_FRAME - type 8, all octets = <<>>", 0, 0)


def test_a_heartbeat_with_a_payload_is_rejected(client: Client) -> None:
    assert connection_close(client.feed(frame(8, 0, b"hello"))).reply_code == 501


@pytest.mark.parametrize(
    ("payload", "text"),
    [
        (b"", "type 1, all octets = <<>>"),
        (b"\x01\xff", "type 1, all octets = <<1,255>>"),
        (b'a"b\\', 'type 1, all octets = <<"a\\"b\\\\">>'),
        (bytes(17), "type 1, first 16 octets = <<0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0>>"),
    ],
)
def test_an_error_shows_the_first_octets_as_rabbitmq_does(payload: bytes, text: str) -> None:
    assert describe_frame(1, payload) == text
    assert describe_frame(1, payload, "why") == f"{text}: why"


# -- Input after an error


def test_after_an_error_everything_but_close_ok_is_ignored(client: Client) -> None:
    client.declare(1, "q")
    wrong = frame(9, 0, b"")
    after = publish_frames(1, b"m", key="q") + method_frame(1, spec.QueueDelete("q"))
    connection_close(client.feed(wrong + after))
    assert client.feed(after + frame(9, 0, b"") + b"half") == []
    assert client.server.state is CLOSING
    other = Client(client.server.broker).open(1)  # type: ignore[arg-type]  # it is a broker
    assert other.ask(1, spec.QueueDeclare("q", passive=True), spec.QueueDeclareOk)[1] == 0


def test_close_ok_is_read_in_the_next_chunk_after_a_malformed_frame(client: Client) -> None:
    connection_close(client.feed(frame(9, 0, b"")))
    assert client.send(0, spec.ConnectionCloseOk()) == []
    assert client.server.ending


def test_closing_the_connection_discards_the_rest_of_the_read(client: Client) -> None:
    client.declare(1, "q")
    piece = method_frame(0, spec.ConnectionClose()) + publish_frames(1, b"m", key="q") + b"half"
    (received,) = client.feed(piece)
    assert received.method == spec.ConnectionCloseOk()
    assert client.server.discarding
    assert client.feed(publish_frames(1, b"m", key="q")) == []


# -- The ack fast path


def test_acks_are_read_in_any_form(client: Client) -> None:
    client.declare(1, "q")
    client.feed(b"".join(publish_frames(1, b"m", key="q") for _ in range(6)))
    client.send(1, *[spec.BasicGet("q")] * 6)
    assert client.send(1, spec.BasicAck(1), spec.BasicAck(3, multiple=True)) == []
    bits_nobody_has = raw_method(1, 60, 80, struct.pack(">QB", 5, 0xFF))
    assert client.feed(bits_nobody_has) == []
    (close,) = client.feed(raw_method(1, 60, 80, struct.pack(">QB", 6, 0xFE)) * 2)
    assert close.method == spec.ChannelClose(
        406, "PRECONDITION_FAILED - unknown delivery tag 6", 60, 80
    )


def test_an_ack_of_the_wrong_length_is_rejected(client: Client) -> None:
    long = raw_method(1, 60, 80, struct.pack(">QB", 5, 0) + b"x")
    assert connection_close(client.feed(long)).reply_code == 501


@given(st.lists(st.tuples(st.integers(0, 13), st.integers(1, 9), st.booleans()), max_size=4))
def test_acks_in_one_read_settle_the_same_as_separate_acks(
    runs: list[tuple[int, int, bool]],
) -> None:
    acks = [spec.BasicAck(tag, all_) for first, n, all_ in runs for tag in range(first, first + n)]
    with Broker() as broker:
        together, alone = (Client(broker).open(1) for _ in range(2))
        for queue, client in (("one", together), ("other", alone)):
            client.declare(1, queue)
            client.send(1, spec.BasicConsume(queue))
            for _ in range(12):
                client.publish(1, b"x", key=queue)
        assert together.send(1, *acks) == [
            received for ack in acks for received in alone.send(1, ack)
        ]
        left = [list(client.server.channels[1].model._unacked) for client in (together, alone)]
        assert left[0] == left[1]
        check_invariants(broker)
