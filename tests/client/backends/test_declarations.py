"""Declarations made by one client reach other clients through the backend's topology store."""

from __future__ import annotations

from contextlib import nullcontext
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
from minibroker_client.backends.core.topology import entity_key
from minibroker_client.backends.core.topology_cache import TOPOLOGY_REFRESH_INTERVAL

from ...support.counting import calls
from .fake import FEATURES

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import Clock, FakeBackend, FakeClient

    OpenClient = Callable[..., FakeClient]

PERIODIC_REFRESH = replace(FEATURES, refresh=5.0)


def declare_and_bind(client: FakeClient, exchange: str = "e", queue: str = "q") -> None:
    client.channel.call(ExchangeDeclare(exchange, "fanout"))
    client.channel.call(QueueDeclare(queue))
    client.channel.call(QueueBind(queue, exchange))


def send(client: FakeClient, exchange: str = "e", body: bytes = b"hello", key: str = "") -> None:
    client.channel.publish(exchange, key, body, client.channel.properties({}))


def read(client: FakeClient) -> None:
    client.backend.topology.refresh(force=True)


def test_another_clients_declarations_are_visible(open_client: OpenClient) -> None:
    other, client = open_client(), open_client()
    declare_and_bind(other)
    read(client)
    assert set(client.backend.vhost.queues) == {"q"}
    assert "e" in client.backend.vhost.exchanges
    client.driver.calls.clear()
    send(client)
    assert client.driver.backend.bodies("q") == [b"hello"]


def test_another_clients_deletions_are_visible(open_client: OpenClient) -> None:
    other, client = open_client(), open_client()
    declare_and_bind(other)
    read(client)
    other.channel.call(QueueUnbind("q", "e"))
    read(client)
    send(client)
    assert client.driver.backend.bodies("q") == []
    other.channel.call(QueueDelete("q"))
    other.channel.call(ExchangeDelete("e"))
    read(client)
    assert client.backend.vhost.queues == {}
    assert "e" not in client.backend.vhost.exchanges


def test_loading_the_topology_writes_nothing(open_client: OpenClient) -> None:
    other, client = open_client(), open_client()
    declare_and_bind(other)
    read(client)
    other.channel.call(QueueDelete("q"))
    read(client)
    assert client.driver.pop_calls("add", "remove", "declare", "delete") == []


def test_a_queue_deleted_by_another_client_cancels_its_consumers(open_client: OpenClient) -> None:
    other, client = open_client(), open_client()
    other.channel.call(QueueDeclare("q"))
    tag = client.consume()
    other.channel.call(QueueDelete("q"))
    read(client)
    client.drain_all()
    assert client.cancelled == [tag]


def test_the_second_of_two_conflicting_concurrent_queue_declarations_fails(
    open_client: OpenClient,
) -> None:
    first, second = open_client(), open_client()
    second.driver.before["add"] = lambda: first.channel.call(QueueDeclare("q", durable=True))
    with pytest.raises(exceptions.PreconditionFailed, match="inequivalent arg 'durable'"):
        second.channel.call(QueueDeclare("q", durable=False))
    assert second.backend.vhost.queues["q"].declaration.durable


def test_two_equivalent_concurrent_queue_declarations_both_succeed(open_client: OpenClient) -> None:
    first, second = open_client(), open_client()
    second.driver.before["add"] = lambda: first.channel.call(QueueDeclare("q", durable=True))
    second.channel.call(QueueDeclare("q", durable=True))
    second.publish("q")
    first.consume()
    assert first.drain_all() == [b"hello"]


def test_the_second_of_two_conflicting_concurrent_exchange_declarations_fails(
    open_client: OpenClient,
) -> None:
    first, second = open_client(), open_client()
    second.driver.before["add"] = lambda: first.channel.call(ExchangeDeclare("e", "topic"))
    with pytest.raises(exceptions.PreconditionFailed, match="inequivalent arg 'type'"):
        second.channel.call(ExchangeDeclare("e", "direct"))
    assert second.backend.vhost.exchanges["e"].type == "topic"


