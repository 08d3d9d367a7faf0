"""Property test: a fork behaves like the original broker after it has lost all connections."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker import Broker, ManualClock
from minibroker.model.profile import PROFILES
from minibroker.snapshots import apply, take

from ..support.invariants import check_invariants
from .contents import contents
from .steps import STEPS, Driver, Step, topology

if TYPE_CHECKING:
    from collections.abc import Iterator


@given(profile=st.sampled_from(sorted(PROFILES)), before=STEPS, after=STEPS)
@settings(max_examples=20)
def test_fork_behaves_like_the_broker_without_its_connections(
    profile: str, before: list[Step], after: list[Step]
) -> None:
    clock = ManualClock()
    with Broker(clock=clock, profile=profile) as broker:
        driver = Driver(broker)
        topology(driver)
        for step in before:
            driver.take(step)
        untouched = contents(broker)
        snapshot = take(broker)
        assert contents(broker) == untouched
        check_invariants(broker)
        with Broker(clock=ManualClock(clock.now()), profile=profile) as fork:
            apply(fork, snapshot)
            check_invariants(fork)
            driver.connection.close()
            assert contents(fork) == contents(broker)
            for _ in compared(broker, fork, after):
                check_invariants(fork)
                check_invariants(broker)


def compared(broker: Broker, fork: Broker, steps: list[Step]) -> Iterator[None]:
    """Run each step on both brokers, assert that they agree, and yield."""
    one, other = Driver(broker), Driver(fork)
    for step in steps:
        assert one.take(step) == other.take(step)
        assert one.delivered() == other.delivered()
        assert contents(broker) == contents(fork)
        yield
