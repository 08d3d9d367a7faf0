"""`check_invariants` detects corrupt state, and rejects objects that it cannot check."""

from __future__ import annotations

import pytest

from minibroker import Broker, ManualClock

from .invariants import check_invariants


@pytest.mark.parametrize(
    "corrupt",
    [
        pytest.param(lambda queue: queue.ready.fresh.reverse(), id="nested object"),
        pytest.param(lambda queue: setattr(queue, "waiting", None), id="base class"),
    ],
)
def test_a_corrupt_queue_is_detected_through_its_broker(corrupt):
    with Broker(clock=ManualClock()) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("jobs", durable=True)
        channel.publish("", "jobs", b"first")
        channel.publish("", "jobs", b"second")
        check_invariants(broker)

        corrupt(channel.vhost.queues["jobs"])

        with pytest.raises(AssertionError):
            check_invariants(broker)


def test_an_unregistered_type_is_an_error():
    with pytest.raises(TypeError, match="no invariants are registered for ManualClock"):
        check_invariants(ManualClock())
