"""Arbitrary AMQP 1.0 input gets a reply or closes the connection, and never crashes the broker."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker import Broker, ManualClock
from minibroker.wire.amqp1.frames import frame
from minibroker.wire.amqp1.records import RECORDS, Attach, Close, Transfer
from minibroker.wire.amqp1.sections import APPLICATION, DATA, section
from minibroker.wire.amqp1.values import Described, Symbol, UnsignedLong, encode
from minibroker.wire.typed_values import UnsignedInt

from ...support.counting import calls
from ...support.invariants import check_invariants
from .amqp1_pair import Client, condition

FIELDS = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(0, 3).map(UnsignedInt),
    st.sampled_from(["/queues/q", "/management", "/exchanges/amq.topic/a", "name"]),
    st.binary(max_size=3),
    st.just({}),
    st.just({Symbol("paired"): True}),
    st.builds(
        lambda code, items: Described(UnsignedLong(code), items),
        st.sampled_from([0x24, 0x25, 0x26, 0x27, 0x28, 0x29, 0x30]),
        st.lists(st.sampled_from([None, True, "/queues/q", "/management"]), max_size=5),
    ),
)
REQUESTS = st.builds(
    lambda code, items: encode(Described(UnsignedLong(code), items)),
    st.sampled_from([code for code in RECORDS if isinstance(code, int) and 0x11 <= code <= 0x17]),
    st.lists(FIELDS, max_size=14),
)
MESSAGES = st.sampled_from(
    [b"", section(DATA, b"1"), section(APPLICATION, {"a": 1}) + section(DATA, b""), b"\x00\x53"]
)


def connected(broker: Broker) -> Client:
    """Return a client with a sending link and a receiving link."""
    broker.connect().channel().declare_queue("q", durable=True)
    client = Client(broker).login()
    client.sender("/queues/q")
    client.receiver("/queues/q")
    client.publish(b"1")
    return client


@given(st.lists(st.tuples(REQUESTS, MESSAGES), max_size=8))
@settings(deadline=None, max_examples=50)
def test_arbitrary_records_are_answered_or_rejected(asked: list[tuple[bytes, bytes]]) -> None:
    with Broker(clock=ManualClock()) as broker:
        client = connected(broker)
        for record, message in asked:
            client.send(frame(0, record + message))
        client.server.lost()
        check_invariants(broker)


def test_a_number_that_does_not_fit_its_field_closes_the_connection(client: Client) -> None:
    client.send(frame(0, encode(Described(UnsignedLong(Attach.code), ["a", -1, False]))))
    assert condition(client.expect(Close).error) == "amqp:decode-error"


@given(st.data())
@settings(deadline=None, max_examples=40)
def test_a_mutated_byte_is_answered_or_rejected(data: st.DataObject) -> None:
    with Broker(clock=ManualClock()) as broker:
        client = connected(broker)
        whole = frame(
            0, b"\x00\x53\x14\xc0\x0b\x05\x43\x52\x01\xa0\x01a\x43\x42" + section(DATA, b"1")
        )
        at = data.draw(st.integers(0, len(whole) - 1))
        byte = data.draw(st.integers(0, 255))
        client.send(whole[:at] + bytes((byte,)) + whole[at + 1 :])
        client.server.lost()
        check_invariants(broker)


def test_a_frame_that_comes_byte_by_byte_is_joined_once(broker: Broker) -> None:
    client = connected(broker)
    client.received.clear()
    whole = frame(0, Transfer(0, 1, b"1", 0, True).encoded() + section(DATA, bytes(500)))

    def trickle() -> None:
        for byte in whole:
            client.server.receive(bytes((byte,)))

    assert calls(trickle).count("AMQP1Connection.consume") <= 3
    client.read()
    assert len(client.bodies()) == 1
