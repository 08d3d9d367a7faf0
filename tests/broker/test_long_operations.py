"""Long operations run in slices, between which clients are served, with an unchanged result."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, Properties
from minibroker.common import time_slices
from minibroker.common.time_slices import run_in_slices
from minibroker.errors import PreconditionFailed

from ..support.invariants import check_invariants
from .restarts import PERSISTENT, RestartableBroker

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import ManualClock
    from minibroker.model.channel import Channel

BATCH_SIZE = 3
LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


def with_batch_size(broker: Broker, most: int = BATCH_SIZE) -> Broker:
    """Limit the number of entries that queues process per slice, and return the broker."""
    vhost = broker.vhosts["/"]
    vhost.work_batch_size = most
    return broker


def server_channel(broker: Broker) -> Channel:
    """Open a channel on a connection that cannot block, as a server's connections cannot."""
    return broker._attach("/", "guest").channel()


def counts(broker: Broker) -> dict[str, int]:
    """Return the number of ready messages in each queue."""
    return {queue.name: queue.message_count for queue in broker.vhosts["/"].queues.values()}


def filled(channel: Channel, number: int, **arguments: Any) -> Channel:
    """Declare `q` and `dead`, publish `number` messages to `q`, and return the channel."""
    channel.declare_queue("dead", durable=True)
    channel.declare_queue("q", durable=True, arguments={**LETTERS, **arguments})
    for each in range(number):
        channel.publish("", "q", str(each).encode(), PERSISTENT)
    return channel


def drained(channel: Channel, queue: str) -> list[int]:
    """Remove a queue's ready messages and return their numbers."""
    found = []
    while answer := channel.get(queue, no_ack=True):
        found.append(int(answer.entry.message.body))
    return found


def test_other_threads_get_the_lock_between_slices() -> None:
    lock = threading.RLock()
    began, taken = threading.Event(), threading.Event()

    def other() -> None:
        began.wait(60)
        with lock:
            taken.set()

    thread = threading.Thread(target=other)
    thread.start()

    def step() -> bool:
        began.set()
        return not taken.is_set()

    run_in_slices(lock, step)  # ends only if the other thread gets the lock
    thread.join(60)
    assert not thread.is_alive()


@pytest.mark.parametrize(("requeue", "queue"), [(True, "q"), (False, "dead")])
def test_large_in_process_settlement_is_complete_on_return(
    broker: Broker, requeue: bool, queue: str
) -> None:
    channel = filled(with_batch_size(broker).connect().channel(), 20)
    for _ in range(20):
        channel.get("q")
    channel.nack(0, multiple=True, requeue=requeue)
    assert drained(channel, queue) == list(range(20))


def test_deferred_settlement_of_a_network_client_invalidates_its_tags_at_once(
    broker: Broker, clock: ManualClock
) -> None:
    channel = filled(server_channel(with_batch_size(broker)), 20)
    for _ in range(20):
        channel.get("q")
    channel.nack(0, multiple=True, requeue=False)
    assert counts(broker) == {"dead": 0, "q": 0}
    assert broker.vhosts["/"].queues["q"].unacked == 20
    with pytest.raises(PreconditionFailed, match="unknown delivery tag 20"):
        channel.ack(20)
    clock.advance(0)
    assert drained(channel, "dead") == list(range(20))


@pytest.mark.parametrize("after", [0, 1, 2, 5])
@pytest.mark.parametrize("requeue", [True, False])
def test_crash_between_slices_loses_and_duplicates_nothing(
    world: RestartableBroker, after: int, requeue: bool
) -> None:
    channel = filled(server_channel(with_batch_size(world.broker)), 20)
    for _ in range(20):
        channel.get("q")
    channel.nack(0, multiple=True, requeue=requeue)
    for _ in range(after):
        world.broker.vhosts["/"].settlement_backlog.step()
    world.checkpoint()
    world.crash()
    found = sorted(map(int, world.drained("q") + world.drained("dead")))
    assert found == list(range(20))


def test_closing_a_connection_requeues_all_messages(broker: Broker, clock: ManualClock) -> None:
    channel = filled(server_channel(with_batch_size(broker)), 20)
    for _ in range(20):
        channel.get("q")
    channel.connection.close()
    check_invariants(broker)
    clock.advance(0)
    assert drained(broker.connect().channel(), "q") == list(range(20))


