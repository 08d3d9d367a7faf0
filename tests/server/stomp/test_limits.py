"""No STOMP client can exhaust the broker's memory or keep it from serving the others."""

import pytest

from minibroker.server.protocol import DELIVERY_WINDOW
from minibroker.server.stomp import transactions
from minibroker.wire.stomp import MAX_HEAD_SIZE, MAX_HEADERS

from ...fuzz.cost import cost_of
from .stomp_pair import Stomp, encode, summary

MIB = 1 << 20
SEND = b"SEND\ndestination:q\n"


def ready(broker):
    return broker.vhosts["/"].queues["q"].message_count


def with_length(size):
    """Return a frame of exactly `size` bytes that has a `content-length`."""
    return SEND + b"content-length:%7d\n\n" % (size - 44) + bytes(size - 43)


def without_length(size):
    return (SEND + b"\n").ljust(size - 1, b"x") + b"\0"


AT_LIMIT = {
    "content-length": lambda extra: with_length(4 * MIB + extra),
    "terminated body": lambda extra: without_length(4 * MIB + extra),
    "header size": lambda extra: (SEND + b"a:").ljust(MAX_HEAD_SIZE - 2 + extra, b"x") + b"\n\n\0",
    "header count": lambda extra: SEND + b"a:\n" * (MAX_HEADERS - 1 + extra) + b"\n\0",
}


@pytest.mark.parametrize("what", AT_LIMIT)
@pytest.mark.parametrize("read_size", [50_000, 5 * MIB])
def test_a_frame_may_reach_a_limit_but_not_exceed_it(broker, what, read_size):
    client = Stomp(broker).connect()
    data = AT_LIMIT[what](0) + AT_LIMIT[what](1)
    reads = (data[at : at + read_size] for at in range(0, len(data), read_size))
    (error,) = [frame for each in reads for frame in client.feed(each)]
    assert b"the limit of" in error.body
    assert (ready(broker), client.is_closed) == (1, True)


def test_an_announced_size_is_refused_before_the_body_arrives(broker):
    client = Stomp(broker, stomp_max_frame_size=1000).connect()
    (error,) = client.feed(SEND + b"content-length:1000\n\n")
    assert b"1000 bytes (stomp.max_frame_size)" in error.body
    assert client.server.discarding  # a reset could make the client lose the error


@pytest.mark.parametrize("build", [with_length, without_length])
def test_a_slowly_sent_body_is_not_copied_at_each_read(broker, build):
    client, data = Stomp(broker).connect(), build(3 * MIB)
    client.feed(data[: 2 * MIB])
    client.feed(data[2 * MIB : 2 * MIB + 1])
    assert cost_of(client.server.receive, b"x").memory < 10_000


@pytest.mark.parametrize("build", [with_length, without_length])
def test_an_incomplete_frame_counts_towards_the_alarm_and_may_finish(make_broker, build):
    broker, data = make_broker(memory_limit=MIB), build(3 * MIB)
    first, second = Stomp(broker).connect(), Stomp(broker).connect()
    first.feed(data[:-1])
    second.feed(data[:-1])
    assert (first.server.reading, second.server.reading) == (True, False)
    first.feed(data[-1:])
    assert (ready(broker), broker._model.alarm.reserved) == (1, 0)
    broker.connect().channel().purge_queue("q")
    second.feed(data[-1:])
    assert (ready(broker), broker._model.alarm.reserved) == (1, 0)


def test_an_alarm_blocks_publishers_but_not_subscribers(make_broker):
    broker = make_broker(memory_limit=10_000)
    publisher, subscriber = Stomp(broker).connect(), Stomp(broker).connect()
    frames = [encode("SEND", bytes(20_000), destination="q", receipt=each) for each in "ab"]
    assert summary(publisher.feed(b"".join(frames))) == ["a"]
    assert not publisher.server.reading
    assert len(subscriber.send("SUBSCRIBE", destination="q")) == 1
    assert summary(publisher.read()) == ["b"]


@pytest.mark.parametrize(
    ("command", "size", "accepted"), [("SEND", 0, 9), ("SEND", 30_000, 3), ("BEGIN", 0, 9)]
)
def test_open_transactions_are_limited(make_broker, monkeypatch, command, size, accepted):
    monkeypatch.setattr(transactions, "MAX_FRAMES", 10)
    monkeypatch.setattr(transactions, "MAX_BYTES", 100_000)
    broker = make_broker(memory_limit=MIB)
    client = Stomp(broker).connect()

    def send(number):
        name = "t" if command == "SEND" else number
        return client.send(command, bytes(size), destination="q", transaction=name)

    for ending in ("COMMIT", "ABORT") * 5:  # finished transactions no longer count
        client.send("BEGIN", transaction="t")
        client.send("SEND", bytes(30_000), destination="/topic/a", transaction="t")
        assert client.send(ending, transaction="t") == []
    client.send("BEGIN", transaction="t")
    assert [send(number) for number in range(accepted)] == [[]] * accepted
    assert summary(send(accepted)) == ["Transaction too large"]
    assert (client.is_closed, broker._model.alarm.uncommitted) == (True, 0)


def test_a_transaction_counts_towards_the_memory_limit(make_broker):
    client = Stomp(make_broker(memory_limit=100_000)).connect()
    client.send("BEGIN", transaction="t")
    (error,) = client.feed(encode("SEND", bytes(10_000), destination="q", transaction="t") * 20)
    assert b"open transactions have reached their memory limit" in error.body


def test_a_subscriber_that_does_not_read_leaves_the_messages_to_the_others(broker):
    stalled, other, size = Stomp(broker).connect(), Stomp(broker).connect(), 10_000
    stalled.send("SUBSCRIBE", destination="q")
    other.feed(encode("SEND", bytes(size), destination="q") * 100)
    assert ready(broker) >= 99 - DELIVERY_WINDOW // size


@pytest.mark.parametrize("data", [b"?\n\n\0", encode("ABORT", transaction="t")])
def test_a_client_that_does_not_read_its_errors_is_no_longer_read(broker, monkeypatch, data):
    monkeypatch.setattr("minibroker.server.protocol.MAX_REPLY_BACKLOG", 1000)
    client = Stomp(broker).connect()
    client.server.receive(data * 50)
    assert not client.server.reading
    assert sum(len(client.read()) for _ in range(50)) == 50


@pytest.mark.parametrize(
    ("requested", "heartbeats", "is_dropped"),
    [("0,0", 0, False), ("0,2000", 6, False), ("2000,0", 0, True), ("3000,6000", 1, False)],
)
def test_each_direction_has_its_own_heartbeat(broker, clock, requested, heartbeats, is_dropped):
    client, received = Stomp(broker).connect(heart_beat=requested), []
    for _ in range(7):
        clock.advance(1)
        received += client.read()
    assert (len(received), client.server.aborted) == (heartbeats, is_dropped)
