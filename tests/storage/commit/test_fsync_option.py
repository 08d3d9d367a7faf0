"""The `fsync` option: parsing it, and raising it on a running broker."""

from __future__ import annotations

import pytest

from minibroker import ManualClock
from minibroker.storage.commit.options import SyncPolicy

from ...broker.restarts import RestartableBroker
from .confirming import confirming, publish


@pytest.mark.parametrize(
    ("text", "policy"),
    [
        ("always", SyncPolicy(always=True, interval=None)),
        ("never", SyncPolicy(always=False, interval=None)),
        ("interval:100ms", SyncPolicy(always=False, interval=0.1)),
        ("interval:1m30s", SyncPolicy(always=False, interval=90)),
    ],
)
def test_fsync_accepts_always_never_or_an_interval(text: str, policy: SyncPolicy) -> None:
    assert SyncPolicy.parse(text) == policy


@pytest.mark.parametrize(
    "text",
    ["", "Always", "interval", "interval:", "interval:0ms", "interval:-1s", "interval:x", "1s", 5],
)
def test_invalid_fsync_value_is_rejected_and_named(text: str) -> None:
    with pytest.raises(ValueError, match=f"fsync must be 'always'.*, not {text!r}"):
        SyncPolicy.parse(text)


WEAKEST_FIRST = ["never", "interval:1m", "interval:100ms", "always"]


@pytest.mark.parametrize("opened", WEAKEST_FIRST)
@pytest.mark.parametrize("required", WEAKEST_FIRST)
def test_require_fsync_keeps_the_stronger_policy(
    clock: ManualClock, opened: str, required: str
) -> None:
    world = RestartableBroker(clock, fsync=opened)
    world.broker._durability.require_fsync(required)
    assert world.writer.policy == SyncPolicy.parse(max(opened, required, key=WEAKEST_FIRST.index))
    world.close()


def test_confirms_wait_for_the_disk_once_always_is_required(clock: ManualClock) -> None:
    world = RestartableBroker(clock, fsync="never")
    channel = confirming(world)
    world.broker._durability.require_fsync("always")
    publish(channel, "a")
    assert channel.connection.drain(0).ok
    assert world.committer.log.unsynced == 0
    world.close()


def test_require_fsync_rejects_an_invalid_policy(world: RestartableBroker) -> None:
    with pytest.raises(ValueError, match="fsync must be"):
        world.broker._durability.require_fsync("sometimes")
