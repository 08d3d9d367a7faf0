"""Timers that come due while the log is closed run at opening."""

from __future__ import annotations

import errno
import threading
import tracemalloc
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker.model.queues.classic import EXPIRY_BATCH
from minibroker.model.timers import Timers

from ...broker.restarts import PERSISTENT, RestartableBroker, persistent

if TYPE_CHECKING:
    from minibroker import ManualClock
    from minibroker.model.channel import Channel


def dead_letter_to(queue: str, **arguments: Any) -> dict[str, Any]:
    """Return the arguments for a queue that dead-letters to `queue`."""
    named = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue, **named}


def ready(world: RestartableBroker) -> dict[str, int]:
    """Return the ready count of each non-empty queue, without advancing the clock."""
    queues = world.broker.vhosts["/"].queues.values()
    return {queue.name: queue.message_count for queue in queues if queue.message_count}


@pytest.fixture
def channel(world: RestartableBroker) -> Channel:
    """Declare the durable queue `dead` and return the channel."""
    channel = world.channel()
    channel.declare_queue("dead", durable=True)
    return channel


@pytest.mark.parametrize("kind", ["classic", "quorum"])
@pytest.mark.parametrize("ends", ["in order", "by a crash"])
def test_overdue_messages_have_expired_after_opening(
    world: RestartableBroker, channel: Channel, clock: ManualClock, kind: str, ends: str
) -> None:
    arguments = {"x-queue-type": kind, **dead_letter_to("dead", message_ttl=60_000)}
    channel.declare_queue("q", durable=True, arguments=arguments)
    channel.declare_queue("plain", durable=True, arguments={"x-queue-type": kind})
    channel.publish("", "q", b"of the queue", PERSISTENT)
    channel.publish("", "plain", b"of the message", persistent(expiration="60000"))
    world.broker.sync()
    if ends == "in order":
        world.close()
        clock.advance("1m")
        world.broker  # noqa: B018 -- opens it
    else:
        clock._detach(world.broker)
        clock.advance("1m")
        world.crash()
    assert ready(world) == {"dead": 1}
    assert world.drained("dead") == ["of the queue"]


def test_message_not_yet_due_expires_at_its_original_time(
    world: RestartableBroker, channel: Channel, clock: ManualClock
) -> None:
    channel.declare_queue("q", durable=True, arguments=dead_letter_to("dead", message_ttl=60_000))
    channel.publish("", "q", b"m", PERSISTENT)
    world.close()
    clock.advance("59s")
    assert ready(world) == {"q": 1}
    clock.advance("1s")
    assert ready(world) == {"dead": 1}


def test_overdue_delayed_messages_arrive_in_due_order(
    world: RestartableBroker, channel: Channel, clock: ManualClock
) -> None:
    kind = {"x-delayed-type": "fanout"}
    channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=kind)
    channel.bind_queue("dead", "later")
    for delay in (3_000, 1_000, 2_000, 4_000):
        channel.publish("later", "", str(delay).encode(), persistent(headers={"x-delay": delay}))
    world.close()
    clock.advance("3s")
    assert ready(world) == {"dead": 3}
    assert world.drained("dead") == ["1000", "2000", "3000"]


def test_message_follows_a_dead_letter_chain_until_it_must_wait(
    world: RestartableBroker, channel: Channel, clock: ManualClock
) -> None:
    channel.declare_queue("1", durable=True, arguments=dead_letter_to("2", message_ttl=60_000))
    channel.declare_queue("2", durable=True, arguments=dead_letter_to("3", message_ttl=0))
    channel.declare_queue("3", durable=True, arguments=dead_letter_to("4", max_length=0))
    channel.declare_queue("4", durable=True, arguments=dead_letter_to("dead", message_ttl=5_000))
    channel.publish("", "1", b"m", PERSISTENT)
    world.close()
    clock.advance("1h")
    assert ready(world) == {"4": 1}  # the 5 s TTL started on arrival in this queue
    clock.advance("5s")
    assert ready(world) == {"dead": 1}


