"""Delayed messages: end to end, in retry ladders, and the exchange in isolation (rule 113b)."""

from __future__ import annotations

from decimal import Decimal
from itertools import pairwise
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import PreconditionFailed
from minibroker.events import Confirmed, Returned
from minibroker.model.exchanges import DelayedExchange, ExchangeDeclaration, create
from minibroker.model.message import Death, ExtendedMessage, Message
from minibroker.model.queues import Entry
from minibroker.wire.properties import Properties

from ...support.invariants import check_invariants
from ...support.timers import run_due

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker, ManualClock
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.model.exchanges import Exchange
    from minibroker.model.vhost import VHost
    from minibroker.wire.fields import FieldValue, Table

pytestmark = pytest.mark.semantics("113b")


def declare(channel: Channel, inner: str = "direct", name: str = "later") -> None:
    """Declare a delayed exchange, and bind the queue `q` with the key `key`."""
    channel.declare_exchange(name, "x-delayed-message", arguments={"x-delayed-type": inner})
    channel.declare_queue("q")
    channel.bind_queue("q", name, "key")


def publish(channel: Channel, body: str, delay: FieldValue = None, key: str = "key") -> None:
    headers = None if delay is None else {"x-delay": delay}
    channel.publish("later", key, body.encode(), Properties(headers=headers))


def bodies(channel: Channel, queue: str = "q") -> list[str]:
    """Remove a queue's ready messages and return their bodies in order."""
    found = []
    while (answer := channel.get(queue, no_ack=True)) is not None:
        found.append(answer.entry.message.body.decode())
    return found


# -- the exchange


def test_a_message_arrives_after_its_delay_and_not_before(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel)
    publish(channel, "m", 1500)
    clock.advance("1499ms")
    assert bodies(channel) == []
    clock.advance("1ms")
    assert bodies(channel) == ["m"]


def test_messages_arrive_by_due_time_and_then_in_the_order_of_publishing(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel)
    for body, delay in (("c", 3000), ("a", 1000), ("b", 2000), ("a2", 1000)):
        publish(channel, body, delay)
    clock.advance("1h")
    assert bodies(channel) == ["a", "a2", "b", "c"]


def test_a_message_without_delay_is_routed_at_once(channel: Channel) -> None:
    declare(channel)
    publish(channel, "none")
    publish(channel, "zero", 0)
    assert bodies(channel) == ["none", "zero"]


