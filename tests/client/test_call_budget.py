"""The number of Python calls that it takes to publish, deliver and ack one message in process."""

import pytest

from minibroker_client import Connection, Queue

from ..support.counting import calls


@pytest.mark.parametrize(("confirm", "budget"), [(False, 13), (True, 24)])
def test_a_message_stays_within_its_call_budget(broker, confirm, budget):
    acked = []

    def on_message(message):
        acked.append(message.ack())

    def round_trip():
        producer.publish(b"body")
        connection.drain_events(timeout=0)

    with Connection(broker, transport_options={"confirm_publish": confirm}) as connection:
        producer = connection.Producer(routing_key="q")
        with connection.Consumer(Queue("q"), on_message=on_message):
            for _ in range(3):  # fill the caches
                round_trip()
            called = [name for name in calls(round_trip) if not name.startswith("test_")]
    assert len(acked) == 4
    assert len(called) <= budget, called
