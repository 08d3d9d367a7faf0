"""The journal collects the changes that the model reports and hands them out in batches."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.errors import PreconditionFailed
from minibroker.storage.journal import journal as module
from minibroker.storage.journal import kinds
from minibroker.storage.journal.journal import store_id_of
from minibroker.storage.journal.messages import PENDING, SharedMessage
from minibroker.storage.journal.stores import (
    DelayedExchangeStore,
    QueueStore,
    QuorumQueueStore,
    StreamStore,
)

from ...broker.restarts import PERSISTENT, RestartableBroker, persistent

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.model.message import Message
    from minibroker.storage.journal.journal import Journal

KINDS = {"c": "classic", "q": "quorum", "s": "stream"}


@pytest.fixture
def channel(world: RestartableBroker) -> Channel:
    """Bind three durable queues to `amq.fanout`, sync, and return the channel."""
    channel = world.channel()
    for name in ("a", "b", "c"):
        channel.declare_queue(name, durable=True)
        channel.bind_queue(name, "amq.fanout")
    world.broker.sync()
    return channel


@pytest.fixture
def journal(world: RestartableBroker) -> Journal:
    return world.committer.journal


def message_of(world: RestartableBroker, queue: str) -> Message:
    answer = world.channel().get(queue)
    assert answer is not None
    return answer.entry.message


def test_each_durable_queue_has_a_store_of_its_type_with_a_unique_id(
    world: RestartableBroker,
) -> None:
    channel = world.channel()
    for name, kind in KINDS.items():
        channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
    channel.declare_queue("transient")
    channel.declare_queue("exclusive", durable=True, exclusive=True)
    queues = world.broker.vhosts["/"].queues
    assert [type(queues[name].store) for name in KINDS] == [
        QueueStore,
        QuorumQueueStore,
        StreamStore,
    ]
    assert queues["transient"].store is None
    assert queues["exclusive"].store is None
    numbers = [store_id_of(queues[name]) for name in KINDS]
    assert numbers == [1, 2, 3]
    for number, end in ((4, world.crash), (5, world.restart)):
        world.channel().delete_queue("s")
        world.broker.sync()
        end()
        world.channel().declare_queue("s", durable=True)
        assert store_id_of(world.broker.vhosts["/"].queues["s"]) == number


def test_delayed_exchanges_have_a_store(world: RestartableBroker) -> None:
    channel = world.channel()
    arguments = {"x-delayed-type": "direct"}
    channel.declare_exchange("d", "x-delayed-message", durable=True, arguments=arguments)
    channel.declare_exchange("t", "x-delayed-message", arguments=arguments)
    channel.declare_exchange("x", "direct", durable=True)
    exchanges = world.broker.vhosts["/"].exchanges
    assert isinstance(exchanges["d"].store, DelayedExchangeStore)
    assert exchanges["t"].store is exchanges["x"].store is None


def test_only_the_deletion_of_a_durable_exchange_is_recorded(
    world: RestartableBroker, channel: Channel, journal: Journal
) -> None:
    channel.declare_exchange("x", "direct", durable=True)
    channel.declare_exchange("t", "direct")
    world.broker.sync()
    channel.delete_exchange("t")
    assert not journal.has_work
    channel.delete_exchange("x")
    assert [kind for kind, _ in journal.items] == [kinds.EXCHANGE_REMOVED]


# -- one message in several queues


def test_message_routed_to_several_queues_is_one_record(
    world: RestartableBroker, channel: Channel, journal: Journal
) -> None:
    channel.publish("amq.fanout", "", b"m", PERSISTENT)
    (found,) = journal.items
    assert isinstance(found, SharedMessage)
    assert len(found.entries) == 3
    world.broker.sync()
    assert message_of(world, "a") is message_of(world, "b")


def test_message_gets_a_second_record_after_an_intervening_change(
    world: RestartableBroker, channel: Channel, journal: Journal
) -> None:
    channel.declare_queue("b2", durable=True)
    limit: dict[str, Any] = {
        "x-max-length": 0,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "b2",
    }
    channel.declare_queue("aa", durable=True, arguments=limit)
    channel.bind_queue("aa", "amq.fanout")
    world.broker.sync()
    channel.publish("amq.fanout", "", b"m", PERSISTENT)
    entries = [
        entry
        for item in journal.items
        for entry in (item.entries if isinstance(item, SharedMessage) else [item])
    ]
    assert sorted(entry.queue.name for entry in entries) == ["a", "aa", "b", "b2", "c"]
    records = [item.message for item in journal.items]
    assert len({id(message) for message in records}) == len(records) > 1
    world.restart()
    for name in ("a", "b", "c", "b2"):
        assert world.drained(name) == ["m"]


@pytest.mark.parametrize("most", [1, 2, 3])
def test_message_with_too_many_stores_is_split_across_records(
    world: RestartableBroker, channel: Channel, monkeypatch: pytest.MonkeyPatch, most: int
) -> None:
    monkeypatch.setattr(module, "MAX_STORE_REFS", most)
    for number in range(5):
        channel.declare_queue(f"more {number}", durable=True)
        channel.bind_queue(f"more {number}", "amq.fanout")
    for body in (b"1", b"2"):
        channel.publish("amq.fanout", "", body, PERSISTENT)
    world.restart()
    for name in ("a", "b", "c", *(f"more {number}" for number in range(5))):
        assert world.drained(name) == ["1", "2"]


# -- batches


def test_batch_contains_all_changes_since_the_previous_one(
    world: RestartableBroker, channel: Channel, journal: Journal
) -> None:
    assert not journal.has_work
    channel.confirm_select()
    channel.publish("", "a", b"12", PERSISTENT)
    channel.publish("", "a", b"34", PERSISTENT)
    assert (journal.has_work, bool(journal.confirms)) == (True, True)
    with world.writer.exclusive_commit():
        batch = journal.take_batch()
        journal.encode(batch)
    assert batch.position == world.committer.log.end
    assert (batch.confirms, batch.entries) == ({channel: 2}, 2)
    assert batch.size == len(b"".join(batch.parts))
    assert list(batch.stores) == [world.broker.vhosts["/"].queues["a"].store]
    assert not journal.has_work
    assert not journal.confirms
    assert journal.take_batch() is batch  # until it is written
    world.files = world.files.after_kill()  # the log is unusable without the removed batch
    world.broker._durability = None


def test_encoding_a_batch_assigns_the_record_positions(
    world: RestartableBroker, channel: Channel
) -> None:
    for number in range(5):
        channel.publish("", "a", b"%d" % number, PERSISTENT)
        if number % 2:
            world.broker.sync()
    ready = world.broker.vhosts["/"].queues["a"].ready  # type: ignore[attr-defined]  # it is a classic queue
    messages = [entry.message for entry in ready]
    assert [each.position == PENDING for each in messages] == [False] * 4 + [True]
    world.broker.sync()
    log = world.committer.log
    payloads = [payload for _, payload in log.read([each.position for each in messages])]
    assert [payload[-1:] for payload in payloads] == [b"%d" % number for number in range(5)]


def test_committer_is_notified_of_work_once_per_batch(
    world: RestartableBroker, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    notifications: list[str] = []
    monkeypatch.setattr(world.committer, "notify_work", lambda: notifications.append("work"))
    for _ in range(3):
        channel.publish("", "a", b"m", PERSISTENT)
        channel.bind_queue("a", "amq.direct", "k")
    assert notifications == ["work"]
    world.broker.sync()
    channel.unbind_queue("a", "amq.direct", "k")
    assert notifications == ["work"] * 2
    channel.confirm_select()
    channel.publish("", "a", b"m", PERSISTENT)
    channel.publish("", "a", b"m", PERSISTENT)
    assert notifications == ["work"] * 3  # a waiting publisher adds a notification


def test_full_journal_is_signaled_once_per_batch(
    world: RestartableBroker, channel: Channel, journal: Journal, monkeypatch: pytest.MonkeyPatch
) -> None:
    notifications: list[int] = []
    monkeypatch.setattr(
        world.committer, "on_journal_full", lambda: notifications.append(journal.size)
    )
    journal.max_bytes = journal.bytes_left = 5000
    for _ in range(10):
        channel.publish("", "a", bytes(1000), PERSISTENT)
    assert len(notifications) == 1
    assert 5000 < notifications[0] < 6000
    assert 10000 < journal.size < 12000
    world.broker.sync()
    assert journal.size == 0
    for _ in range(5):
        channel.publish("", "a", bytes(1000), PERSISTENT)
    assert len(notifications) == 2


# -- data that cannot be stored


def test_values_that_amqp_cannot_encode_are_rejected_up_front(
    world: RestartableBroker, channel: Channel, journal: Journal
) -> None:
    for properties in (persistent(headers={"big": 1 << 70}), persistent(app_id="a" * 256)):
        with pytest.raises(ValueError, match=r"big|app_id"):
            channel.publish("amq.fanout", "", b"m", properties)
    with pytest.raises(TypeError, match="own"):
        channel.declare_queue("q", durable=True, arguments={"own": object()})  # type: ignore[dict-item]  # invalid
    assert journal.items == []
    assert "q" not in world.broker.vhosts["/"].queues


def test_unencodable_dead_letter_does_not_abort_the_log(
    world: RestartableBroker, channel: Channel
) -> None:
    arguments = {"x-dead-letter-exchange": "amq.fanout", "x-dead-letter-routing-key": "k" * 300}
    try:
        channel.declare_queue("q", durable=True, arguments=arguments)
    except PreconditionFailed:
        return
    channel.publish("", "q", b"m", PERSISTENT)
    channel.consume("q")
    channel.reject(1, requeue=False)
    channel.publish("", "b", b"other", PERSISTENT)
    world.restart()
    assert world.drained("b") == ["m", "other"]
