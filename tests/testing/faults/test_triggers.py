"""Triggers, filters and the history of faults."""

from __future__ import annotations

import threading
from collections import deque
from pathlib import Path
from random import Random
from unittest.mock import ANY

import pytest

from minibroker import ManualClock
from minibroker.errors import AccessRefused, ConnectionForced
from minibroker.model.channel import Channel
from minibroker.model.connection import Connection
from minibroker.testing import TestBroker
from minibroker.testing.faults import Case, FaultRecord, Faults
from minibroker.testing.faults.faults import RefusingUsers
from minibroker.testing.faults.faulty_socket import Split
from minibroker.testing.faults.trigger import Filters, Trigger, checked_kind, connection_matches

from ..vhosts import new_vhost
from .outboxes import bodies, confirms, deliveries


def test_trigger_counts_only_later_events(faults: Faults, channel: Channel) -> None:
    channel.publish("", "q", b"1")
    faults.after(publish=2).lose_confirm()
    channel.publish("", "q", b"2")
    channel.publish("", "q", b"3")
    assert confirms(channel) == [(1, True), (2, True)]


def test_filters_select_the_events_that_count(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    channel.declare_queue("r")
    other = broker.connect().channel()
    other.confirm_select()
    faults.after(publish=2, queue="r").lose_confirm()
    faults.on("publish", connection="connection 2").lose_confirm()
    for queue in "rqqr":
        channel.publish("", queue, b"1")
        other.publish("", "q", b"2")
    assert confirms(channel) == [(1, True), (2, True), (3, True)]
    assert confirms(other) == []


def test_every_and_times_repeat_a_fault(faults: Faults, channel: Channel) -> None:
    faults.after(publish=3, every=True).nack()
    for _ in range(9):
        channel.publish("", "q", b"1")
    assert [tag for tag, ok in confirms(channel) if not ok] == [3, 6, 9]
    faults.clear()
    faults.after(publish=2).nack().times(3)
    for _ in range(9):
        channel.publish("", "q", b"1")
    assert [tag for tag, ok in confirms(channel) if not ok] == [11, 12, 13]


def test_same_seed_selects_the_same_events(clock: ManualClock) -> None:
    def nacked(seed: int) -> list[int]:
        with TestBroker(clock=clock) as broker, broker.connect() as connection:
            channel = connection.channel()
            channel.confirm_select()
            broker.faults.randomly("publish", chance=0.2, seed=seed).nack()
            for _ in range(200):
                channel.publish("", "nowhere", b"")
            return [tag for tag, ok in confirms(channel) if not ok]

    assert nacked(7) == nacked(7)
    assert nacked(7) != nacked(8)
    assert 20 < len(nacked(7)) < 60


def test_several_faults_can_fire_at_one_event(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    faults.after(publish=1).deliver_twice()
    faults.on("publish").lose_confirm()
    channel.publish("", "q", b"1")
    assert (bodies(broker), confirms(channel)) == ([b"1", b"1"], [])


def test_exhausted_fault_is_removed(faults: Faults, channel: Channel) -> None:
    faults.after(publish=1).lose_confirm()
    assert len(faults.at["publish"]) == 1
    channel.publish("", "q", b"1")
    assert faults.at["publish"] == []


def test_refuse_logins_honors_times_and_user(broker: TestBroker, faults: Faults) -> None:
    faults.refuse_logins(times=2, user="guest")
    for _ in range(2):
        with pytest.raises(
            AccessRefused, match="the login of user 'guest' was refused by an injected fault"
        ):
            broker.connect()
    broker.connect()
    faults.refuse_logins()
    for _ in range(3):
        with pytest.raises(AccessRefused):
            broker.connect(user="anybody")
    faults.clear()
    broker.connect()
    assert [each.what for each in faults.happened] == ["refuse_logins"] * 5


def test_history_is_available_as_records_and_as_text(
    faults: Faults, channel: Channel, clock: ManualClock
) -> None:
    assert str(faults) == "no fault has fired"
    faults.after(publish=1).close_connection(320)
    clock.advance("1.5s")
    with pytest.raises(ConnectionForced):
        channel.publish("", "q", b"1")
    (happened,) = faults.happened
    assert happened.what == "close_connection"
    assert str(faults) == str(happened)
    assert str(happened) == (
        "2024-01-01 00:00:01.500  close_connection(320) at publish to the default exchange with "
        "routing key "
        "'q' by channel 1 of connection 1"
    )


def test_history_is_bounded(
    faults: Faults, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(faults, "_happened", deque(maxlen=2))
    faults.on("publish").lose_confirm()
    for key in ("a", "b", "c"):
        channel.publish("", key, b"1")
    assert (len(faults.happened), faults.count) == (2, 3)
    first, second, third = str(faults).split("\n")
    assert first == "(1 earlier records omitted)"
    assert "'b'" in second
    assert "'c'" in third
    faults._forget()
    assert str(faults) == "no fault has fired"


def test_vhost_filter_isolates_tests_on_a_shared_broker(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    broker.add_vhost("theirs")
    other = broker.connect("theirs").channel()
    other.confirm_select()
    faults.on("publish", vhost="theirs").lose_confirm()
    faults.after(publish=2, vhost="/").lose_confirm()
    for _ in range(3):
        other.publish("", "q", b"1")
        channel.publish("", "q", b"1")
    assert confirms(channel) == [(1, True), (3, True)]
    assert confirms(other) == []


def test_clear_releases_confirms_and_publishers(faults: Faults, channel: Channel) -> None:
    faults.on("publish").delay_confirm()
    faults.split_writes(size=1)
    channel.publish("", "q", b"1")
    faults.block()
    faults.clear()
    assert confirms(channel) == [(1, True)]
    assert not channel.flow_control.blocked
    assert faults.clients.split is None
    channel.publish("", "q", b"1")
    assert confirms(channel) == [(2, True)]
    assert len(faults.happened) == 1
    faults._forget()
    assert faults.happened == []


def test_reset_removes_all_faults(broker: TestBroker, channel: Channel) -> None:
    broker.faults.on("publish").nack()
    channel.publish("", "q", b"1")
    broker.reset()
    assert broker.faults.happened == []
    assert not any(broker.faults.at.values())


def test_split_writes_validates_its_arguments(faults: Faults) -> None:
    faults.split_writes(size=3)
    assert faults.clients.split == Split(3, None)
    faults.split_writes(seed=0)
    assert faults.clients.split == Split(None, 0)
    for given in ({}, {"size": 1, "seed": 1}):
        with pytest.raises(ValueError, match="exactly one of size .* and seed"):
            faults.split_writes(**given)
    with pytest.raises(
        ValueError, match=r"split_writes\(size=0\): the size must be at least 1 byte"
    ):
        faults.split_writes(size=0)


def test_invalid_trigger_arguments_are_rejected(faults: Faults) -> None:
    with pytest.raises(
        ValueError, match=r"^after\(\): specify exactly one of publish, delivery, ack"
    ):
        faults.after()
    with pytest.raises(ValueError, match=r"^after\(publish and ack\): specify exactly one of"):
        faults.after(publish=1, ack=1)
    with pytest.raises(ValueError, match=r"^after\(publish=0\): events are numbered from 1$"):
        faults.after(publish=0)
    with pytest.raises(ValueError, match="unknown kind of event 'publishes'"):
        faults.on("publishes")  # type: ignore[arg-type]  # invalid on purpose
    with pytest.raises(ValueError, match="the queue filter does not apply to connect events"):
        faults.after(connect=1, queue="q")
    with pytest.raises(ValueError, match=r"chance=1.5: the probability must be between 0 and 1"):
        faults.randomly("publish", chance=1.5, seed=1)
    with pytest.raises(ValueError, match=r"refuse_logins\(times=0\)"):
        faults.refuse_logins(times=0)
    assert not any(faults.at.values())


def test_out_of_order_requires_an_in_memory_broker(tmp_path: Path) -> None:
    with (
        TestBroker(data=tmp_path) as broker,
        pytest.raises(ValueError, match=r"out_of_order\(\) is not supported with a data directory"),
    ):
        broker.faults.on("requeue").optional().out_of_order()


def test_fault_count_is_exact_with_many_threads(
    broker: TestBroker, faults: Faults, channel: Channel
) -> None:
    faults.on("publish").drop_message().times(100)

    def publish() -> None:
        with broker.connect() as connection:
            opened = connection.channel()
            for _ in range(50):
                opened.publish("", "q", b"1")

    threads = [threading.Thread(target=publish) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (len(bodies(broker)), len(faults.happened)) == (100, 100)


# -- Triggers and filters


@pytest.fixture
def connection(broker: TestBroker) -> Connection:
    connection = broker.connect()
    connection.name = "connection 7 (orders)"
    return connection


@pytest.fixture
def case(connection: Connection) -> Case:
    return Case("publish", connection, None, "x", "key", ("a", "b"))


def hits(trigger: Trigger, case: Case, count: int = 10) -> list[int]:
    """Repeat an operation `count` times, and return the repetitions that fire the trigger."""
    return [number for number in range(1, count + 1) if trigger.hits(case)]


def test_trigger_fires_once_continuously_or_periodically(case: Case) -> None:
    filters = Filters()
    assert hits(Trigger("publish", filters), case) == [1]
    assert hits(Trigger("publish", filters, first=3), case) == [3]
    assert hits(Trigger("publish", filters, first=3, every=3), case) == [3, 6, 9]
    assert hits(Trigger("publish", filters, every=1), case) == list(range(1, 11))
    assert hits(Trigger("publish", filters, first=2, every=1, remaining=3), case) == [2, 3, 4]
    assert hits(Trigger("publish", filters, first=2, every=4, remaining=2), case) == [2, 6]


def test_random_trigger_is_deterministic_for_a_seed(case: Case) -> None:
    def some(seed: int) -> list[int]:
        trigger = Trigger("publish", Filters(), every=1, chance=0.3, generator=Random(seed))
        return hits(trigger, case, 1000)

    assert some(7) == some(7)
    assert some(7) != some(8)
    assert 200 < len(some(7)) < 400


@pytest.mark.parametrize(
    "filters",
    [
        Filters(),
        Filters(exchange="x"),
        Filters(queue="a"),
        Filters(queue="b", routing_key="key"),
        Filters(routing_key=lambda key: key.startswith("k")),
        Filters(connection="connection 7"),
        Filters(connection="orders"),
        Filters(connection="connection 7 (orders)"),
        Filters(vhost="/"),
        Filters(exchange=ANY, queue=ANY, routing_key=ANY, connection=ANY, vhost=ANY),
    ],
)
def test_filter_accepts_matching_events(filters: Filters, case: Case) -> None:
    assert not filters.misses(case)


@pytest.mark.parametrize(
    "filters",
    [
        Filters(exchange=""),
        Filters(queue="c"),
        Filters(queue="a", routing_key="other"),
        Filters(routing_key=lambda key: key.startswith("x")),
        Filters(connection="connection"),
        Filters(connection="connection 71"),
        Filters(vhost="other"),
    ],
)
def test_non_matching_events_are_not_counted(filters: Filters, case: Case) -> None:
    assert filters.misses(case)
    trigger = Trigger("publish", filters)
    assert hits(trigger, case) == []
    assert trigger.seen == 0


def test_connection_object_filter_matches_by_identity(
    broker: TestBroker, connection: Connection
) -> None:
    assert connection_matches(connection, connection)
    assert not connection_matches(broker.connect(), connection)


def test_filter_that_does_not_apply_to_the_kind_is_rejected() -> None:
    with pytest.raises(ValueError, match="the queue filter does not apply to connect events"):
        Filters(queue="q").check("connect")
    with pytest.raises(ValueError, match="the routing_key filter does not apply to declare events"):
        Filters(routing_key="q").check("declare")
    with pytest.raises(ValueError, match="the exchange filter does not apply to requeue events"):
        Filters(exchange="q").check("requeue")
    Filters("x", "q", "key", "connection 1").check("publish")


def test_unknown_kind_of_event_is_rejected() -> None:
    assert checked_kind("publish") == "publish"
    with pytest.raises(
        ValueError, match=r"^unknown kind of event 'publishes'; .* publish, delivery, ack"
    ):
        checked_kind("publishes")


# -- Fault history


def test_fault_record_str_includes_the_time() -> None:
    record = FaultRecord(1_704_067_201_500, "nack", "nack() at publish to exchange 'x'")
    assert str(record) == "2024-01-01 00:00:01.500  nack() at publish to exchange 'x'"
    assert record == FaultRecord(1_704_067_201_500, "nack", "nack() at publish to exchange 'x'")


# -- Rejecting valid logins


def test_refused_user_fails_verification_with_the_correct_password() -> None:
    calls: list[str] = []

    def refuses(name: str) -> bool:
        calls.append(name)
        return len(calls) == 1

    users = RefusingUsers(refuses)
    assert not users.verify("guest", b"guest")
    assert users.verify("guest", b"guest")
    assert not users.verify("guest", b"wrong")
    assert calls == ["guest", "guest", "guest"]
    assert users.exists("guest")


def test_delivery_is_not_visible_until_its_faults_are_matched(
    faults: Faults, channel: Channel
) -> None:
    taken, hit = [], []

    def drain_during_match(_: str) -> bool:  # consumers read without the lock
        taken.extend(deliveries(channel))
        return True

    faults.on("delivery", queue=drain_during_match).call(hit.append)
    channel.consume("q")
    channel.publish("", "q", b"1")
    taken += deliveries(channel)
    assert [case.entry for case in hit] == taken != []


def test_trigger_starts_counting_when_it_gets_an_action(faults: Faults, channel: Channel) -> None:
    fault = faults.after(publish=1)
    channel.publish("", "q", b"1")  # by another thread
    fault.nack()
    channel.publish("", "q", b"2")
    assert confirms(channel) == [(1, True), (2, False)]


@pytest.mark.parametrize("end", ["close", "empty"])
def test_cleaning_up_a_virtual_host_keeps_the_faults_of_other_ones(
    broker: TestBroker, faults: Faults, channel: Channel, end: str
) -> None:
    theirs = new_vhost(broker, "theirs")
    faults.on("publish", vhost="theirs").drop_message().optional()
    faults.on("publish").drop_message().optional()
    faults.on("get", vhost="/").abort()
    faults.after(publish=2, vhost="/").nack()
    faults.after(publish=1, vhost="/").delay_confirm()
    channel.publish("", "q", b"1")
    getattr(theirs, end)()
    assert confirms(channel) == []
    channel.publish("", "q", b"2")
    channel.publish("", "q", b"3")
    assert confirms(channel) == [(2, False), (3, True)]
    assert [each.text[:15] for each in faults._take_unused()] == ["faults.on('get'"]
    other = (new_vhost(broker, "theirs") if end == "close" else theirs).connect().channel()
    other.declare_queue("q")
    other.publish("", "q", b"4")
    assert [each.body for each in theirs.messages("q")] == [b"4"]
