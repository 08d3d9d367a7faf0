"""A signal handler that raises at any point of a commit causes no lost or duplicated data.

Python runs a signal handler between calls, or at the start or end of one. The tests use a profile
hook, which runs at the same points.
"""

from __future__ import annotations

import signal
import sys
from typing import TYPE_CHECKING, Any

import pytest

from ...broker.restarts import PERSISTENT, RestartableBroker
from ...support.invariants import check_invariants
from ...support.tracing import run_profiled

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import ManualClock


class SoftTimeLimitExceeded(Exception):
    """The exception that Celery raises in a task that runs too long."""


def interrupted_at(
    moment: int, work: Callable[[], object], raised: type[BaseException] = KeyboardInterrupt
) -> bool:
    """Run `work`, and raise from a signal handler at the given call or return in the storage code.

    Returns `False` if `work` finished before that point.
    """
    left = moment

    def hook(frame: Any, *_: object) -> None:
        nonlocal left
        module = frame.f_globals.get("__name__", "")
        if module.startswith("minibroker.storage."):
            left -= 1
            if left < 0:
                sys.setprofile(None)
                handle()

    def handle(*_: object) -> None:
        raise raised

    handler = signal.signal(signal.SIGTERM, handle)
    try:
        run_profiled(hook, work)
    except raised:
        return True
    finally:
        signal.signal(signal.SIGTERM, handler)
    return False


@pytest.mark.parametrize(
    ("kind", "raised"),
    [
        ("classic", KeyboardInterrupt),
        ("quorum", KeyboardInterrupt),
        ("classic", SoftTimeLimitExceeded),
        ("classic", TimeoutError),
    ],
)
def test_interrupt_at_any_call_of_a_commit_loses_and_duplicates_nothing(
    clock: ManualClock, every: int, kind: str, raised: type[BaseException]
) -> None:
    moment = 0
    while True:
        world = RestartableBroker(clock)
        channel = world.channel()
        channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
        channel.confirm_select()
        for each in range(3):
            channel.publish("", "q", str(each).encode(), PERSISTENT)
        world.broker.sync()
        got = [channel.get("q") for _ in range(2)]
        channel.ack(got[0].entry.tag)
        channel.nack(got[1].entry.tag)
        channel.publish("", "q", b"3", PERSISTENT)
        was_interrupted = interrupted_at(moment, world.committer.commit, raised)
        channel.publish("", "q", b"4", PERSISTENT)
        world.broker.sync()
        check_invariants(world.broker)
        segments = [(each.base, each.live_entries) for each in world.committer.log.segments]
        world.crash(power=1)
        assert sorted(world.drained("q")) == ["1", "2", "3", "4"], moment
        assert sum(entries for _, entries in segments) == 4, moment
        world.close()
        if not was_interrupted:
            break
        moment += every
    assert moment > 50