def test_a_waiting_consumer_gets_a_delayed_message_without_any_client_call(
    clock: ManualClock, connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    channel.consume("q")
    publish(channel, "m", 60_000)
    clock.advance("1m")
    entry = connection.drain(0)
    assert isinstance(entry, Entry)
    message = entry.message
    assert (message.exchange, message.routing_key, message.body) == ("later", "key", b"m")
    assert message.headers == {"x-delay": -60_000}


@pytest.mark.parametrize(
    ("inner", "key", "binding"),
    [("direct", "a.b", "a.b"), ("topic", "a.b", "a.*"), ("fanout", "a.b", "any")],
)
def test_it_is_routed_as_the_inner_type_routes(
    clock: ManualClock, channel: Channel, inner: str, key: str, binding: str
) -> None:
    declare(channel, inner)
    channel.unbind_queue("q", "later", "key")
    channel.bind_queue("q", "later", binding)
    publish(channel, "m", 1000, key)
    clock.advance("1s")
    assert bodies(channel) == ["m"]


def test_the_bindings_at_release_time_apply(clock: ManualClock, channel: Channel) -> None:
    declare(channel)
    channel.declare_queue("new")
    publish(channel, "m", 1000)
    channel.bind_queue("new", "later", "key")
    channel.unbind_queue("q", "later", "key")
    clock.advance("1s")
    assert (bodies(channel), bodies(channel, "new")) == ([], ["m"])


def test_a_held_message_is_confirmed_at_once_and_not_returned(
    clock: ManualClock, connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    channel.confirm_select()
    properties = Properties(headers={"x-delay": 1000})
    channel.publish("later", "nowhere", b"m", properties, mandatory=True)
    clock.advance("1h")
    assert [item.ok for item in connection.delivery_queue if isinstance(item, Confirmed)] == [True]
    assert not any(isinstance(item, Returned) for item in connection.delivery_queue)


def test_held_messages_are_deleted_with_their_exchange(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel)
    publish(channel, "m", 1000)
    channel.delete_exchange("later")
    declare(channel)
    clock.advance("1h")
    assert bodies(channel) == []


def test_an_expiration_begins_when_the_message_reaches_its_queue(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel)
    properties = Properties(headers={"x-delay": 5000}, expiration="1000")
    channel.publish("later", "key", b"m", properties)
    clock.advance("5999ms")
    assert channel.declare_queue("q", passive=True).message_count == 1
    clock.advance("1ms")
    assert bodies(channel) == []


def test_cc_keys_route_a_delayed_message_too(clock: ManualClock, channel: Channel) -> None:
    declare(channel)
    channel.declare_queue("copy")
    channel.bind_queue("copy", "later", "other")
    headers: dict[str, FieldValue] = {"x-delay": 1000, "CC": ["other"]}
    channel.publish("later", "key", b"m", Properties(headers=headers))
    clock.advance("1s")
    assert (bodies(channel), bodies(channel, "copy")) == (["m"], ["m"])


def test_a_delayed_exchange_behind_another_exchange_holds_messages(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel)
    channel.declare_exchange("front", "fanout")
    channel.declare_queue("now")
    channel.bind_exchange("later", "front")
    channel.bind_queue("now", "front")
    channel.publish("front", "key", b"m", Properties(headers={"x-delay": 1000}))
    assert (bodies(channel, "now"), bodies(channel)) == (["m"], [])
    clock.advance("1s")
    assert (bodies(channel, "now"), bodies(channel)) == ([], ["m"])


def test_a_transaction_starts_the_delay_at_its_commit(clock: ManualClock, channel: Channel) -> None:
    declare(channel)
    channel.tx_select()
    publish(channel, "m", 1000)
    clock.advance("10s")
    channel.tx_commit()
    clock.advance("999ms")
    assert bodies(channel) == []
    clock.advance("1ms")
    assert bodies(channel) == ["m"]


@pytest.mark.parametrize("arguments", [{}, {"x-delayed-type": "nonsense"}, {"x-delayed-type": 5}])
def test_a_missing_or_unknown_delayed_type_is_rejected(
    channel: Channel, arguments: dict[str, FieldValue]
) -> None:
    with pytest.raises(PreconditionFailed):
        channel.declare_exchange("later", "x-delayed-message", arguments=arguments)


def test_deadlines_of_queues_and_exchanges_run_in_the_order_of_time(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel)
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.declare_queue("ttl", arguments=dead)
    publish(channel, "1s", 1000)
    channel.publish("", "ttl", b"2s", Properties(expiration="2000"))
    publish(channel, "3s", 3000)
    clock.advance("1h")
    assert bodies(channel) == ["1s", "2s", "3s"]


# -- retry ladders


STEPS = {"1m": 60_000, "5m": 300_000, "24m": 1_440_000}
"""The retry delays, which add up to half an hour."""


def ladder(channel: Channel) -> None:
    """Declare the queue `work`, and for each step a delay queue that dead-letters to it."""
    channel.declare_queue("work", durable=True)
    for step, milliseconds in STEPS.items():
        channel.declare_queue(
            step,
            durable=True,
            arguments={
                "x-message-ttl": milliseconds,
                "x-dead-letter-exchange": "",
                "x-dead-letter-routing-key": "work",
            },
        )


def test_a_thirty_minute_ladder_of_queues_runs_on_a_clock_that_the_test_moves(
    clock: ManualClock, connection: LocalConnection, channel: Channel
) -> None:
    ladder(channel)
    start = clock.now()
    attempts: list[int] = []
    channel.consume("work")
    channel.publish("", "work", b"job")
    for step in (*STEPS, None):
        entry = connection.drain(0)
        assert isinstance(entry, Entry)
        attempts.append((clock.now() - start) // 60_000)
        channel.ack(entry.tag)
        if step is not None:
            channel.publish("", step, entry.message.body)
            assert not connection.delivery_queue
            clock.advance(step)
    assert attempts == [0, 1, 6, 30]


def test_a_ladder_of_rejections_counts_its_rounds_in_x_death(
    clock: ManualClock, connection: LocalConnection, channel: Channel
) -> None:
    channel.declare_exchange("retry", "fanout")
    channel.declare_queue("work", arguments={"x-dead-letter-exchange": "retry"})
    channel.declare_queue(
        "wait",
        arguments={
            "x-message-ttl": 600_000,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": "work",
        },
    )
    channel.bind_queue("wait", "retry")
    channel.publish("", "work", b"job")
    channel.consume("work")
    counts: list[FieldValue] = []
    for _ in range(4):
        entry = connection.drain(0)
        assert isinstance(entry, Entry)
        deaths = entry.message.headers.get("x-death", [])
        assert isinstance(deaths, list)
        counts += [
            row["count"]
            for row in deaths
            if isinstance(row, dict) and (row["queue"], row["reason"]) == ("work", "rejected")
        ]
        channel.reject(entry.tag, requeue=False)
        clock.advance("10m")
    assert counts == [1, 2, 3]


def test_one_advance_runs_a_whole_ladder_of_expiries_in_order(
    clock: ManualClock, make_broker: Callable[..., Broker]
) -> None:
    channel = make_broker().connect().channel()
    channel.declare_queue("done")
    names = [*STEPS, "done"]
    for name, following in pairwise(names):
        channel.declare_queue(
            name,
            arguments={
                "x-message-ttl": STEPS[name],
                "x-dead-letter-exchange": "",
                "x-dead-letter-routing-key": following,
            },
        )
    channel.publish("", "1m", b"job")
    clock.advance("29m")
    assert bodies(channel, "done") == []
    clock.advance("1m")
    answer = channel.get("done")
    assert answer is not None
    deaths = answer.entry.message.headers["x-death"]
    assert isinstance(deaths, list)
    rows = [row for row in deaths if isinstance(row, dict)]
    assert [row["queue"] for row in rows] == ["24m", "5m", "1m"]
    assert [str(row["time"])[11:16] for row in rows] == ["00:30", "00:06", "00:01"]


def test_a_ladder_with_the_delayed_exchange_waits_longer_each_time(
    clock: ManualClock, connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    channel.consume("q")
    start = clock.now()
    attempts: list[int] = []
    publish(channel, "job")
    for delay in (*STEPS.values(), None):
        entry = connection.drain(0)
        assert isinstance(entry, Entry)
        attempts.append((clock.now() - start) // 60_000)
        channel.ack(entry.tag)
        if delay is not None:
            publish(channel, "job", delay)
            clock.advance(delay / 1000)
    assert attempts == [0, 1, 6, 30]


def test_a_delayed_dead_letter_exchange_holds_a_message_only_once(
    clock: ManualClock, channel: Channel
) -> None:
    declare(channel)
    arguments = {"x-dead-letter-exchange": "later", "x-dead-letter-routing-key": "key"}
    channel.declare_queue("work", arguments=arguments)
    for _ in range(2):
        properties = Properties(headers={"x-delay": 1000})
        channel.publish("", "work", b"m", properties)
        answer = channel.get("work")
        assert answer is not None
        channel.reject(answer.entry.tag, requeue=False)
    assert bodies(channel) == []
    clock.advance("1s")
    answer = channel.get("q", no_ack=True)
    assert answer is not None
    assert answer.entry.message.headers["x-delay"] == -1000
    assert bodies(channel) == ["m"]


# -- the exchange in isolation


def delayed(vhost: VHost, inner: str = "direct") -> DelayedExchange:
    arguments: Table = {"x-delayed-type": inner}
    exchange = create(ExchangeDeclaration("d", "x-delayed-message", arguments=arguments), vhost)
    assert isinstance(exchange, DelayedExchange)
    return exchange


def message(delay: FieldValue, body: bytes = b"") -> Message:
    return Message("x", "k", Properties(headers={"x-delay": delay, "n": 1}), body)


def run(vhost: VHost, until: int) -> None:
    """Advance the time to `until`, running each timer at its deadline."""
    while (when := vhost.timers.next) is not None and when <= until:
        vhost.now = lambda when=when: when  # type: ignore[misc]  # a lambda's default
        run_due(vhost.timers, when)
    vhost.now = lambda: until


def test_a_message_is_held_for_its_delay(vhost: VHost, released: list[Message]) -> None:
    exchange = delayed(vhost)
    assert exchange.hold(message(500, b"later"))
    check_invariants(exchange)
    assert exchange.held == 1
    assert vhost.timers.next == 1_500
    run(vhost, 1_499)
    assert released == []
    run(vhost, 1_500)
    assert [one.body for one in released] == [b"later"]
    assert exchange.held == 0
    assert vhost.timers.next is None
    check_invariants(exchange)


def test_messages_are_released_by_time_and_then_by_arrival(
    vhost: VHost, released: list[Message]
) -> None:
    exchange = delayed(vhost)
    for delay, body in ((300, b"e"), (100, b"a"), (200, b"c"), (100, b"b"), (200, b"d")):
        assert exchange.hold(message(delay, body))
        check_invariants(exchange)
    run(vhost, 1_200)
    check_invariants(exchange)
    assert [one.body for one in released] == [b"a", b"b", b"c", b"d"]
    run(vhost, 9_999)
    assert released[-1].body == b"e"


def test_two_exchanges_release_in_order_when_the_broker_is_late(
    vhost: VHost, released: list[Message]
) -> None:
    one, other = delayed(vhost), delayed(vhost)
    for exchange, delay, body in (
        (one, 1, b"a"),
        (other, 2, b"b"),
        (one, 3, b"c"),
        (other, 4, b"d"),
    ):
        exchange.hold(message(delay, body))
    run_due(vhost.timers, 99_999)
    assert [held.body for held in released] == [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize(
    ("delay", "milliseconds"),
    [
        (1, 1),
        ("250", 250),
        ("+5", 5),
        (1.9, 1),
        (Decimal("7.5"), 7),
        (2**32 - 1, 2**32 - 1),
    ],
)
def test_a_delay_is_any_number_and_is_negated_on_release(
    vhost: VHost, released: list[Message], delay: FieldValue, milliseconds: int
) -> None:
    exchange = delayed(vhost)
    assert exchange.hold(message(delay))
    assert vhost.timers.next == 1_000 + milliseconds
    run(vhost, 1_000 + milliseconds)
    assert released[0].properties.headers == {"x-delay": -milliseconds, "n": 1}
    assert not exchange.hold(released[0])


@pytest.mark.parametrize(
    "delay",
    [
        0,
        -1,
        "-1",
        0.5,
        2**32,
        True,
        None,
        "",
        "soon",
        "1.5",
        " 1",
        pytest.param("9" * 5000, id="thousands of digits"),
        float("nan"),
        float("inf"),
        Decimal("Infinity"),
        [1],
        {"a": 1},
    ],
)
def test_a_message_without_a_usable_delay_is_not_held(vhost: VHost, delay: FieldValue) -> None:
    exchange = delayed(vhost)
    assert not exchange.hold(message(delay))
    assert not exchange.hold(Message("x", "k", Properties(), b""))
    assert exchange.held == 0
    assert vhost.timers.next is None


def test_a_released_message_differs_only_in_its_delay(
    vhost: VHost, released: list[Message]
) -> None:
    exchange = delayed(vhost)
    properties = Properties(headers={"x-delay": 1}, message_id="m", priority=3)
    death = Death("q", "expired", "x", ("k",), 0)
    held = ExtendedMessage("x", "k", properties, b"body", 5, ("copy",), (death,))
    plain = Message("y", "l", properties, b"plain")
    assert exchange.hold(held)
    assert exchange.hold(plain)
    run(vhost, 1_001)
    one, other = released
    assert (one.exchange, one.routing_key, one.body) == ("x", "k", b"body")
    assert (one.ttl, one.extra_keys, one.deaths) == (5, ("copy",), (death,))
    assert one.properties == properties.replace(headers={"x-delay": -1})
    assert (other.exchange, other.routing_key, other.body) == ("y", "l", b"plain")
    assert type(other) is Message
    assert properties.headers == {"x-delay": 1}


def test_deleting_the_exchange_discards_its_held_messages(
    vhost: VHost, released: list[Message]
) -> None:
    exchange = delayed(vhost)
    exchange.hold(message(5))
    exchange.delete()
    check_invariants(exchange)
    assert exchange.held == 0
    assert vhost.timers.next is None
    run(vhost, 99_999)
    assert released == []


def test_an_exchange_deleted_during_a_release_stops_releasing(
    vhost: VHost, released: list[Message]
) -> None:
    def release(exchange: Exchange, _: Message, one: Message) -> None:
        released.append(one)
        exchange.delete()

    vhost.release_delayed = release
    exchange = delayed(vhost)
    exchange.hold(message(5, b"a"))
    exchange.hold(message(5, b"b"))
    run(vhost, 99_999)
    check_invariants(exchange)
    assert [one.body for one in released] == [b"a"]


def test_a_message_held_during_a_release_waits_for_its_own_delay(
    vhost: VHost, released: list[Message]
) -> None:
    def release(exchange: Exchange, _: Message, one: Message) -> None:
        released.append(one)
        if len(released) < 3:
            exchange.hold(message(10, bytes([len(released)])))

    vhost.release_delayed = release
    exchange = delayed(vhost)
    exchange.hold(message(10, b"\0"))
    run(vhost, 1_020)
    check_invariants(exchange)
    assert [one.body for one in released] == [b"\0", b"\1"]
    assert vhost.timers.next == 1_030


def test_a_failing_release_leaves_the_remaining_messages_scheduled(
    vhost: VHost, released: list[Message]
) -> None:
    def release(_exchange: Exchange, _held: Message, one: Message) -> None:
        if one.body == b"bad":
            raise ZeroDivisionError
        released.append(one)

    vhost.release_delayed = release
    exchange = delayed(vhost)
    exchange.hold(message(5, b"bad"))
    exchange.hold(message(5, b"good"))
    with pytest.raises(ZeroDivisionError):
        run_due(vhost.timers, 1_005)
    check_invariants(exchange)
    run_due(vhost.timers, 1_005)
    assert [one.body for one in released] == [b"good"]


def test_a_released_message_is_routed_as_the_inner_type_does(
    vhost: VHost,
    declare: Callable[..., Exchange],
    bind: Callable[..., bool],
    matched: Callable[..., list[str]],
) -> None:
    for inner, key in (("direct", "k"), ("topic", "*"), ("fanout", "any"), ("headers", "")):
        exchange, a = delayed(vhost, inner), declare(name="a")
        assert exchange.inner.type == inner
        assert bind(exchange, a, key, {"n": 1})
        assert not bind(exchange, a, key, {"n": 1})
        assert matched(exchange, "k", headers={"x-delay": 500, "n": 1}) == ["a"]
        assert [binding.source for binding in exchange.bindings] == [exchange]
        assert exchange.is_bound
        assert not exchange.routes_by_key
        assert exchange.unbind(a, key, {"n": 1})
        assert matched(exchange, "k") == []


def test_the_inner_types_validation_applies(
    vhost: VHost, declare: Callable[..., Exchange], bind: Callable[..., bool]
) -> None:
    with pytest.raises(PreconditionFailed, match="must be an integer"):
        bind(delayed(vhost, "x-consistent-hash"), declare(name="a"), "no weight")


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({}, "Invalid argument, 'x-delayed-type' must be an existing exchange type"),
        (
            {"x-delayed-type": 5},
            "Invalid argument, 'x-delayed-type' must be an existing exchange type",
        ),
        ({"x-delayed-type": "none"}, "unknown exchange type 'none'"),
        ({"x-delayed-type": "x-delayed-message"}, "unknown exchange type 'x-delayed-message'"),
    ],
)
def test_the_inner_type_must_exist_and_not_be_delayed(
    declare: Callable[..., Exchange], arguments: Table, text: str
) -> None:
    with pytest.raises(PreconditionFailed) as caught:
        declare("x-delayed-message", arguments)
    assert str(caught.value) == text


def test_the_alternate_exchange_of_a_delayed_exchange_is_its_own(
    declare: Callable[..., Exchange],
) -> None:
    arguments = {"x-delayed-type": "direct", "alternate-exchange": "other"}
    assert declare("x-delayed-message", arguments).alternate == "other"


def test_the_timer_is_set_to_the_earliest_due_time(vhost: VHost) -> None:
    exchange = delayed(vhost)
    assert exchange.timer.when is None
    exchange.hold(message(500))
    exchange.hold(message(300))
    assert list(vhost.timers) == [exchange.timer]
    assert exchange.timer.when == 1_300
