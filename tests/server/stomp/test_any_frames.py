"""Arbitrary STOMP input gets a reply or closes the connection, however it is split into reads."""

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker import Broker, ManualClock, Properties
from minibroker.wire import stomp

from ...support.invariants import check_invariants
from .stomp_pair import Stomp, encode

COMMANDS = ["SEND"] * 3 + ["SUBSCRIBE", "UNSUBSCRIBE", "ACK", "NACK", "BEGIN", "COMMIT", "ABORT"]
DESTINATIONS = st.sampled_from([
    "q", "/queue/q", "/amq/queue/q", "/topic/a", "/topic/#", "/exchange/amq.fanout",
    "/temp-queue/t", "/reply-queue/q", "/queue/amq.x", "/amq/queue/amq.rabbitmq.reply-to", "/", "",
    "/exchange/x/y", "/topic/\udcff", "é" * 128,
])  # fmt: skip
NAMES = st.sampled_from([
    "id", "ack", "transaction", "receipt", "durable", "persistent", "exclusive", "auto-delete",
    "prefetch-count", "priority", "timestamp", "expiration", "reply-to", "user-id", "type", "CC",
    "x-death", "x-delay", "x-expires", "x-max-length", "x-max-priority", "x-message-ttl",
    "x-max-age", "x-priority", "x-queue-name", "x-queue-type", "x-dead-letter-exchange",
    "x-dead-letter-routing-key", "x-stream-offset", "x-stream-filter", "", "\udcff", "n" * 256,
])  # fmt: skip
VALUES = DESTINATIONS | st.sampled_from([
    "true", "false", "0", "1", "-1", "256", str(2**63 - 1), "9" * 5000, "client", "stream",
    "quorum", "offset=1", f"timestamp={2**62}", "amq.rabbitmq.reply-to", "a:\n\\",
])  # fmt: skip
FRAMES = st.builds(
    lambda command, destination, headers: stomp.frame(
        command, [("destination", destination), *headers], b"x"
    ),
    st.sampled_from(COMMANDS),
    DESTINATIONS,
    st.lists(st.tuples(NAMES, VALUES), max_size=3),
)
SESSION = b"".join([
    encode("CONNECT", accept_version="1.2", heart_beat="0,0", login="guest", passcode="guest"),
    encode("SUBSCRIBE", id="s", destination="/queue/q", ack="client", receipt="1"),
    b"\r\nSEND\r\ndestination:q\r\na\\cb:c\\nd\r\n\r\nbody\0",
    encode("BEGIN", transaction="t"),
    encode("SEND", b"a\0b", destination="q", transaction="t", priority=1, receipt="2"),
    encode("COMMIT", transaction="t"),
    encode("DISCONNECT", receipt="3"),
])  # fmt: skip
EDITS = st.tuples(
    st.integers(0, len(SESSION)),
    st.integers(0, 3),
    st.sampled_from([b"", b"\0", b"\n", b"\r", b"\\", b":", b"9", b"\xff"]),
)
TIERS = pytest.mark.parametrize(
    "examples", [25, pytest.param(3000, marks=pytest.mark.full)], ids=["quick", "long"]
)


@TIERS
def test_arbitrary_headers_are_accepted_or_rejected(examples):
    @given(st.lists(FRAMES, max_size=6))
    @settings(deadline=None, max_examples=examples)
    def check(frames):
        with Broker(clock=ManualClock(), history=10) as broker:
            sender, reader = Stomp(broker).connect(), Stomp(broker).connect()
            reader.send("SUBSCRIBE", destination="/topic/#")
            for each in frames:
                if sender.is_closed:
                    sender = Stomp(broker).connect()
                sender.feed(each)
            assert {each.command for each in reader.read()} <= {"MESSAGE"}
            sender.server.lost()
            check_invariants(broker)

    check()


def output_for(reads):
    """Return the frames that answer the reads, in any order, and whether the connection closed."""
    with Broker(clock=ManualClock()) as broker:
        client = Stomp(broker)
        frames = [frame for each in reads for frame in client.feed(each)]
        check_invariants(broker)
    return sorted(re.sub(r"session-[\w-]+", "", repr(each)) for each in frames), client.is_closed


@TIERS
def test_a_damaged_session_has_the_same_result_in_any_reads(examples):
    @given(st.lists(EDITS, max_size=3), st.sampled_from([1, 2, 7, 50]))
    @settings(deadline=None, max_examples=examples)
    def check(edits, size):
        data = SESSION
        for at, length, replacement in edits:
            data = data[:at] + replacement + data[at + length :]
        reads = [data[at : at + size] for at in range(0, len(data), size)]
        assert output_for(reads) == output_for([data])

    check()


@pytest.mark.parametrize("text", ["a:b", "\nlogin:x\n\n", "\\n", "\r", "é", "\udcff"])
def test_header_text_arrives_unchanged(make_broker, text):
    client = Stomp(make_broker()).connect()
    name = text.replace("\udcff", "s")
    client.send("SUBSCRIBE", id=name, destination="q", ack="client")
    (message,) = client.send("SEND", destination="q", note=text)
    assert (message.headers["subscription"], message.headers["note"]) == (name, text)
    assert client.send("ACK", id=message.headers["ack"], receipt=text) == [
        ("RECEIPT", {"receipt-id": text}, b"")
    ]


def test_an_amqp_publisher_cannot_break_a_subscribers_frames(make_broker):
    broker = make_broker()
    client = Stomp(broker).connect()
    client.send("SUBSCRIBE", destination="/topic/#")
    headers = {"nul": "a\0b", "content-length": "0", "kept": "1"}
    broker.connect().channel().publish("amq.topic", "a\0\n:\\", b"x", Properties(headers=headers))
    (message,) = client.read()
    assert (message.headers["destination"], message.body) == ("/topic/a%00%0A:\\", b"x")
    assert message.headers.keys() & {"nul", "kept"} == {"kept"}


def test_a_subscription_id_must_be_text_because_the_http_api_lists_it(make_broker):
    (error,) = Stomp(make_broker()).connect().send("SUBSCRIBE", id="\udcff", destination="q")
    assert b"must be UTF-8" in error.body