def test_many_channels_with_few_unacked_messages_are_requeued_in_slices(
    broker: Broker, clock: ManualClock
) -> None:
    connection = filled(server_channel(with_batch_size(broker)), 20).connection
    for _ in range(10):
        channel = connection.channel()
        channel.qos(2)
        channel.consume("q")
    connection.close()
    queue = broker.vhosts["/"].queues["q"]
    assert (queue.message_count, queue.unacked) == (0, 20)
    check_invariants(broker)
    clock.advance(0)
    assert drained(broker.connect().channel(), "q") == list(range(20))


def test_large_nack_across_consumers_is_processed_in_consumer_tag_order(
    broker: Broker, clock: ManualClock
) -> None:
    channel = filled(server_channel(with_batch_size(broker, most=1000)), 20)
    channel.qos(10)
    channel.consume("q", tag="b")
    channel.consume("q", tag="a")
    vhost = broker.vhosts["/"]
    vhost.settlement_backlog.most = BATCH_SIZE
    channel.nack(0, multiple=True, requeue=False)
    clock.advance(0)
    assert drained(channel, "dead") == [*range(10, 20), *range(10)]


def test_clients_are_served_while_a_vhost_is_deleted(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker.add_vhost("v")
    vhost, channel = broker.vhosts["v"], broker.connect("v").channel()
    for each in range(3):
        channel.declare_queue(str(each), durable=True)
    came = []

    def one_by_one(guard: object, step: Callable[[], bool]) -> None:
        while step():
            came.append(broker.connect("v"))
            came[-1].channel().declare_queue(f"new {len(came)}")

    monkeypatch.setattr("minibroker.core.administration.run_in_slices", one_by_one)
    broker.delete_vhost("v")
    assert [each.closed for each in came] == [True, True]
    assert (vhost.queues, "v" in broker.vhosts) == ({}, False)


def transaction(channel: Channel) -> Channel:
    """Reject 20 messages and publish 20 more in an uncommitted transaction."""
    filled(channel, 20)
    channel.tx_select()
    for each in range(20):
        channel.get("q")
        channel.publish("", "dead", str(each).encode(), PERSISTENT)
    channel.nack(0, multiple=True, requeue=False)
    return channel


def test_clients_are_served_while_a_transaction_is_committed(
    broker: Broker, clock: ManualClock
) -> None:
    channel = transaction(server_channel(with_batch_size(broker)))
    channel._begin_commit(send_event=True)
    assert counts(broker) == {"dead": BATCH_SIZE, "q": 0}
    check_invariants(broker)
    assert broker.connect().channel().get("dead", no_ack=True) is not None
    assert not channel.connection.delivery_queue
    clock.advance(0)
    assert counts(broker) == {"dead": 39, "q": 0}
    assert [event.error for event in channel.connection.delivery_queue] == [None]


@pytest.mark.parametrize("after", range(0, 15, 2))
def test_transaction_is_logged_atomically(world: RestartableBroker, after: int) -> None:
    channel = transaction(server_channel(with_batch_size(world.broker)))
    world.broker.sync()
    channel._begin_commit(send_event=True)
    for _ in range(after):
        world.broker._model.atomic_jobs.step()
    if after % 4:
        other = world.channel()
        other.declare_queue("other", durable=True)
        world.checkpoint()
    world.crash()
    left = {name: len(world.drained(name)) for name in ("q", "dead")}
    assert left == ({"q": 0, "dead": 40} if after % 4 else {"q": 20, "dead": 0})


def test_network_tx_commit_is_answered_after_it_is_logged(world: RestartableBroker) -> None:
    channel = transaction(server_channel(with_batch_size(world.broker)))
    channel._begin_commit(send_event=True)
    while world.broker._model.atomic_jobs.step():
        pass
    assert not channel.connection.delivery_queue
    world.broker.sync()
    assert [event.error for event in channel.connection.delivery_queue] == [None]


def test_transaction_completes_even_if_a_queue_rejects_part_of_it(
    broker: Broker,
) -> None:
    channel = with_batch_size(broker).connect().channel()
    channel.declare_queue("q", arguments={"x-max-length": 5, "x-overflow": "reject-publish"})
    channel.declare_queue("r")
    channel.tx_select()
    for _ in range(10):
        channel.publish("", "q", b"")
        channel.publish("", "r", b"")
    with pytest.raises(PreconditionFailed, match="partial tx completion"):
        channel.tx_commit()
    assert counts(broker) == {"q": 5, "r": 10}


@pytest.mark.parametrize("most", [BATCH_SIZE, 1 << 30])
@pytest.mark.parametrize("seed", range(10))
def test_large_transaction_has_the_same_result_as_separate_publishes(
    make_broker: Callable[..., Broker], clock: ManualClock, seed: int, most: int
) -> None:
    """The result is independent of the messages' routes and of waiting consumers."""
    found = []
    for in_transaction in (False, True):
        broker, random = with_batch_size(make_broker(), most), Random(seed)
        channel = broker.connect().channel()
        _declare(channel, random)
        channel.declare_queue("e", arguments={"x-max-priority": 3})
        for name in "bd":
            channel.bind_queue(name, "amq.fanout")
        consuming = broker.connect().channel()
        for name in random.choices("abcde", k=3):
            consuming.qos(random.choice([1, 3, 100]))
            consuming.consume(name)
        if in_transaction:
            channel.tx_select()
        names = random.choice(["a", "bd", "abcde"])
        for each in range(40):
            exchange = random.choice(["", "", "", "amq.fanout"]) if len(names) > 2 else ""
            expires = random.choice([None] * 30 + ["500"])
            properties = Properties(expiration=expires, priority=random.choice([None, 2]))
            channel.publish(exchange, random.choice(names), str(each).encode(), properties)
        if in_transaction:
            channel.tx_commit()
        clock.advance(0)
        check_invariants(broker)
        taken = [
            (entry.queue.name, entry.message.body) for entry in consuming.connection.delivery_queue
        ]
        reader = broker.connect().channel()
        left = [drained(reader, name) for name in "abcde"]
        found.append(([[body for name, body in taken if name == each] for each in "abcde"], left))
        broker.close()
    assert found[0] == found[1]


def test_a_consumer_of_several_queues_gets_a_transaction_in_the_order_of_its_messages(
    broker: Broker,
) -> None:
    connection = broker.connect()
    consuming, channel = connection.channel(), broker.connect().channel()
    names = [f"q{number}" for number in range(9)]
    for name in names:
        channel.declare_queue(name)
        consuming.consume(name)
    channel.tx_select()
    for name in names:
        channel.publish("", name, b"")
    channel.tx_commit()
    assert [entry.queue.name for entry in connection.delivery_queue] == names


def test_expired_message_is_not_delivered_while_it_awaits_dead_lettering(
    broker: Broker, clock: ManualClock
) -> None:
    channel = filled(server_channel(with_batch_size(broker)), 20, **{"x-message-ttl": 1000})
    clock._detach(broker)
    clock.advance("2s")
    channel.publish("", "q", b"20", PERSISTENT)
    channel.consume("q", no_ack=True)
    outbox = channel.connection.delivery_queue
    assert not outbox
    channel.publish("", "q", b"21", PERSISTENT)
    assert not outbox  # a new message does not overtake queued ones
    clock._attach(broker)
    clock.advance(0)
    assert [int(entry.message.body) for entry in outbox] == [20, 21]
    assert drained(broker.connect().channel(), "dead") == list(range(20))


def test_get_skips_all_expired_messages(broker: Broker, clock: ManualClock) -> None:
    channel = filled(with_batch_size(broker).connect().channel(), 20, **{"x-message-ttl": 1000})
    clock._detach(broker)
    clock.advance("2s")
    channel.publish("", "q", b"20", PERSISTENT)
    answer = channel.get("q")
    assert answer is not None
    assert answer.entry.message.body == b"20"
    clock._attach(broker)
    clock.advance(0)
    assert counts(broker) == {"dead": 20, "q": 0}


def test_a_new_limit_drops_the_oldest_in_order(broker: Broker, clock: ManualClock) -> None:
    channel = filled(with_batch_size(broker).connect().channel(), 20)
    broker.set_policy("short", "^q$", {"max-length": 5})
    channel.publish("", "q", b"20", PERSISTENT)
    clock.advance(0)
    assert drained(channel, "dead") == list(range(16))
    assert drained(channel, "q") == list(range(16, 21))


def test_in_process_consumer_has_the_whole_backlog_on_return(broker: Broker) -> None:
    channel = filled(with_batch_size(broker).connect().channel(), 20)
    channel.consume("q", no_ack=True)
    assert [int(entry.message.body) for entry in channel.connection.delivery_queue] == list(
        range(20)
    )


def _declare(channel: Channel, random: Random) -> None:
    kinds: list[dict[str, Any]] = [{}, {"x-max-length": 12}, {"x-message-ttl": 3000}]
    for name in ("a", "b", "c"):
        letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": random.choice("abcd")}
        channel.declare_queue(name, arguments={**letters, **random.choice(kinds)})
    channel.declare_queue("d")


def _step(channel: Channel, clock: ManualClock, random: Random) -> None:
    roll, queue, number = random.random(), random.choice("abcd"), random.randrange(10)
    if roll < 0.5:
        for each in range(number):
            expiration = random.choice([None, None, "2000"])
            channel.publish("", queue, str(each).encode(), Properties(expiration=expiration))
    elif roll < 0.7:
        for _ in range(number):
            channel.get(queue)
    elif roll < 0.8:
        channel.nack(0, multiple=True, requeue=random.random() < 0.5)
    elif roll < 0.85:
        channel.recover()
    elif roll < 0.9:
        channel.purge_queue(queue)
    else:
        clock.advance(random.choice([0, 1]))
        return
    clock.advance(0)


@pytest.mark.sample(3)
@pytest.mark.parametrize("seed", range(30))
def test_result_is_independent_of_the_slice_size(
    make_broker: Callable[..., Broker], clock: ManualClock, seed: int
) -> None:
    def run(most: int) -> list[list[int]]:
        broker, random = with_batch_size(make_broker(), most), Random(seed)
        channel = broker.connect().channel()
        _declare(channel, random)
        for _ in range(60):
            _step(channel, clock, random)
            check_invariants(broker)
        left = [drained(channel, name) for name in "abcd"]
        broker.close()
        return left

    assert run(2) == run(1 << 30)


def test_delayed_messages_with_the_same_due_time_arrive_in_order(
    broker: Broker, clock: ManualClock
) -> None:
    vhost = with_batch_size(broker).vhosts["/"]
    vhost.work_batch_size = BATCH_SIZE
    channel = filled(broker.connect().channel(), 0)
    channel.declare_exchange("x", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.bind_queue("q", "x", "")
    for each in range(20):
        channel.publish("x", "", str(each).encode(), Properties(headers={"x-delay": 1000}))
    assert clock.advance("1s") is None
    assert drained(channel, "q") == list(range(20))


@pytest.mark.parametrize("lets_go_at", [1, time_slices.YIELD_ATTEMPTS])
@pytest.mark.parametrize("call", ["publish", "get", "ack"])
def test_thread_yields_to_the_lock_holder_before_blocking(
    broker: Broker, channel: Channel, monkeypatch: pytest.MonkeyPatch, call: str, lets_go_at: int
) -> None:
    channel.declare_queue("q")
    channel.publish("", "q", b"")
    tag = channel.get("q").entry.tag
    arguments = {"publish": ("", "q", b""), "get": ("q",), "ack": (tag,)}[call]
    slept: list[float] = []

    def sleep(seconds: float) -> None:
        slept.append(seconds)
        if len(slept) == lets_go_at:
            owner.submit(broker._lock.release).result()

    monkeypatch.setattr(time_slices, "time", SimpleNamespace(sleep=sleep))
    with ThreadPoolExecutor(1) as owner:
        owner.submit(broker._lock.acquire).result()
        getattr(channel, call)(*arguments)
    assert slept == [0] * lets_go_at
    assert not broker._lock._is_owned()


def test_thread_blocks_if_the_lock_stays_held() -> None:
    asked: list[bool] = []
    time_slices.yield_and_acquire(
        SimpleNamespace(acquire=lambda blocking=True: asked.append(blocking))
    )
    assert asked == [False] * time_slices.YIELD_ATTEMPTS + [True]
