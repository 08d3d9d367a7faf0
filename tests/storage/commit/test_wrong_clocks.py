"""Wrong and corrected wall clocks: messages never expire early, and always expire eventually."""

from __future__ import annotations

import sys
from itertools import count as count_up
from typing import TYPE_CHECKING, Any
from uuid import UUID

import pytest

from minibroker import ManualClock
from minibroker.clock import SystemClock
from minibroker.model.queues.paged import PAGE_ENTRIES

from ...broker.restarts import PERSISTENT, RestartableBroker, persistent

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker.model.channel import Channel

SECOND, MINUTE, HOUR, DAY = 1_000, 60_000, 3_600_000, 86_400_000
NOON = ManualClock().now() + 200 * DAY
BOOTS = count_up()


class Machine(ManualClock):
    """A booted machine's clocks: monotonic time, and a wall clock that can be set."""

    def __init__(self, wall: int) -> None:
        super().__init__(wall)
        self.skew = 0
        self.boot = f"boot {next(BOOTS)}", wall

    def _uptime(self) -> tuple[str, int]:
        return self.boot[0], self.now() - self.boot[1]

    def wall(self) -> int:
        return self.now() + self.skew

    def set(self, wall: int) -> None:
        """Set the wall clock, and advance by the second that the broker needs to detect it."""
        self.skew = wall - self.now()
        self.advance("1s")


@pytest.fixture
def world() -> Iterator[RestartableBroker]:
    """Yield a broker with a correct wall clock and the queue `dead`."""
    world = RestartableBroker(Machine(NOON))
    world.channel().declare_queue("dead", durable=True)
    yield world
    world.close()


def reboot(world: RestartableBroker, wall: int, *, crashed: bool = False) -> Machine:
    """Stop the broker, and reopen it on a machine that boots with the time `wall`."""
    if crashed:
        world.broker.sync()
        world.clock = machine = Machine(wall)
        world.crash()
    else:
        world.close()
        world.clock = machine = Machine(wall)
        world.broker  # noqa: B018 -- opens it
    return machine


def waiting_queue(channel: Channel, name: str, ttl: int, kind: str = "classic") -> None:
    """Declare a queue whose messages expire to `dead` after `ttl` milliseconds."""
    to_dead: dict[str, Any] = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    arguments = {"x-queue-type": kind, "x-message-ttl": ttl, **to_dead}
    channel.declare_queue(name, durable=True, arguments=arguments)


def delay(channel: Channel, milliseconds: int, count: int = 1) -> None:
    """Publish messages that a delayed exchange routes to `dead`."""
    kind = {"x-delayed-type": "fanout"}
    channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=kind)
    channel.bind_queue("dead", "later")
    for _ in range(count):
        channel.publish("later", "", b"m", persistent(headers={"x-delay": milliseconds}))


@pytest.mark.parametrize("wall", [0, 30 * SECOND, NOON - DAY, NOON - HOUR])
@pytest.mark.parametrize("crashed", [False, True])
def test_message_expires_on_time_although_the_clock_went_back(
    world: RestartableBroker, wall: int, crashed: bool
) -> None:
    waiting_queue(world.channel(), "q", 2 * SECOND)
    world.channel().publish("", "q", b"m", PERSISTENT)
    machine = reboot(world, wall, crashed=crashed)
    machine.advance("1999ms")
    assert world.count("q") == 1
    machine.advance("1ms")
    assert world.count("dead") == 1


@pytest.mark.parametrize("kind", ["classic", "quorum"])
@pytest.mark.parametrize("count", [1, 3 * PAGE_ENTRIES])
def test_only_overdue_messages_expire_when_the_clock_is_corrected(
    world: RestartableBroker, kind: str, count: int
) -> None:
    waiting_queue(world.channel(), "hour", HOUR, kind)
    waiting_queue(world.channel(), "day", DAY, kind)
    channel = world.channel()
    for _ in range(count):
        channel.publish("", "hour", b"m", PERSISTENT)
        channel.publish("", "day", b"m", PERSISTENT)
    machine = reboot(world, 0)  # three hours later
    machine.advance("1m")
    waiting_queue(world.channel(), "new", HOUR, kind)
    world.channel().publish("", "new", b"m", PERSISTENT)
    assert (world.count("hour"), world.count("day")) == (count, count)
    machine.set(NOON + 3 * HOUR)
    assert (world.count("hour"), world.count("day"), world.count("new")) == (0, count, 1)
    machine.advance("1h")
    assert (world.count("day"), world.count("new")) == (count, 0)
    machine.advance("20h")
    assert (world.count("day"), world.count("dead")) == (0, 2 * count + 1)


def test_correction_applies_to_delayed_unacked_and_stream_messages(
    world: RestartableBroker,
) -> None:
    channel = world.channel()
    delay(channel, HOUR)
    delay(channel, DAY)
    aging = {"x-queue-type": "stream", "x-max-age": "1h"}
    channel.declare_queue("stream", durable=True, arguments=aging)
    channel.publish("", "stream", b"m", PERSISTENT)
    waiting_queue(channel, "q", HOUR)
    channel.publish("", "q", b"m", PERSISTENT)
    machine = reboot(world, 0)
    channel = world.channel()
    assert channel.get("q") is not None
    assert (world.count("dead"), world.count("stream")) == (0, 1)
    machine.set(NOON + 3 * HOUR)
    assert (world.count("dead"), world.count("stream")) == (1, 0)
    channel.close()  # requeues the unacked message, which has expired
    assert world.count("dead") == 2


