"""A stream consumer that the blocking client replaces misses no message."""

from itertools import count

import pytest

from minibroker_client import Connection, Queue
from minibroker_client.mixins import ConsumerMixin

from ...support.waiting import TIMEOUT

EVENTS = Queue("events", queue_arguments={"x-queue-type": "stream"})


@pytest.fixture
def operator(broker):
    return broker.connect().channel()


def publish(operator, *bodies):
    operator.declare_queue("events", durable=True, arguments=EVENTS.queue_arguments)
    for body in bodies:
        operator.publish("", "events", body)


class Service(ConsumerMixin):
    """Publishes a batch at each start. A "cut" message ends its connection for an outage."""

    def __init__(self, connection, operator, batches, *outages):
        self.connection, self.operator, self.outages = connection, operator, list(outages)
        self.monotonic = count().__next__  # so that a restart needs no pause
        self.bodies, self.batches = [], batches

    def get_consumers(self, Consumer, channel):  # noqa: N803 -- Kombu's name
        return [Consumer(EVENTS, on_message=self.on_message, prefetch_count=1)]

    def on_consume_ready(self, connection, channel, consumers):
        publish(self.operator, *self.batches.pop(0))

    def on_message(self, message):
        message.ack()
        if message.body not in self.bodies:
            self.bodies.append(message.body)
            if message.body.startswith(b"cut"):
                message.channel.connection.collect()
                self.outages.pop(0)()
                raise ConnectionResetError
        self.should_stop = message.body == b"after"


def test_a_mixin_receives_the_messages_of_each_outage(broker, operator):
    outages = (lambda: publish(operator, b"cut 2")), (lambda: publish(operator, b"during"))
    service = Service(Connection(broker), operator, [[b"old", b"cut 1"], [], [b"after"]], *outages)
    service.run(timeout=TIMEOUT)
    assert service.bodies == [b"old", b"cut 1", b"cut 2", b"during", b"after"]


def test_a_mixin_reads_a_new_stream_from_its_start(broker, operator):
    batches = [[b"old", b"cut 1"], [b"after"]]
    service = Service(
        Connection(broker), operator, batches, lambda: operator.delete_queue("events")
    )
    service.run(timeout=TIMEOUT)
    assert service.bodies == [b"old", b"cut 1", b"after"]


def test_a_mixin_reads_a_stream_that_is_replaced_while_it_runs(broker, operator):
    class Replacing(Service):
        def on_iteration(self):
            if self.bodies == [b"1", b"2"] and self.batches:
                operator.delete_queue("events")
                publish(operator)

    service = Replacing(Connection(broker), operator, [[b"1", b"2"], [b"after"]])
    service.run(timeout=TIMEOUT)
    assert service.bodies == [b"1", b"2", b"after"]


def test_a_revived_consumer_continues(broker, operator):
    received = []

    def on_message(message):
        received.append(message.body)
        message.ack()

    with Connection(broker) as connection:
        channel = connection.channel()
        with channel.Consumer(EVENTS, on_message=on_message, prefetch_count=1) as consumer:
            publish(operator, b"before")
            connection.drain_events(timeout=TIMEOUT)
            channel.close()
            publish(operator, b"during")
            consumer.revive(connection.channel())
            publish(operator, b"after")
            while received[-1] != b"after":
                connection.drain_events(timeout=TIMEOUT)
    assert received == [b"before", b"before", b"during", b"after"]
