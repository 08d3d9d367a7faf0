"""Declarations made by one client reach other clients through the backend's topology store."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.model.message import Message
from minibroker.wire.amqp.spec import (
    ExchangeBind,
    ExchangeDeclare,
    ExchangeDelete,
    ExchangeUnbind,
    QueueBind,
    QueueDeclare,
    QueueDelete,
    QueueUnbind,
)
from minibroker.wire.properties import PLAIN
from minibroker_client import exceptions
from minibroker_client.remote.remote_connection import TOPOLOGY_REFRESH_INTERVAL
from minibroker_client.remote.topology import entity_key

from ...support.counting import calls
from .fake import FEATURES

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import Clock, FakeBackend, FakeSide

    Opened = Callable[..., FakeSide]

AGEING = replace(FEATURES, refresh=5.0)


def bound(side: FakeSide, exchange: str = "e", queue: str = "q") -> None:
    side.channel.call(ExchangeDeclare(exchange, "fanout"))
    side.channel.call(QueueDeclare(queue))
    side.channel.call(QueueBind(queue, exchange))


def send(side: FakeSide, exchange: str = "e", body: bytes = b"hello", key: str = "") -> None:
    side.channel.publish(exchange, key, body, side.channel.properties({}))


def read(side: FakeSide) -> None:
    side.remote.refresh(force=True)


def test_another_clients_declarations_are_visible(opened: Opened) -> None:
    other, side = opened(), opened()
    bound(other)
    read(side)
    assert set(side.remote.vhost.queues) == {"q"}
    assert "e" in side.remote.vhost.exchanges
    side.driver.calls.clear()
    send(side)
    assert side.driver.system.bodies("q") == [b"hello"]


def test_another_clients_deletions_are_visible(opened: Opened) -> None:
    other, side = opened(), opened()
    bound(other)
    read(side)
    other.channel.call(QueueUnbind("q", "e"))
    read(side)
    send(side)
    assert side.driver.system.bodies("q") == []
    other.channel.call(QueueDelete("q"))
    other.channel.call(ExchangeDelete("e"))
    read(side)
    assert side.remote.vhost.queues == {}
    assert "e" not in side.remote.vhost.exchanges


def test_loading_the_topology_writes_nothing(opened: Opened) -> None:
    other, side = opened(), opened()
    bound(other)
    read(side)
    other.channel.call(QueueDelete("q"))
    read(side)
    assert side.driver.taken("add", "remove", "declare", "delete") == []


def test_a_queue_deleted_by_another_client_cancels_its_consumers(opened: Opened) -> None:
    other, side = opened(), opened()
    other.channel.call(QueueDeclare("q"))
    tag = side.consume()
    other.channel.call(QueueDelete("q"))
    read(side)
    side.drain_all()
    assert side.cancelled == [tag]


def test_the_second_of_two_conflicting_concurrent_queue_declarations_fails(
    opened: Opened,
) -> None:
    first, second = opened(), opened()
    second.driver.before["add"] = lambda: first.channel.call(QueueDeclare("q", durable=True))
    with pytest.raises(exceptions.PreconditionFailed, match="inequivalent arg 'durable'"):
        second.channel.call(QueueDeclare("q", durable=False))
    assert second.remote.vhost.queues["q"].declaration.durable


def test_two_equivalent_concurrent_queue_declarations_both_succeed(opened: Opened) -> None:
    first, second = opened(), opened()
    second.driver.before["add"] = lambda: first.channel.call(QueueDeclare("q", durable=True))
    second.channel.call(QueueDeclare("q", durable=True))
    second.publish("q")
    first.consume()
    assert first.drain_all() == [b"hello"]


def test_the_second_of_two_conflicting_concurrent_exchange_declarations_fails(
    opened: Opened,
) -> None:
    first, second = opened(), opened()
    second.driver.before["add"] = lambda: first.channel.call(ExchangeDeclare("e", "topic"))
    with pytest.raises(exceptions.PreconditionFailed, match="inequivalent arg 'type'"):
        second.channel.call(ExchangeDeclare("e", "direct"))
    assert second.remote.vhost.exchanges["e"].type == "topic"


def test_a_delayed_exchange_declared_first_by_another_client_delays_in_the_backend(
    opened: Opened,
) -> None:
    first, second = opened(), opened()
    delayed = {"x-delayed-type": "fanout"}
    second.driver.before["add"] = lambda: first.channel.call(
        ExchangeDeclare("e", "x-delayed-message", arguments=delayed)
    )
    with pytest.raises(exceptions.PreconditionFailed):
        second.channel.call(ExchangeDeclare("e", "direct"))
    first.channel.call(QueueDeclare("q"))
    first.channel.call(QueueBind("q", "e"))
    read(second)
    channel = second.another()
    channel.publish("e", "", b"later", channel.properties({"headers": {"x-delay": 5000}}))
    [kept] = second.driver.system.queues["q"]
    assert kept.outgoing.delay == 5000


def test_a_delayed_message_goes_to_the_backend_with_its_delay(
    side: FakeSide, system: FakeBackend
) -> None:
    side.channel.call(
        ExchangeDeclare("e", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    )
    side.channel.call(QueueBind("q", "e"))
    for headers in ({"x-delay": 700}, {}):
        side.channel.publish("e", "", b"x", side.channel.properties({"headers": headers}))
    assert [each.outgoing.delay for each in system.queues["q"]] == [700, 0]
    assert system.queues["q"][0].outgoing.message.headers["x-delay"] == -700


def test_another_clients_exclusive_queue_is_locked(opened: Opened) -> None:
    owner, side = opened(), opened()
    owner.channel.call(QueueDeclare("mine", exclusive=True))
    attempts: list[Callable[[Any], object]] = [
        lambda channel: channel.consume("mine", side.deliveries.append),
        lambda channel: channel.call(QueueDeclare("mine", exclusive=True)),
        lambda channel: channel.call(QueueDelete("mine")).message_count,
    ]
    for attempt in attempts:
        with pytest.raises(exceptions.ResourceLocked):
            attempt(side.another())
    side.publish("mine")
    owner.consume("mine")
    assert owner.drain_all() == [b"hello"]


def test_the_second_of_two_concurrent_exclusive_declarations_fails(
    opened: Opened,
) -> None:
    first, second = opened(), opened()
    second.driver.before["add"] = lambda: first.channel.call(QueueDeclare("q", exclusive=True))
    with pytest.raises(exceptions.ResourceLocked):
        second.channel.call(QueueDeclare("q", exclusive=True))
    second.connection.close()
    assert entity_key("q", "q") in first.driver.system.topology_entries


def test_exclusive_queues_are_deleted_with_their_connection(opened: Opened) -> None:
    owner, side = opened(), opened()
    owner.channel.call(QueueDeclare("mine", exclusive=True))
    read(side)
    owner.connection.close()
    assert owner.driver.taken("delete") == [("delete", "mine")]
    assert side.driver.system.topology_entries == {}
    read(side)
    assert side.remote.vhost.queues == {}


@pytest.mark.parametrize("what", ["exchange", "queue"])
def test_binding_entries_are_removed_with_their_exchange_or_queue(
    side: FakeSide, what: str
) -> None:
    facts = side.driver.system.topology_entries
    bound(side)
    assert len(facts) == 3
    if what == "exchange":
        side.channel.call(ExchangeDelete("e"))
        assert list(facts) == [entity_key("q", "q")]
    else:
        side.channel.call(QueueDelete("q"))
        assert list(facts) == [entity_key("e", "e")]


def test_an_auto_delete_exchange_is_removed_from_the_backend_with_its_last_binding(
    side: FakeSide,
) -> None:
    side.channel.call(ExchangeDeclare("e", "fanout", auto_delete=True))
    side.channel.call(QueueBind("q", "e"))
    side.channel.call(QueueUnbind("q", "e"))
    assert list(side.driver.system.topology_entries) == [entity_key("q", "q")]
    assert "e" not in side.remote.vhost.exchanges


def test_an_auto_delete_exchange_stays_if_another_client_replaced_its_binding(
    opened: Opened,
) -> None:
    other, side = opened(), opened()
    other.channel.call(ExchangeDeclare("e", "direct", auto_delete=True))
    other.channel.call(QueueDeclare("q"))
    other.channel.call(QueueBind("q", "e", "old"))
    read(side)
    other.channel.call(QueueBind("q", "e", "new"))
    other.channel.call(QueueUnbind("q", "e", "old"))
    read(side)
    send(side, key="new")
    assert side.driver.system.bodies("q") == [b"hello"]


def test_a_queue_recreated_by_another_client_is_bound_as_before(opened: Opened) -> None:
    other, side = opened(), opened()
    bound(other)
    read(side)
    other.channel.call(QueueDelete("q"))
    other.channel.call(QueueDeclare("q", durable=True))
    other.channel.call(QueueBind("q", "e"))
    read(side)
    assert side.remote.vhost.queues["q"].declaration.durable
    send(side)
    assert side.driver.system.bodies("q") == [b"hello"]


def test_exchange_bindings_are_topology_entries_too(opened: Opened) -> None:
    other, side = opened(), opened()
    bound(other)
    other.channel.call(ExchangeDeclare("first", "topic"))
    other.channel.call(ExchangeBind("e", "first", "a.*"))
    read(side)
    send(side, "first", key="a.b")
    other.channel.call(ExchangeUnbind("e", "first", "a.*"))
    read(side)
    send(side, "first", key="a.c")
    assert side.driver.system.bodies("q") == [b"hello"]


@pytest.mark.parametrize(
    ("kind", "key", "arguments"),
    [("x-consistent-hash", "no number", {}), ("headers", "", {"x-match": "some"})],
)
def test_a_rejected_binding_leaves_no_entry(
    side: FakeSide, kind: str, key: str, arguments: dict[str, Any]
) -> None:
    side.channel.call(ExchangeDeclare("e", kind))
    before = dict(side.driver.system.topology_entries)
    with pytest.raises(exceptions.PreconditionFailed):
        side.channel.call(QueueBind("q", "e", key, arguments=arguments))
    assert side.driver.system.topology_entries == before


def test_a_rejected_exchange_leaves_no_entry(side: FakeSide) -> None:
    before = dict(side.driver.system.topology_entries)
    with pytest.raises(exceptions.PreconditionFailed, match="x-delayed-type"):
        side.channel.call(ExchangeDeclare("e", "x-delayed-message", arguments={}))
    assert side.driver.system.topology_entries == before


def test_a_queue_is_registered_with_the_driver_before_it_is_used(opened: Opened) -> None:
    other = opened()
    other.channel.call(QueueDeclare("q", arguments={"x-max-priority": 3}))
    assert other.driver.taken("register_queue", "declare") == [
        ("register_queue", "q"),
        ("declare", "q"),
    ]
    side = opened()
    assert side.driver.taken("register_queue", "declare") == [("register_queue", "q")]
    queue: Any = side.remote.vhost.queues["q"]
    assert queue.declaration.arguments == {"x-max-priority": 3}


def test_forget_is_called_for_queues_deleted_by_another_client(opened: Opened) -> None:
    other, side = (opened(replace(FEATURES, priority=False)) for _ in range(2))
    driver: Any = side.driver
    driver.forget = lambda queue: driver.calls.append(("forget", queue))
    other.channel.call(QueueDeclare("q", arguments={"x-max-priority": 1}))
    read(side)
    other.channel.call(QueueDelete("q"))
    read(side)
    assert driver.taken("forget") == [("forget", "q"), ("forget", "q.p1")]


def test_a_queue_that_turns_out_to_be_deleted_while_it_is_counted_is_empty(
    confirming: FakeSide, opened: Opened
) -> None:
    queue = confirming.remote.vhost.queues["q"]
    confirming.publish("q")
    opened().channel.call(QueueDelete("q"))
    assert queue.message_count == 0
    assert confirming.driver.taken("size") == []


def test_a_consumer_refreshes_the_topology_periodically(side: FakeSide, clock: Clock) -> None:
    side.consume()
    side.drain_all()
    side.driver.calls.clear()
    side.drain_all()
    clock.seconds += TOPOLOGY_REFRESH_INTERVAL - 0.1
    side.drain_all()
    assert side.driver.taken("version") == []
    clock.seconds += 0.1
    side.drain_all()
    side.drain_all()
    assert side.driver.taken("version") == [("version",)]


def test_the_topology_is_loaded_only_when_its_version_changed(
    side: FakeSide, opened: Opened
) -> None:
    side.remote.refresh(force=True)
    side.driver.calls.clear()
    side.remote.refresh(force=True)
    assert side.driver.taken("version", "load") == [("version",)]
    opened().channel.call(QueueDeclare("another"))
    side.remote.refresh(force=True)
    assert side.driver.taken("version", "load") == [("version",), ("load",)]


def test_a_topology_without_a_version_is_loaded_each_time(
    side: FakeSide, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(side.driver, "version", lambda: None)
    side.remote.refresh(force=True)
    side.remote.refresh(force=True)
    assert side.driver.taken("load") == [("load",), ("load",)]


def test_a_publisher_refreshes_periodically_if_put_reports_no_version(
    opened: Opened, clock: Clock
) -> None:
    other, side = opened(AGEING), opened(AGEING)
    side.driver.tells = other.driver.tells = False
    other.channel.call(ExchangeDeclare("e", "fanout"))
    other.channel.call(QueueDeclare("q"))
    other.channel.call(QueueDeclare("late"))
    other.channel.call(QueueBind("q", "e"))
    record = side.channel.properties({})
    side.channel.publish("e", "", b"1", record)
    other.channel.call(QueueBind("late", "e"))
    side.channel.publish("e", "", b"2", record)
    clock.seconds += 5
    side.channel.publish("e", "", b"3", record)
    assert side.driver.system.bodies("q") == [b"1", b"2", b"3"]
    assert side.driver.system.bodies("late") == [b"3"]


def test_looking_up_routes_has_no_side_effects(side: FakeSide) -> None:
    side.channel.call(
        ExchangeDeclare("e", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    )
    side.driver.calls.clear()
    queue = side.remote.vhost.queues["q"]
    assert side.remote.routes(Message("", "q", PLAIN, b"")) == (queue,)
    assert side.remote.routes(Message("", "nowhere", PLAIN, b"")) == ()
    assert side.remote.routes(Message("not there", "q", PLAIN, b"")) == ()
    assert side.driver.calls == []
    assert side.remote.pending_puts == []


def test_a_queue_just_declared_by_another_client_is_found(opened: Opened) -> None:
    other, side = opened(), opened()
    other.channel.call(QueueDeclare("q"))
    other.publish("q", b"1")
    other.publish("q", b"2")
    got = side.channel.get("q")
    assert got is not None
    assert got.delivery.message.body == b"1"
    third = opened()
    third.consume("q")
    assert third.drain_all() == [b"2"]


def test_declaring_refreshes_the_topology_first(
    opened: Opened,
) -> None:
    other, side = opened(), opened()
    other.channel.call(QueueDeclare("q", durable=True))
    with pytest.raises(exceptions.PreconditionFailed, match="inequivalent arg 'durable'"):
        side.channel.call(QueueDeclare("q"))
    assert side.driver.taken("add") == []


def test_a_client_does_not_reload_after_its_own_changes(side: FakeSide) -> None:
    bound(side, "e", "mine")
    side.channel.call(QueueBind("mine", "e"))
    side.channel.call(QueueDelete("mine"))
    read(side)
    assert side.driver.taken("load") == []


@pytest.mark.parametrize(
    "own", [QueueBind("q", "e"), QueueBind("q", "e", "new"), QueueUnbind("q", "e")]
)
def test_a_clients_own_change_does_not_hide_a_concurrent_change(
    opened: Opened, monkeypatch: pytest.MonkeyPatch, own: Any
) -> None:
    other, side = opened(), opened()
    bound(side)
    with monkeypatch.context() as patch:  # between the version check and the write
        patch.setattr(side.remote, "refresh", lambda _: other.channel.call(QueueDeclare("theirs")))
        side.channel.call(own)
    read(side)
    assert "theirs" in side.remote.vhost.queues


def test_deleting_costs_the_same_however_much_else_is_declared(side: FakeSide) -> None:
    def beside(count: int) -> int:
        for number in range(count):
            bound(side, "e", f"{count}.{number}")
        return len(calls(lambda: side.channel.call(QueueDelete(f"{count}.0"))))

    assert beside(50) >= beside(100)


def test_unbinding_costs_the_same_however_many_bindings_the_two_have(side: FakeSide) -> None:
    def beside(count: int) -> int:
        for number in range(count):
            side.channel.call(QueueBind("q", "amq.direct", f"{count}.{number}"))
        return len(calls(lambda: side.channel.call(QueueUnbind("q", "amq.direct", f"{count}.0"))))

    side.channel.call(QueueDeclare("q"))
    assert beside(50) >= beside(100)


def test_reading_a_deletion_costs_the_same_however_much_else_is_declared(
    side: FakeSide, opened: Opened
) -> None:
    other = opened()

    def beside(count: int) -> int:
        for number in range(count):
            bound(other, "e", f"{count}.{number}")
        read(side)
        other.channel.call(QueueDelete(f"{count}.0"))
        return len(calls(lambda: read(side)))

    assert beside(50) >= beside(100)


def test_a_binding_read_before_its_queue_applies_once_the_queue_is_read(opened: Opened) -> None:
    other, side = opened(), opened()
    bound(other)
    facts = other.driver.system.topology_entries
    side.remote.vhost.apply_topology(
        {key: facts[key] for key in facts if key != entity_key("q", "q")}
    )
    read(side)
    send(side)
    assert side.driver.system.bodies("q") == [b"hello"]


def test_exchanges_auto_deleted_with_a_queue_leave_no_entry(side: FakeSide) -> None:
    for name in "ab":
        side.channel.call(ExchangeDeclare(name, "fanout", auto_delete=True))
    side.channel.call(ExchangeBind("b", "a"))
    side.channel.call(QueueBind("q", "b"))
    side.channel.call(QueueDelete("q"))
    assert side.driver.system.topology_entries == {}