def test_unacked_message_over_the_delivery_limit_is_dead_lettered_after_a_crash(
    world: RestartableBroker, channel: Channel, clock: ManualClock
) -> None:
    arguments = {"x-queue-type": "quorum", **dead_letter_to("dead", delivery_limit=0)}
    channel.declare_queue("q", durable=True, arguments=arguments)
    channel.publish("", "q", b"m", PERSISTENT)
    assert channel.get("q") is not None
    world.broker.sync()
    world.crash()
    assert ready(world) == {"dead": 1}


@pytest.mark.integration
def test_expired_backlog_is_committed_incrementally(
    world: RestartableBroker, channel: Channel, clock: ManualClock
) -> None:
    channel.declare_queue("q", durable=True, arguments=dead_letter_to("dead", message_ttl=1_000))
    body, count = bytes(8 << 10), EXPIRY_BATCH + 100
    for _ in range(count):
        channel.publish("", "q", body, PERSISTENT)
    world.close()
    clock.advance("1h")
    assert ready(world) == {"dead": count}
    assert world.committer.journal.size < count * len(body) / 2
    world.crash()  # uncommitted expiries are repeated
    assert ready(world) == {"dead": count}


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("fsync", ["always", "never"])
@pytest.mark.parametrize(
    "arguments", [{"x-message-ttl": 1_000}, {"x-queue-type": "stream", "x-max-age": "1s"}]
)
def test_dropped_backlog_is_never_fully_in_memory(clock, tmp_path, monkeypatch, arguments, fsync):
    monkeypatch.setattr("minibroker.model.queues.classic.EXPIRY_BATCH", 4)
    monkeypatch.setattr("minibroker.model.queues.stream.EXPIRY_BATCH", 4)
    monkeypatch.setattr("minibroker.storage.commit.writer.MAX_DROPPED_BYTES", 8 << 20)
    body, count = bytes(1 << 20), 64
    with Broker(data=tmp_path, clock=clock, fsync="never", segment_size=len(body)) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True, arguments=arguments)
        for _ in range(count):
            channel.publish("", "q", body, PERSISTENT)
    clock.advance("1h")
    tracemalloc.start()
    try:
        with Broker(data=tmp_path, clock=clock, fsync=fsync, segment_size=len(body)) as broker:
            assert broker.vhosts["/"].queues["q"].message_count == 0
        assert tracemalloc.get_traced_memory()[1] < count * len(body) / 2
    finally:
        tracemalloc.stop()


class StallingClock:
    """A non-manual clock that stalls the timer thread, as an overloaded machine would."""

    def __init__(self, time: int) -> None:
        self.time = time
        self.idle = threading.Event()

    def now(self) -> int:
        if threading.current_thread().name == "minibroker-ticker":
            self.idle.wait(10)
        return self.time


def test_overdue_timers_run_without_the_timer_thread(
    world: RestartableBroker, channel: Channel, clock: ManualClock
) -> None:
    channel.declare_queue("q", durable=True, arguments=dead_letter_to("dead", message_ttl=1_000))
    channel.publish("", "q", b"m", PERSISTENT)
    world.close()
    late = StallingClock(clock.now() + 1_000)
    with Broker(data=world.files, clock=late) as broker:
        try:
            assert broker.vhosts["/"].queues["dead"].message_count == 1
        finally:
            late.idle.set()


def test_timer_failure_while_opening_does_not_prevent_opening(
    world: RestartableBroker, channel: Channel, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    channel.declare_queue("q", durable=True, arguments=dead_letter_to("dead", message_ttl=60_000))
    channel.publish("", "q", b"m", PERSISTENT)
    world.close()
    clock.advance("1m")
    run, failures = Timers.run_next, [OSError(errno.EMFILE, "too many")]

    def fail_once(*arguments: Any) -> bool:
        if failures:
            raise failures.pop()
        return run(*arguments)

    monkeypatch.setattr(Timers, "run_next", fail_once)
    assert (ready(world), failures) == ({"dead": 1}, [])