def test_a_delayed_exchange_declared_first_by_another_client_delays_in_the_backend(
    open_client: OpenClient,
) -> None:
    first, second = open_client(), open_client()
    delayed = {"x-delayed-type": "fanout"}
    second.driver.before["add"] = lambda: first.channel.call(
        ExchangeDeclare("e", "x-delayed-message", arguments=delayed)
    )
    with pytest.raises(exceptions.PreconditionFailed):
        second.channel.call(ExchangeDeclare("e", "direct"))
    first.channel.call(QueueDeclare("q"))
    first.channel.call(QueueBind("q", "e"))
    read(second)
    channel = second.open_channel()
    channel.publish("e", "", b"later", channel.properties({"headers": {"x-delay": 5000}}))
    [kept] = second.driver.backend.queues["q"]
    assert kept.outgoing.delay == 5000


def test_a_delayed_message_goes_to_the_backend_with_its_delay(
    client: FakeClient, backend: FakeBackend
) -> None:
    client.channel.call(
        ExchangeDeclare("e", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    )
    client.channel.call(QueueBind("q", "e"))
    for headers in ({"x-delay": 700}, {}):
        client.channel.publish("e", "", b"x", client.channel.properties({"headers": headers}))
    assert [each.outgoing.delay for each in backend.queues["q"]] == [700, 0]
    assert backend.queues["q"][0].outgoing.message.headers["x-delay"] == -700


def test_another_clients_exclusive_queue_is_locked(open_client: OpenClient) -> None:
    owner, client = open_client(), open_client()
    owner.channel.call(QueueDeclare("mine", exclusive=True))
    attempts: list[Callable[[Any], object]] = [
        lambda channel: channel.consume("mine", client.deliveries.append),
        lambda channel: channel.call(QueueDeclare("mine", exclusive=True)),
        lambda channel: channel.call(QueueDelete("mine")).message_count,
    ]
    for attempt in attempts:
        with pytest.raises(exceptions.ResourceLocked):
            attempt(client.open_channel())
    client.publish("mine")
    owner.consume("mine")
    assert owner.drain_all() == [b"hello"]


def test_the_second_of_two_concurrent_exclusive_declarations_fails(
    open_client: OpenClient,
) -> None:
    first, second = open_client(), open_client()
    second.driver.before["add"] = lambda: first.channel.call(QueueDeclare("q", exclusive=True))
    with pytest.raises(exceptions.ResourceLocked):
        second.channel.call(QueueDeclare("q", exclusive=True))
    second.connection.close()
    assert entity_key("q", "q") in first.driver.backend.topology_entries


def test_exclusive_queues_are_deleted_with_their_connection(open_client: OpenClient) -> None:
    owner, client = open_client(), open_client()
    owner.channel.call(QueueDeclare("mine", exclusive=True))
    read(client)
    owner.connection.close()
    assert owner.driver.pop_calls("delete") == [("delete", "mine")]
    assert client.driver.backend.topology_entries == {}
    read(client)
    assert client.backend.vhost.queues == {}


@pytest.mark.parametrize("what", ["exchange", "queue"])
def test_binding_entries_are_removed_with_their_exchange_or_queue(
    client: FakeClient, what: str
) -> None:
    topology = client.driver.backend.topology_entries
    declare_and_bind(client)
    assert len(topology) == 3
    if what == "exchange":
        client.channel.call(ExchangeDelete("e"))
        assert list(topology) == [entity_key("q", "q")]
    else:
        client.channel.call(QueueDelete("q"))
        assert list(topology) == [entity_key("e", "e")]


def test_an_auto_delete_exchange_is_removed_from_the_backend_with_its_last_binding(
    client: FakeClient,
) -> None:
    client.channel.call(ExchangeDeclare("e", "fanout", auto_delete=True))
    client.channel.call(QueueBind("q", "e"))
    client.channel.call(QueueUnbind("q", "e"))
    assert list(client.driver.backend.topology_entries) == [entity_key("q", "q")]
    assert "e" not in client.backend.vhost.exchanges


def test_an_auto_delete_exchange_stays_if_another_client_replaced_its_binding(
    open_client: OpenClient,
) -> None:
    other, client = open_client(), open_client()
    other.channel.call(ExchangeDeclare("e", "direct", auto_delete=True))
    other.channel.call(QueueDeclare("q"))
    other.channel.call(QueueBind("q", "e", "old"))
    read(client)
    other.channel.call(QueueBind("q", "e", "new"))
    other.channel.call(QueueUnbind("q", "e", "old"))
    read(client)
    send(client, key="new")
    assert client.driver.backend.bodies("q") == [b"hello"]


def test_a_queue_recreated_by_another_client_is_bound_as_before(open_client: OpenClient) -> None:
    other, client = open_client(), open_client()
    declare_and_bind(other)
    read(client)
    other.channel.call(QueueDelete("q"))
    other.channel.call(QueueDeclare("q", durable=True))
    other.channel.call(QueueBind("q", "e"))
    read(client)
    assert client.backend.vhost.queues["q"].declaration.durable
    send(client)
    assert client.driver.backend.bodies("q") == [b"hello"]


def test_exchange_bindings_are_topology_entries_too(open_client: OpenClient) -> None:
    other, client = open_client(), open_client()
    declare_and_bind(other)
    other.channel.call(ExchangeDeclare("first", "topic"))
    other.channel.call(ExchangeBind("e", "first", "a.*"))
    read(client)
    send(client, "first", key="a.b")
    other.channel.call(ExchangeUnbind("e", "first", "a.*"))
    read(client)
    send(client, "first", key="a.c")
    assert client.driver.backend.bodies("q") == [b"hello"]


@pytest.mark.parametrize(
    ("kind", "key", "arguments"),
    [("x-consistent-hash", "no number", {}), ("headers", "", {"x-match": "some"})],
)
def test_a_rejected_binding_leaves_no_entry(
    client: FakeClient, kind: str, key: str, arguments: dict[str, Any]
) -> None:
    client.channel.call(ExchangeDeclare("e", kind))
    before = dict(client.driver.backend.topology_entries)
    with pytest.raises(exceptions.PreconditionFailed):
        client.channel.call(QueueBind("q", "e", key, arguments=arguments))
    assert client.driver.backend.topology_entries == before


def test_a_rejected_exchange_leaves_no_entry(client: FakeClient) -> None:
    before = dict(client.driver.backend.topology_entries)
    with pytest.raises(exceptions.PreconditionFailed, match="x-delayed-type"):
        client.channel.call(ExchangeDeclare("e", "x-delayed-message", arguments={}))
    assert client.driver.backend.topology_entries == before


def test_a_queue_is_registered_with_the_driver_before_it_is_used(open_client: OpenClient) -> None:
    other = open_client()
    other.channel.call(QueueDeclare("q", arguments={"x-max-priority": 3}))
    assert other.driver.pop_calls("register_queue", "declare") == [
        ("register_queue", "q"),
        ("declare", "q"),
    ]
    client = open_client()
    assert client.driver.pop_calls("register_queue", "declare") == [("register_queue", "q")]
    queue: Any = client.backend.vhost.queues["q"]
    assert queue.declaration.arguments == {"x-max-priority": 3}


def test_forget_is_called_for_queues_deleted_by_another_client(open_client: OpenClient) -> None:
    other, client = (open_client(replace(FEATURES, priority=False)) for _ in range(2))
    driver: Any = client.driver
    driver.forget = lambda queue: driver.calls.append(("forget", queue))
    other.channel.call(QueueDeclare("q", arguments={"x-max-priority": 1}))
    read(client)
    other.channel.call(QueueDelete("q"))
    read(client)
    assert driver.pop_calls("forget") == [("forget", "q"), ("forget", "q.p1")]


def test_a_queue_that_turns_out_to_be_deleted_while_it_is_counted_is_empty(
    confirming: FakeClient, open_client: OpenClient
) -> None:
    queue = confirming.backend.vhost.queues["q"]
    confirming.publish("q")
    open_client().channel.call(QueueDelete("q"))
    assert queue.message_count == 0
    assert confirming.driver.pop_calls("size") == []


def test_a_consumer_refreshes_the_topology_periodically(client: FakeClient, clock: Clock) -> None:
    client.consume()
    client.drain_all()
    client.driver.calls.clear()
    client.drain_all()
    clock.seconds += TOPOLOGY_REFRESH_INTERVAL - 0.1
    client.drain_all()
    assert client.driver.pop_calls("version") == []
    clock.seconds += 0.1
    client.drain_all()
    client.drain_all()
    assert client.driver.pop_calls("version") == [("version",)]


def test_the_topology_is_loaded_only_when_its_version_changed(
    client: FakeClient, open_client: OpenClient
) -> None:
    client.backend.topology.refresh(force=True)
    client.driver.calls.clear()
    client.backend.topology.refresh(force=True)
    assert client.driver.pop_calls("version", "load") == [("version",)]
    open_client().channel.call(QueueDeclare("another"))
    client.backend.topology.refresh(force=True)
    assert client.driver.pop_calls("version", "load") == [("version",), ("load",)]


def test_a_topology_without_a_version_is_loaded_each_time(
    client: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client.driver, "version", lambda: None)
    client.backend.topology.refresh(force=True)
    client.backend.topology.refresh(force=True)
    assert client.driver.pop_calls("load") == [("load",), ("load",)]


@pytest.mark.parametrize(("is_billed", "late"), [(False, [b"2", b"3"]), (True, [b"3"])])
def test_a_publisher_checks_for_new_bindings_each_time_unless_that_is_billed(
    open_client: OpenClient, clock: Clock, is_billed: bool, late: list[bytes]
) -> None:
    features = replace(PERIODIC_REFRESH, billed_polling=is_billed)
    other, client = open_client(features), open_client(features)
    client.driver.returns_version = other.driver.returns_version = False
    other.channel.call(ExchangeDeclare("e", "fanout"))
    other.channel.call(QueueDeclare("q"))
    other.channel.call(QueueDeclare("late"))
    other.channel.call(QueueBind("q", "e"))
    record = client.channel.properties({})
    client.channel.publish("e", "", b"1", record)
    other.channel.call(QueueBind("late", "e"))
    client.channel.publish("e", "", b"2", record)
    clock.seconds += 5
    client.channel.publish("e", "", b"3", record)
    assert client.driver.backend.bodies("q") == [b"1", b"2", b"3"]
    assert client.driver.backend.bodies("late") == late


def test_a_batch_reaches_a_queue_that_was_bound_after_its_first_publish(
    open_client: OpenClient,
) -> None:
    other, client = open_client(PERIODIC_REFRESH), open_client(PERIODIC_REFRESH)
    client.driver.returns_version = False
    other.channel.call(ExchangeDeclare("e", "fanout"))
    other.channel.call(QueueDeclare("q"))
    other.channel.call(QueueDeclare("late"))
    other.channel.call(QueueBind("q", "e"))
    client.confirm()
    record = client.channel.properties({})
    client.channel.publish("e", "", b"1", record)
    other.channel.call(QueueBind("late", "e"))
    client.channel.publish("e", "", b"2", record)
    client.channel.wait_for_confirms()
    assert b"2" in client.driver.backend.bodies("late")


def test_a_dead_letter_is_not_routed_by_an_expired_cache(
    open_client: OpenClient, clock: Clock
) -> None:
    features = replace(PERIODIC_REFRESH, billed_polling=True)
    other, client = open_client(features), open_client(features)
    client.driver.returns_version = False
    other.channel.call(ExchangeDeclare("e", "fanout"))
    other.channel.call(QueueDeclare("q", arguments={"x-dead-letter-exchange": "e"}))
    other.channel.call(QueueDeclare("dead"))
    other.channel.call(QueueDeclare("late"))
    other.channel.call(QueueBind("dead", "e"))
    client.hold(1)
    other.channel.call(QueueBind("late", "e"))
    clock.seconds += features.refresh
    client.channel.reject(1, requeue=False)
    assert client.driver.backend.bodies("late") == [b"0"]


def test_looking_up_routes_has_no_side_effects(client: FakeClient) -> None:
    client.channel.call(
        ExchangeDeclare("e", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    )
    client.driver.calls.clear()
    queue = client.backend.vhost.queues["q"]
    assert client.backend.topology.routes(Message("", "q", PLAIN, b"")) == (queue,)
    assert client.backend.topology.routes(Message("", "nowhere", PLAIN, b"")) == ()
    assert client.backend.topology.routes(Message("not there", "q", PLAIN, b"")) == ()
    assert client.driver.calls == []
    assert client.backend.writes.puts == []


def test_a_queue_just_declared_by_another_client_is_found(open_client: OpenClient) -> None:
    other, client = open_client(), open_client()
    other.channel.call(QueueDeclare("q"))
    other.publish("q", b"1")
    other.publish("q", b"2")
    got = client.channel.get("q")
    assert got is not None
    assert got.delivery.message.body == b"1"
    third = open_client()
    third.consume("q")
    assert third.drain_all() == [b"2"]


def test_declaring_refreshes_the_topology_first(
    open_client: OpenClient,
) -> None:
    other, client = open_client(), open_client()
    other.channel.call(QueueDeclare("q", durable=True))
    with pytest.raises(exceptions.PreconditionFailed, match="inequivalent arg 'durable'"):
        client.channel.call(QueueDeclare("q"))
    assert client.driver.pop_calls("add") == []


def test_a_client_does_not_reload_after_its_own_changes(client: FakeClient) -> None:
    declare_and_bind(client, "e", "mine")
    client.channel.call(QueueBind("mine", "e"))
    client.channel.call(QueueDelete("mine"))
    read(client)
    assert client.driver.pop_calls("load") == []


@pytest.mark.parametrize(
    "own", [QueueBind("q", "e"), QueueBind("q", "e", "new"), QueueUnbind("q", "e")]
)
def test_a_clients_own_change_does_not_hide_a_concurrent_change(
    open_client: OpenClient, monkeypatch: pytest.MonkeyPatch, own: Any
) -> None:
    other, client = open_client(), open_client()
    declare_and_bind(client)
    with monkeypatch.context() as patch:  # between the version check and the write
        patch.setattr(
            client.backend.topology, "refresh", lambda _: other.channel.call(QueueDeclare("theirs"))
        )
        client.channel.call(own)
    read(client)
    assert "theirs" in client.backend.vhost.queues


def test_deleting_costs_the_same_however_much_else_is_declared(client: FakeClient) -> None:
    def beside(count: int) -> int:
        for number in range(count):
            declare_and_bind(client, "e", f"{count}.{number}")
        return len(calls(lambda: client.channel.call(QueueDelete(f"{count}.0"))))

    assert beside(50) >= beside(100)


def test_unbinding_costs_the_same_however_many_bindings_the_two_have(client: FakeClient) -> None:
    def beside(count: int) -> int:
        for number in range(count):
            client.channel.call(QueueBind("q", "amq.direct", f"{count}.{number}"))
        return len(calls(lambda: client.channel.call(QueueUnbind("q", "amq.direct", f"{count}.0"))))

    client.channel.call(QueueDeclare("q"))
    assert beside(50) >= beside(100)


@pytest.mark.integration
def test_reading_a_deletion_costs_the_same_however_much_else_is_declared(
    client: FakeClient, open_client: OpenClient
) -> None:
    other = open_client()

    def beside(count: int) -> int:
        for number in range(count):
            declare_and_bind(other, "e", f"{count}.{number}")
        read(client)
        other.channel.call(QueueDelete(f"{count}.0"))
        return len(calls(lambda: read(client)))

    assert beside(50) >= beside(100)


def test_a_binding_read_before_its_queue_applies_once_the_queue_is_read(
    open_client: OpenClient,
) -> None:
    other, client = open_client(), open_client()
    declare_and_bind(other)
    topology = other.driver.backend.topology_entries
    client.backend.vhost.apply_topology(
        {key: topology[key] for key in topology if key != entity_key("q", "q")}
    )
    read(client)
    send(client)
    assert client.driver.backend.bodies("q") == [b"hello"]


def test_exchanges_auto_deleted_with_a_queue_leave_no_entry(client: FakeClient) -> None:
    for name in "ab":
        client.channel.call(ExchangeDeclare(name, "fanout", auto_delete=True))
    client.channel.call(ExchangeBind("b", "a"))
    client.channel.call(QueueBind("q", "b"))
    client.channel.call(QueueDelete("q"))
    assert client.driver.backend.topology_entries == {}


@pytest.mark.parametrize("has_empty_check", [False, True])
@pytest.mark.parametrize("count", [0, 1])
def test_if_empty_deletes_only_an_empty_queue(client, backend, has_empty_check, count):
    for _ in range(count):
        client.publish("q")
    if has_empty_check:  # as for a backend whose size is an estimate
        client.driver.is_empty = lambda queue: not backend.queues[queue]
        client.driver.size = lambda _: 0
    with pytest.raises(exceptions.PreconditionFailed) if count else nullcontext():
        client.channel.call(QueueDelete("q", if_empty=True))
    assert len(client.driver.pop_calls("delete")) == (not count)
