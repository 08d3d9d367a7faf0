"""The observer, which inspects a broker's queues from outside the programs."""

from __future__ import annotations

from time import monotonic

import pytest

from minibroker import Broker
from minibroker.testing.differential.client import Client, wait_for
from minibroker.testing.differential.observer import Observer
from minibroker.testing.differential.program import Operation, Symbols
from minibroker.testing.differential.raw_connection import Address, CannotConnect, RawConnection
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.properties import Properties


def declare(link: RawConnection, queue: str, *, exclusive: bool = False) -> None:
    link.send(1, spec.ChannelOpen())
    link.send(1, spec.QueueDeclare(queue, exclusive=exclusive))
    link.publish(1, spec.BasicPublish("", queue), encode_properties(Properties()), b"1")
    link.send(1, spec.ChannelClose())
    while not any(
        isinstance(each.method, spec.ChannelCloseOk) for each in link.receive(monotonic() + 10)
    ):
        pass


def test_exclusive_queue_is_counted_through_its_own_connection(
    address: Address, observer: Observer
) -> None:
    clients = [Client(address, Symbols("p")) for _ in range(3)]
    clients[1].connection, clients[2].connection = RawConnection(address), RawConnection(address)
    declare(clients[2].connection, "mine", exclusive=True)
    declare(clients[1].connection, "every")
    queues = ["every", "mine", "none"]
    expected = {"every": (1, 0), "mine": (1, 0), "none": None}
    assert observer.counts(queues, clients) == expected
    assert observer.counts(queues, clients) == expected
    assert observer.counts(["mine"], clients[:2]) == {}, "only the owner can inspect the queue"
    for client in clients:
        client.perform(Operation(0, 0, "connection.drop"))


def test_a_queue_is_emptied_and_deleted(
    address: Address, observer: Observer, link: RawConnection
) -> None:
    declare(link, "q")
    assert [each["method"] for each in observer.drain("q")] == ["basic.get-ok", "basic.get-empty"]
    observer.clean(["q"], ["none"])
    assert [each["method"] for each in observer.drain("q")] == ["channel.close"]
    assert observer.exists("amq.topic")
    assert not observer.exists("none")


def test_quorum_barrier_waits_for_the_log_and_is_deleted(address: Address) -> None:
    observer = Observer(address, "token")
    observer.settle_quorum()
    observer.settle_quorum()
    assert observer.counts(["token-barrier"], []) == {"token-barrier": (1, 0)}
    observer.close()
    after = Observer(address, "other")
    assert after.counts(["token-barrier"], []) == {"token-barrier": None}
    after.close()


def test_observer_reconnects_after_the_broker_closes_the_connection(
    address: Address, observer: Observer
) -> None:
    declared = spec.ExchangeDeclare("e", "nonsense")
    assert isinstance(observer._call(declared).method, spec.ConnectionClose)
    assert observer.exists("amq.topic")


def test_observer_reconnects_after_a_timeout(
    address: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    observer = Observer(address, "token")
    observer._client.connect().close()
    with monkeypatch.context() as patch:
        patch.setattr("minibroker.testing.differential.client.TIMEOUT", 0.01)
        events = list(observer.drain("q"))
    assert events == [
        {
            "method": "connection.close",
            "reply_code": 0,
            "reply_text": "no answer",
            "failed": "0.0",
        }
    ]
    assert observer.exists("amq.topic")
    observer.close()


def test_unreachable_broker_raises_cannot_connect() -> None:
    with Broker() as broker, broker.listen("127.0.0.1", 0) as server:
        observer = Observer(Address.parse(server.url), "token")
        server.close(0)
        with pytest.raises(CannotConnect, match="refused"):
            observer.exists("amq.topic")


# -- Counts


def test_counts_continue_after_a_missing_queue(address: Address, observer: Observer) -> None:
    client = Client(address, Symbols("p"))
    client.perform(Operation(0, 1, "queue.declare", {"queue": "here"}))
    client.perform(Operation(0, 1, "queue.declare", {"queue": "mine", "exclusive": True}))
    client.perform(Operation(0, 1, "basic.publish", {"routing_key": "here"}))
    client.perform(Operation(0, 1, "basic.consume", {"queue": "mine"}))
    wait_for([client], 10)
    counts = observer.counts(["none", "here", "gone", "mine"], [client])
    assert counts == {"none": None, "here": (1, 0), "gone": None, "mine": (0, 1)}
    assert observer.counts(["mine", "here"], []) == {"here": (1, 0)}
    client.perform(Operation(0, 0, "connection.drop"))


def test_end_of_the_connection_is_the_last_event(address: Address) -> None:
    client = Client(address, Symbols("p"))
    client.connect()
    methods = [spec.QueueDeclare("q"), spec.ExchangeDeclare("e", "nonsense"), spec.QueuePurge("q")]
    answers = [type(each.method) for each in client.call(methods)]
    assert answers == [spec.QueueDeclareOk, spec.ConnectionClose]
    assert not client.busy
    assert client.call(methods) == []
