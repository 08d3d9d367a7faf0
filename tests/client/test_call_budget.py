"""The number of Python calls that it takes to publish, deliver and ack one message in process."""

from itertools import count

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue

from ..support.counting import calls

numbers = count()


def differing_properties():
    n = next(numbers)
    return {"message_id": f"m{n}", "correlation_id": f"c{n}", "headers": {"a": f"{n}", "b": n}}


def product_calls(function):
    return [name for name in calls(function) if not name.startswith(("test_", "differing_"))]


@pytest.mark.parametrize(("confirm", "budget"), [(None, 13), (True, 27)])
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


def test_a_message_whose_properties_are_read_stays_within_its_call_budget(connection):
    def on_message(_body, message):
        assert message.properties["message_id"] == f"m{message.headers['b']}"
        message.ack()

    def round_trip():
        producer.publish(b"body", **differing_properties())
        connection.drain_events(timeout=0)

    producer = connection.Producer(routing_key="q")
    with connection.Consumer(Queue("q"), callbacks=[on_message]):
        for _ in range(3):
            round_trip()
        called = product_calls(round_trip)
    assert len(called) <= 21, called


def test_put_get_and_ack_on_a_data_directory_stay_within_their_call_budget(tmp_path, monkeypatch):
    # The directory is otherwise checked once per millisecond.
    monkeypatch.setattr("minibroker.storage.commit.writer.monotonic", lambda: 0.0)

    def round_trip():
        queue.put(b"body", **differing_properties())
        queue.get().ack()

    with Broker(data=tmp_path, fsync="never") as broker, Connection(broker) as connection:
        queue = connection.SimpleQueue("q")
        for _ in range(3):
            round_trip()
        called = min((product_calls(round_trip) for _ in range(5)), key=len)  # without contention
    assert len(called) <= 45, called
