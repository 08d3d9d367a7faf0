"""A job that passes through delay queues is not reported as a dead letter."""

from __future__ import annotations

from minibroker_client import JobClient


def test_delayed_job_is_not_a_dead_letter(broker):
    with JobClient(broker) as client:
        client.send("jobs", "good", delay=10)
    broker.clock.advance(11)
    broker.assert_queue("jobs", bodies=["good"])
    broker.assert_dead_lettered(times=0)
    assert broker.dead_letters() == []
