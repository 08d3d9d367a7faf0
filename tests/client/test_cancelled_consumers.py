"""A blocking consumer does not idle for ever after the broker has cancelled it."""

import queue

import amqp
import pytest

from minibroker_client import Connection, Queue
from minibroker_client.exceptions import ConsumerCancelled, PreconditionFailed
from minibroker_client.mixins import ConsumerMixin

from ..support.waiting import TIMEOUT

ORDERS, MAIL = Queue("orders"), Queue("mail")


@pytest.fixture(params=["in process", "amqp", "minibroker"])
def url(request, broker):
    if request.param == "in process":
        return broker
    return f"{request.param}://127.0.0.1:{broker.listen(port=0).port}/"


@pytest.fixture
def connection(url):
    with Connection(url) as connection:
        yield connection


@pytest.fixture
def operator(broker):
    return broker.connect().channel()


def assert_idle(connection):
    with pytest.raises(TimeoutError):
        connection.drain_events(timeout=0)


@pytest.mark.parametrize("recover", [False, True])
def test_each_cancel_is_raised_once(url, operator, recover):
    with Connection(url, transport_options={"recover": recover}) as connection:
        connection.Consumer([ORDERS, MAIL], on_message=print).consume()
        operator.delete_queue("mail")
        with pytest.raises(ConsumerCancelled, match="queue 'mail'"):
            connection.drain_events(timeout=TIMEOUT)
        assert_idle(connection)
        operator.delete_queue("orders")
        with pytest.raises(ConsumerCancelled, match="queue 'orders'") as raised:
            connection.drain_events(timeout=TIMEOUT)
        assert isinstance(raised.value, connection.recoverable_connection_errors)
        assert isinstance(raised.value, amqp.exceptions.ConsumerCancelled)
        assert connection.connected
        assert_idle(connection)


def test_ensure_restarts_a_cancelled_consumer(connection, operator):
    received = []
    consumer = connection.Consumer(ORDERS, on_message=received.append)
    consumer.consume()
    operator.delete_queue("orders")
    drain = connection.ensure(
        consumer, connection.drain_events, on_revive=lambda _: operator.publish("", "orders", b"7")
    )
    drain(timeout=TIMEOUT)
    assert [each.body for each in received] == [b"7"]


def with_on_cancel(connection, operator):
    ORDERS(connection).declare()
    ORDERS(connection).consume(callback=print, on_cancel=str)
    operator.delete_queue("orders")


def deleted_by_its_connection(connection, _):
    connection.Consumer(ORDERS, on_message=print).consume()
    connection.channel().delete_queue("orders")


def of_a_simple_queue(connection, operator):
    simple = connection.SimpleQueue("orders")
    simple.consumer.qos(prefetch_count=1)  # it keeps a consumer
    with pytest.raises(queue.Empty):
        simple.get(timeout=0)
    operator.delete_queue("orders")
    return simple


@pytest.mark.parametrize("cancel", [with_on_cancel, deleted_by_its_connection, of_a_simple_queue])
def test_other_cancels_are_no_error(connection, operator, cancel):
    _owner = cancel(connection, operator)
    connection.drain_events(timeout=TIMEOUT)
    assert_idle(connection)


def test_a_failed_delete_does_not_hide_a_later_cancel(connection, operator):
    connection.Consumer(ORDERS, on_message=print).consume()
    with pytest.raises(PreconditionFailed):
        connection.channel().delete_queue("orders", if_unused=True)
    operator.delete_queue("orders")
    with pytest.raises(ConsumerCancelled):
        connection.drain_events(timeout=TIMEOUT)


class Service(ConsumerMixin):
    """Performs one of its steps whenever it has started, and stops after a message."""

    def __init__(self, connection, *steps):
        self.connection, self.steps, self.now = connection, list(steps), 0

    def monotonic(self):
        self.now += 1  # so that a restart needs no pause
        return self.now

    def get_consumers(self, Consumer, channel):  # noqa: N803 -- Kombu's name
        return [Consumer(queues=[ORDERS, MAIL], on_message=self.on_message)]

    def on_consume_ready(self, connection, channel, consumers):
        self.steps.pop(0)(channel)

    def on_message(self, message):
        message.ack()
        self.should_stop = True


@pytest.mark.parametrize("name", ["orders", "mail"])
def test_mixin_resumes_whichever_queue_is_deleted(connection, operator, name):
    service = Service(
        connection, lambda _: operator.delete_queue(name), lambda _: operator.publish("", name, b"")
    )
    service.run(timeout=TIMEOUT)
    assert not service.steps


def test_mixin_does_not_recreate_a_queue_that_it_has_deleted(broker, connection):
    def delete_and_publish(channel):
        channel.delete_queue("orders")
        channel.publish("", "mail", b"")

    Service(connection, delete_and_publish).run(timeout=TIMEOUT)
    assert "orders" not in broker.vhosts["/"].queues
