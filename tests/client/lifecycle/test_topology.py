"""Recording a connection's topology and replaying it after a reconnect."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from minibroker.wire.amqp.spec import (
    ExchangeBind,
    ExchangeDeclare,
    ExchangeDelete,
    ExchangeUnbind,
    QueueBind,
    QueueDeclare,
    QueueDeclareOk,
    QueueDelete,
    QueuePurge,
    QueueUnbind,
)
from minibroker_client.exceptions import ConnectionLost, NotFound
from minibroker_client.lifecycle.recovery import Rejections, Replay, restore_topology
from minibroker_client.lifecycle.topology import Topology
from minibroker_client.transport.steps import run

from ...support.counting import calls


def filled() -> Topology:
    topology = Topology()
    for method in (ExchangeDeclare("a", "topic"), ExchangeDeclare("b", "fanout")):
        topology.record(method)
    topology.record(QueueDeclare("q", auto_delete=True), QueueDeclareOk("q"))
    topology.record(QueueDeclare(), QueueDeclareOk("amq.gen-1"))
    for binding in (
        QueueBind("q", "a", "k", arguments={"x": [1]}),
        QueueBind("amq.gen-1", "a", "k"),
        ExchangeBind("b", "a"),
    ):
        topology.record(binding)
    return topology


def destinations(topology: Topology) -> list[str]:
    return [each[0] for each in topology.bindings]


def test_the_same_binding_is_recorded_once() -> None:
    topology = filled()
    topology.record(QueueBind("q", "a", "k", arguments={"x": [1]}))
    assert destinations(topology) == ["q", "amq.gen-1", "b"]


def test_passive_declarations_and_purges_are_not_recorded() -> None:
    topology = Topology()
    topology.record(ExchangeDeclare("a", passive=True))
    topology.record(QueueDeclare("q", passive=True), QueueDeclareOk("q"))
    topology.record(QueuePurge("q"))
    assert (topology.exchanges, topology.queues, topology.changes) == ({}, {}, 0)


def test_unbinding_removes_the_binding() -> None:
    topology = filled()
    topology.record(QueueUnbind("q", "a", "k", {"x": [1]}))
    topology.record(ExchangeUnbind("b", "a"))
    topology.record(ExchangeUnbind("amq.gen-1", "a", "k"))  # names a queue, not an exchange
    assert destinations(topology) == ["amq.gen-1"]


def test_a_binding_is_undone_with_its_arguments_in_any_order() -> None:
    topology = Topology()
    topology.record(QueueBind("q", "a", arguments={"x-match": "all", "kind": 1}))
    topology.record(QueueUnbind("q", "a", arguments={"kind": 1, "x-match": "all"}))
    assert not topology.bindings


def test_deleting_an_entity_removes_its_bindings() -> None:
    topology = filled()
    topology.record(QueueDelete("q"))
    topology.record(ExchangeDelete("b"))
    assert destinations(topology) == ["amq.gen-1"]
    topology.record(ExchangeDelete("a"))
    topology.record(ExchangeDelete("nowhere"))
    assert not topology.bindings
    assert list(topology.queues) == ["amq.gen-1"]


class Name(str):
    """A string whose comparisons are Python calls, so that they can be counted."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        return str(self) == other


@pytest.mark.parametrize("method", [QueueDelete(Name("q")), ExchangeDelete(Name("a"))])
def test_deleting_does_not_scan_unrelated_bindings(method: Any) -> None:
    few, many = filled(), filled()
    for number in range(100):
        many.record(QueueBind(f"other {number}", "c"))
    assert calls(lambda: many.record(method)) == calls(lambda: few.record(method))


def test_a_queue_that_gets_another_name_keeps_its_bindings() -> None:
    topology = filled()
    topology.rename("amq.gen-1", "amq.gen-2")
    assert destinations(topology) == ["q", "b", "amq.gen-2"]
    assert topology.queues["amq.gen-2"] == QueueDeclare()


def test_without_channels_or_declarations_there_is_nothing_to_do() -> None:
    run(restore_topology(Topology(), None))


def test_a_connection_error_aborts_the_restore() -> None:
    topology = Topology()
    topology.record(QueueDeclare("q"), QueueDeclareOk("q"))

    def lost(_: object) -> None:
        raise ConnectionLost("again")

    raw = SimpleNamespace(call=lost, close=lambda: None)
    with pytest.raises(ConnectionLost):
        run(restore_topology(topology, SimpleNamespace(channel=lambda _: raw)))


def test_a_rejected_binding_does_not_prevent_restoring_the_next() -> None:
    topology = Topology()
    topology.record(QueueBind("q", "gone"))
    topology.record(QueueBind("q", "there"))
    bound: list[str] = []
    opened: list[int] = []

    def call(method: QueueBind) -> None:
        if method.exchange == "gone":
            raise NotFound("no exchange")
        bound.append(method.exchange)

    def channel(_: object) -> Any:
        opened.append(1)
        return SimpleNamespace(call=call, close=lambda: None)

    run(restore_topology(topology, SimpleNamespace(channel=channel)))
    assert bound == ["there"]
    assert len(opened) == 2


def test_a_binding_to_an_exchange_that_has_vanished_is_removed_before_it_is_repeated() -> None:
    topology, made = Topology(), []
    exchange, binding = ExchangeDeclare("e", auto_delete=True), QueueBind("q", "e")
    topology.record(exchange)
    topology.record(binding)

    def call(method: Any) -> None:
        if isinstance(method, ExchangeDeclare) and method.passive:
            raise NotFound("no exchange")
        made.append(method)

    source = SimpleNamespace(channel=lambda _: SimpleNamespace(call=call, close=lambda: None))
    run(Replay(topology, source, [SimpleNamespace(queue="q")], Rejections()).restore_consumed())
    assert made == [exchange, QueueUnbind("q", "e"), exchange, binding]
