"""Whether a query during exploration waits for the work of a consumer that has reconnected."""

import pytest

from minibroker.testing.faults.reconnects import Watch
from minibroker_client import Connection


@pytest.mark.parametrize("is_awaited", [True, False])
def test_backlog_is_awaited_even_if_no_query_ran_during_the_absence(broker, is_awaited):
    def consume(connection):
        channel = connection.channel()
        channel.declare_queue("orders", durable=True)
        channel.consume("orders", print)

    watch = broker.faults.reconnects.watch = Watch(
        owns=lambda _: True,
        is_awaited=lambda _: is_awaited,
        is_lost=lambda *_: False,
        is_generated=lambda _: False,
        is_starting=lambda: False,
        has_caught_up=True,
    )
    with Connection(broker) as first:
        consume(first)
    assert watch.has_caught_up
    with Connection(broker) as second:
        consume(second)
        broker.faults.reconnects.watch = None
    assert watch.has_caught_up != is_awaited
