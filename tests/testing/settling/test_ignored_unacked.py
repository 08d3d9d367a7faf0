"""`ignore_unacked`: messages that a consumer holds on purpose are not waited for."""

from __future__ import annotations

import threading

import pytest

from minibroker.testing import NotSettled

from ..vhosts import new_vhost


def hold(vhost, queue):
    channel = vhost.connect().channel()
    channel.declare_queue(queue)
    channel.publish("", queue, b"later")
    channel.get(queue)


@pytest.mark.parametrize("pattern", ["jobs[1].DQ", "*.DQ"])
def test_settle_empty_and_lint_skip_only_the_named_queues(broker, pattern):
    broker.ignore_unacked("unrelated", pattern)
    hold(broker, "jobs[1].DQ")
    broker.settle(0)
    broker.empty(0)
    broker.assert_queue("jobs[1].DQ", unacked=1)
    hold(broker, "jobs")
    with pytest.raises(NotSettled, match="from queue 'jobs'") as raised:
        broker.settle(0)
    assert ".DQ" not in str(raised.value)
    assert [each.subject for each in broker.lint() if each.code == "leaked-unacked"] == ["jobs"]


def test_advance_does_not_wait_for_a_worker_that_sleeps_on_a_delayed_message(broker):
    broker.ignore_unacked("*.DQ")
    delay = threading.Lock()  # blocks in this module, as `time.sleep` would
    delay.acquire()
    hold(broker, "jobs.DQ")
    thread = threading.Thread(target=lambda: delay.acquire())  # noqa: PLW0108 -- needs a frame
    thread.start()
    try:
        broker.clock.advance("1m")  # waiting would end in a warning, which is an error here
    finally:
        delay.release()
        thread.join()


def test_declaration_ends_with_its_virtual_host_or_a_reset(broker):
    broker.ignore_unacked("q")
    with new_vhost(broker, "shop") as shop:
        shop.ignore_unacked("q")
    broker.reset()
    for vhost in (broker, new_vhost(broker, "shop")):
        hold(vhost, "q")
        with pytest.raises(NotSettled):
            vhost.settle(0)


@pytest.mark.parametrize("queues", [(), (["a", "b"],)])
def test_arguments_must_be_names(broker, queues):
    with pytest.raises(TypeError, match="separate arguments"):
        broker.ignore_unacked(*queues)
