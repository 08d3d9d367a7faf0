"""A purge works in batches, and deletes only ready messages."""

import pytest

from minibroker_client.backends.redis.kombu_lists import ListLayout

from ....support.waiting import wait_until
from ..drivers import bodies, declare, outgoing, put
from .conftest import lease, limited_user

BACKLOG = 2500


def after_each_batch(driver, action):
    """Call `action` whenever the server could run another client's command during a purge."""
    run_script = driver._run_script

    def run_and_act(*arguments):
        reply = run_script(*arguments)
        action()
        return reply

    driver._run_script = run_and_act


@pytest.mark.parametrize("unacked", [0, 2])
def test_only_the_backlog_is_deleted(with_queue, unacked):
    purger, other = with_queue(), with_queue()
    other.put([outgoing(b"not due", delay=3_600_000)])
    put(other, *[b"unacked"] * unacked, b"requeued", *[b"old"] * (BACKLOG - 1))
    *held, requeued = lease(other, unacked + 1)
    other.nack([requeued])
    published = []

    def publish():
        published.append(b"new")
        put(other, b"new")

    after_each_batch(purger, publish)
    purged = purger.purge("q")
    assert other.ack(held) == []
    kept = bodies(lease(other))
    assert set(kept) == {b"new"}
    assert purged + len(kept) == BACKLOG + len(published)
    assert len(published) > 1 or isinstance(purger.layouts["q"], ListLayout)
    assert other.client.zcard(next(each for each in other.layouts["q"].keys if "delayed" in each))


@pytest.mark.parametrize("state", ["due", "requeued", "expired lease"])
def test_a_backlog_outside_the_main_key_is_deleted(with_queue, state):
    driver = with_queue(lease=0.001 if state == "expired lease" else 30)
    driver.put([outgoing(b"%d" % each, delay=int(state == "due")) for each in range(BACKLOG)])
    if state != "due":
        leased = lease(driver, BACKLOG)
        driver.nack(leased if state == "requeued" else [], delay=1)
    wait_until(lambda: driver.size("q") == BACKLOG)
    assert driver.purge("q") == BACKLOG
    assert lease(driver) == []


def test_the_next_purge_finishes_an_interrupted_one(with_queue):
    interrupted, other = with_queue(), with_queue()
    put(other, *[b"old"] * BACKLOG)
    after_each_batch(interrupted, lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        interrupted.purge("q")
    put(other, b"new")
    assert other.size("q") == other.purge("q")
    keys = other.client.keys(f"{other.prefix}:*")
    assert sum(other.client.memory_usage(each) for each in keys) < 20_000


def test_deleting_a_large_queue_frees_it_in_the_background(with_queue):
    driver = with_queue()
    put(driver, *[b"x" * 5000] * 200)
    before = driver.client.info("memory")["lazyfreed_objects"]
    driver.delete("q")
    wait_until(lambda: driver.client.info("memory")["lazyfreed_objects"] > before)


def test_a_queue_can_be_deleted_without_the_permission_for_unlink(open_driver, address):
    with limited_user(open_driver(), address, "~* -unlink") as limited:
        driver = limited()
        declare(driver)
        driver.delete("q")
        assert driver.client.keys(f"{driver.prefix}:*") == []