@pytest.mark.parametrize("crashed", [False, True])
@pytest.mark.parametrize("got_the_time", [False, True])
def test_message_published_under_a_wrong_clock_does_not_expire_early(
    world: RestartableBroker, crashed: bool, got_the_time: bool
) -> None:
    waiting_queue(world.channel(), "old", DAY)
    world.channel().publish("", "old", b"m", PERSISTENT)
    machine = reboot(world, 30 * SECOND)
    waiting_queue(world.channel(), "q", HOUR)
    world.channel().publish("", "q", b"m", PERSISTENT)
    machine.advance("10m")
    if got_the_time:
        machine.set(NOON + 12 * HOUR)
        world.channel().publish("", "q", b"m", PERSISTENT)
    machine = reboot(world, NOON + 12 * HOUR + MINUTE, crashed=crashed)
    assert (world.count("q"), world.count("old")) == (1 + got_the_time, 1)
    machine.advance("1h")
    assert world.count("q") == 0
    machine.advance("11h")
    assert world.count("old") == 0


@pytest.mark.integration
def test_time_keeps_advancing_if_the_clock_is_never_corrected(
    world: RestartableBroker,
) -> None:
    waiting_queue(world.channel(), "q", HOUR)
    world.channel().publish("", "q", b"m", PERSISTENT)
    for _ in range(3):
        machine = reboot(world, 0)
        machine.advance("19m")
        assert world.count("q") == 1
    machine.advance("3m")
    assert world.count("q") == 0


def test_log_created_in_1970_measures_time_correctly() -> None:
    world = RestartableBroker(Machine(0))
    world.channel().declare_queue("dead", durable=True)
    waiting_queue(world.channel(), "q", HOUR)
    world.channel().publish("", "q", b"m", PERSISTENT)
    machine = reboot(world, NOON)
    assert world.count("q") == 1
    machine.advance("30m")
    reboot(world, NOON + HOUR)
    assert world.count("q") == 0
    world.close()


def test_changing_the_clock_of_a_running_broker_has_no_effect(world: RestartableBroker) -> None:
    assert isinstance(world.clock, Machine)
    machine = world.clock
    waiting_queue(world.channel(), "q", HOUR)
    world.channel().publish("", "q", b"m", PERSISTENT)
    for wall in (NOON + DAY, NOON - 3 * HOUR, 0, NOON):
        machine.set(wall)
        machine.advance("14m")
        assert world.count("q") == 1
    machine.advance("4m")
    assert world.count("q") == 0


@pytest.mark.parametrize("skew", [-3 * HOUR, DAY])
def test_changing_the_clock_has_no_effect_after_a_restart_either(
    world: RestartableBroker, skew: int
) -> None:
    assert isinstance(world.clock, Machine)
    waiting_queue(world.channel(), "q", HOUR)
    world.channel().publish("", "q", b"m", PERSISTENT)
    world.clock.set(NOON + skew)
    machine = reboot(world, NOON + skew + 30 * MINUTE)
    assert world.count("q") == 1
    machine.advance("30m")
    assert world.count("q") == 0


@pytest.mark.parametrize("skew", [3 * DAY, -3 * HOUR, -NOON])
@pytest.mark.parametrize("crashed", [False, True])
def test_setting_the_clock_while_the_log_is_closed_is_not_downtime(
    world: RestartableBroker, skew: int, crashed: bool
) -> None:
    machine, channel = world.clock, world.channel()
    waiting_queue(channel, "q", HOUR)
    channel.publish("", "q", b"m", PERSISTENT)
    delay(channel, 2 * HOUR)
    for minutes, dead in ((0, 0), (59, 0), (1, 1), (59, 1), (1, 2)):
        world.broker.sync()
        left = world.files.after_kill()
        world.close()
        world.files = left if crashed else world.files
        machine.skew = skew
        machine.advance(minutes * 60)
        assert world.count("dead") == dead


def test_downtime_before_a_reboot_counts_once_the_clock_is_set_between_two_runs(
    world: RestartableBroker,
) -> None:
    delay(world.channel(), HOUR, count=600)
    machine = reboot(world, 0, crashed=True)
    delay(world.channel(), HOUR)
    world.close()
    machine.set(NOON + 3 * HOUR)
    assert world.count("dead") == 600
    machine.advance("1h")
    assert world.count("dead") == 601


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no boot ID")
def test_the_system_clock_reports_its_uptime_unless_a_source_is_replaced() -> None:
    (boot, before), (same, after) = SystemClock()._uptime(), SystemClock()._uptime()
    assert UUID(boot) == UUID(same)
    assert 0 < before <= after
    assert SystemClock(wall=lambda: 0)._uptime() is None


def test_log_from_the_future_resumes_its_time_when_opened(world: RestartableBroker) -> None:
    reboot(world, NOON + 10_000 * DAY)
    waiting_queue(world.channel(), "q", HOUR)
    world.channel().publish("", "q", b"m", PERSISTENT)
    machine = reboot(world, NOON + DAY)
    machine.advance("20m")
    assert world.count("q") == 1
    machine = reboot(world, NOON + DAY + 50 * MINUTE)  # elapsed time counts from here
    machine.advance("9m")
    assert world.count("q") == 1
    machine.advance("1m")
    assert world.count("q") == 0


def test_x_death_timestamps_use_the_wall_clock(world: RestartableBroker) -> None:
    machine = reboot(world, 0)
    waiting_queue(world.channel(), "q", SECOND)
    machine.set(NOON)
    world.channel().publish("", "q", b"m", PERSISTENT)
    machine.advance("1s")
    answer = world.channel().get("dead")
    assert answer is not None
    (death,) = answer.entry.message.headers["x-death"]  # type: ignore[misc, union-attr]  # a list
    assert death["time"].timestamp() * 1000 == machine.wall()  # type: ignore[index, union-attr, call-overload]  # a table
