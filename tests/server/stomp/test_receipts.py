"""A STOMP receipt is sent only when its frame has taken effect, and its message is safe."""

import pytest

from minibroker.storage.commit import disk_space

from ...support.waiting import wait_until
from .stomp_pair import Stomp, encode, summary

PERSISTENT = {"destination": "q", "persistent": "true"}
BEGIN = encode("BEGIN", transaction="t")
IN_TRANSACTION = encode("SEND", transaction="t", **PERSISTENT)
WAITING = {
    "message": ([encode("SEND", receipt="a", **PERSISTENT)], ["a"]),
    "transient message behind it": (
        [encode("SEND", receipt="a", **PERSISTENT), encode("SEND", destination="q", receipt="b")],
        ["a", "b"],
    ),
    "commit": ([BEGIN, IN_TRANSACTION, encode("COMMIT", transaction="t", receipt="c")], ["c"]),
    "disconnect": (
        [encode("SEND", receipt="a", **PERSISTENT), encode("DISCONNECT", receipt="d")],
        ["a", "d"],
    ),
}


@pytest.mark.parametrize("case", WAITING)
def test_a_receipt_waits_for_the_disk(make_broker, tmp_path, case):
    broker, (frames, receipts) = make_broker(data=tmp_path), WAITING[case]
    client = Stomp(broker).connect()
    assert client.feed(b"".join(frames)) == []
    broker.sync()
    assert summary(client.read()) == receipts
    assert client.is_closed == (case == "disconnect")


@pytest.mark.parametrize("case", WAITING)
def test_a_rejected_message_gets_an_error_and_no_receipt(broker, case):
    client, limit = Stomp(broker).connect(), {"x-max-length": 0, "x-overflow": "reject-publish"}
    client.send("SEND", destination="q")
    channel = broker.connect().channel()
    channel.delete_queue("q")
    channel.declare_queue("q", durable=True, arguments=limit)
    assert summary(client.feed(b"".join(WAITING[case][0]))) == ["Message rejected"]
    assert client.is_closed


@pytest.mark.parametrize("in_transaction", [False, True])
def test_on_a_full_disk_each_message_waits_and_is_stored_once(
    make_broker, tmp_path, monkeypatch, in_transaction
):
    monkeypatch.setattr(disk_space, "CLAIM_DURATION", 0.01)  # in real time
    broker = make_broker(data=tmp_path, disk_limit="4MB")
    client, channel = Stomp(broker).connect(), broker.connect().channel()
    headers = {**PERSISTENT, "transaction": "t"} if in_transaction else PERSISTENT
    frames = [encode("SEND", bytes([each]) * 500_000, **headers) for each in range(12)]
    if in_transaction:
        frames = [BEGIN, *frames, encode("COMMIT", transaction="t")]
    client.feed(b"".join(frames) + encode("SEND", destination="/topic/a", receipt="last"))
    assert client.server.is_blocked
    received = []

    def consume():
        broker.sync()
        receipts = summary(client.read())
        while got := channel.get("q", no_ack=True):
            received.append(got.entry.message.body[0])
        return receipts == ["last"]

    wait_until(consume)
    assert received == list(range(12))


def test_an_ack_from_an_earlier_connection_settles_no_other_message(broker):
    first, second = Stomp(broker).connect(), Stomp(broker).connect()
    first.feed(encode("SEND", b"a", destination="q") + encode("SEND", b"b", destination="q"))
    subscribe = encode("SUBSCRIBE", id="s", destination="q", ack="client", prefetch_count=1)
    (old,), (new,) = first.feed(subscribe), second.feed(subscribe)
    assert summary(second.send("ACK", id=old.headers["ack"])) == ["Invalid header"]
    assert summary(second.send("ACK", id=new.headers["ack"], receipt="r")) == ["r"]


@pytest.mark.parametrize(
    ("headers", "warns"),
    [
        ({"persistent": "false"}, True),
        ({"persistent": "true"}, False),
        ({"persistent": "false", "exclusive": "true"}, False),
        ({"durable": "false"}, False),
    ],
)
def test_a_queue_that_is_exclusive_by_accident_causes_a_warning(broker, caplog, headers, warns):
    Stomp(broker).connect().send("SEND", destination="q", **headers)
    assert ("declared it exclusive" in caplog.text) == warns
