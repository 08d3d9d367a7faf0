"""The topology that results from a sequence of events."""

from __future__ import annotations

from minibroker.recording import Topology
from minibroker.recording.events import (
    Bound,
    Closed,
    ExchangeDeclared,
    ExchangeDeleted,
    Origin,
    QueueDeclared,
    QueueDeleted,
    Unbound,
)

from .samples import CLIENT, published

EXCHANGE = ExchangeDeclared(*CLIENT, "e", "topic", True, False, False, {}, False)
QUEUE = QueueDeclared(*CLIENT, "q", True, False, False, {}, False, False)
TO_QUEUE = Bound(*CLIENT, "e", "q", True, "k", {})
TO_EXCHANGE = Bound(*CLIENT, "f", "e", False, "k", {})
ALL = [EXCHANGE, QUEUE, TO_QUEUE, TO_EXCHANGE]


def topology_after(*events: object, forget: bool = True) -> Topology:
    topology = Topology(forget=forget)
    for event in (*ALL, *events):
        topology.take(event)  # type: ignore[arg-type]  # events
    return topology


def test_declarations_and_bindings_are_tracked() -> None:
    declared = topology_after(published()).vhosts["/"]
    assert declared.exchanges == {"e": EXCHANGE}
    assert declared.queues == {"q": QUEUE}
    assert list(declared.bindings.values()) == [TO_QUEUE, TO_EXCHANGE]


def test_virtual_hosts_are_separate() -> None:
    other_vhost: Origin = (1, 2, "client", 0.0, "other")
    topology = topology_after(
        QueueDeclared(*other_vhost, "r", True, False, False, {}, False, False)
    )
    assert list(topology.vhosts["other"].queues) == ["r"]
    assert list(topology.vhosts["/"].queues) == ["q"]


def test_passive_declarations_are_ignored() -> None:
    topology = topology_after(QueueDeclared(*CLIENT, "r", True, False, False, {}, True, False))
    assert list(topology.vhosts["/"].queues) == ["q"]


def test_deletion_removes_the_object_and_its_bindings() -> None:
    declared = topology_after(QueueDeleted(*CLIENT, "q")).vhosts["/"]
    assert declared.queues == {}
    assert list(declared.bindings.values()) == [TO_EXCHANGE]
    declared = topology_after(ExchangeDeleted(*CLIENT, "e")).vhosts["/"]
    assert declared.exchanges == {}
    assert declared.bindings == {}
    declared = topology_after(Unbound(*CLIENT, "e", "q", True, "k", {})).vhosts["/"]
    assert list(declared.bindings.values()) == [TO_EXCHANGE]


def test_a_binding_with_other_arguments_is_another_one() -> None:
    other = Bound(*CLIENT, "e", "q", True, "k", {"x": 1})
    declared = topology_after(other, other, Unbound(*CLIENT, "e", "q", True, "k", {})).vhosts["/"]
    assert list(declared.bindings.values()) == [TO_EXCHANGE, other]


def test_exclusive_queue_is_removed_only_with_its_own_connection() -> None:
    own = QueueDeclared(*CLIENT, "own", False, True, False, {}, False, False)
    other: Origin = (2, 0, "client", 0.0, "/")
    assert "own" in topology_after(own, Closed(*other, 200, "")).vhosts["/"].queues
    channel: Origin = (1, 2, "client", 0.0, "/")
    assert "own" in topology_after(own, Closed(*channel, 200, "")).vhosts["/"].queues
    connection: Origin = (1, 0, "client", 0.0, "/")
    assert list(topology_after(own, Closed(*connection, 200, "")).vhosts["/"].queues) == ["q"]


def test_deletions_are_ignored_without_forget() -> None:
    deleted = (QueueDeleted(*CLIENT, "q"), ExchangeDeleted(*CLIENT, "e"))
    declared = topology_after(*deleted, forget=False).vhosts["/"]
    assert (list(declared.exchanges), list(declared.queues)) == (["e"], ["q"])
    assert len(declared.bindings) == 2


def test_redeclaration_with_different_settings_is_reported() -> None:
    other = QueueDeclared(*CLIENT, "q", False, False, False, {}, False, False)
    exchange = ExchangeDeclared(*CLIENT, "e", "topic", True, False, False, {"x": 1}, False)
    topology = topology_after(QUEUE, EXCHANGE, other, exchange)
    assert topology.changed == [other, exchange]
    assert topology.vhosts["/"].queues == {"q": QUEUE}


def test_the_order_of_arguments_does_not_matter() -> None:
    one, other = {"a": 1, "b": 2}, {"b": 2, "a": 1}
    topology = topology_after(
        QueueDeclared(*CLIENT, "r", False, False, False, one, False, False),
        QueueDeclared(*CLIENT, "r", False, False, False, other, False, False),
        Bound(*CLIENT, "e", "r", True, "", one),
        Unbound(*CLIENT, "e", "r", True, "", other),
    )
    assert topology.changed == []
    assert list(topology.vhosts["/"].bindings.values()) == [TO_QUEUE, TO_EXCHANGE]
