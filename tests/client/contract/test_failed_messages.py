"""When the library settles a failed message, the message is kept.

`WAYS` has each way to consume with each way to fail in it. The first message fails, and the second
must still be handled, with a prefetch limit of 1.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest

from minibroker import Broker
from minibroker.model.flow_control import MEMORY
from minibroker_client import Connection, Producer, Queue, aio
from minibroker_client.exceptions import (
    AccessRefused,
    MessageNotKept,
    SerializationError,
)
from minibroker_client.mixins import ConsumerMixin

from ...support.waiting import TIMEOUT, async_wait_until
from .endpoints import QUICK_TRANSPORTS

SECRET = b'{"card": "4111'
BODIES = {
    "raises": (b'"fail"', "application/json"),
    "invalid": (SECRET, "application/json"),
    "not accepted": (b"\x80\x04N.", "application/x-python-serialize"),
}
ERRORS = {"raises": "LookupError", "invalid": "DecodeError", "not accepted": "ContentDisallowed"}
TO_FAILED = {"dead_letter_exchange": "", "dead_letter_routing_key": "failed"}
ON_BROKERS = pytest.mark.parametrize("endpoint", QUICK_TRANSPORTS, indirect=True)


def work(handled, body):
    if body == "fail":
        raise LookupError("no such order")
    handled.append(body)


def handle(handled, body, message):
    work(handled, body)
    message.ack()


def connect(target):
    return Connection(target.url, transport_options=target.options)


def with_consumer(target, queue):
    handled = []
    callbacks = [partial(handle, handled)]
    with (
        connect(target) as connection,
        connection.Consumer(queue, callbacks=callbacks, prefetch_count=1),
    ):
        with pytest.raises(SerializationError):
            connection.drain_events(timeout=TIMEOUT)
        connection.drain_events(timeout=TIMEOUT)
    return handled


def with_simple_queue(target, queue):
    handled = []
    with connect(target) as connection, connection.SimpleQueue(queue) as simple:
        with pytest.raises(SerializationError):
            simple.get(timeout=TIMEOUT)
        message = simple.get(timeout=TIMEOUT)
        handle(handled, message.payload, message)
    return handled


def with_mixin(target, queue, decodes_itself=False):
    handled = []
    callbacks = {"callbacks": [partial(handle, handled)]}
    if decodes_itself:
        callbacks = {"on_message": lambda message: handle(handled, message.payload, message)}

    class Service(ConsumerMixin):
        connection = connect(target)
        should_stop = property(lambda _: bool(handled))

        def get_consumers(self, consumer, _channel):
            return [consumer(queue, prefetch_count=1, **callbacks)]

    Service().run()
    return handled


def in_asyncio(consume):
    async def main(target, definition):
        handled = []
        asyncio.get_running_loop().set_exception_handler(lambda *_: None)
        options = target.options
        async with (
            asyncio.timeout(TIMEOUT),
            aio.connect(target.url, transport_options=options) as connection,
        ):
            channel = await connection.channel()
            await channel.qos(1)
            await consume(await channel.declare_queue(definition), handled)
            closed = asyncio.ensure_future(connection.wait_closed())
            await async_wait_until(lambda: handled or closed.done())
        await closed
        return handled

    return lambda target, definition: asyncio.run(main(target, definition))


async def process(handled, message):
    with suppress(LookupError, SerializationError):
        async with message.process():
            work(handled, message.payload)


@in_asyncio
async def with_loop(queue, handled):
    async for message in queue:
        await process(handled, message)
        if handled:
            break


@in_asyncio
async def with_get(queue, handled):
    while not handled:
        if message := await queue.get():
            await process(handled, message)


@in_asyncio
async def with_processing_callback(queue, handled):
    await queue.consume(partial(process, handled))


@in_asyncio
async def with_coroutine(queue, handled):
    async def callback(message):
        handle(handled, message.payload, message)

    await queue.consume(callback, limit=1)


@in_asyncio
async def with_function(queue, handled):
    await queue.consume(lambda message: handle(handled, message.payload, message))


BLOCKING = {
    "Consumer": with_consumer,
    "SimpleQueue": with_simple_queue,
    "mixin": with_mixin,
    "on_message": partial(with_mixin, decodes_itself=True),
}
ASYNCIO = {
    "loop": with_loop, "get": with_get, "process in callback": with_processing_callback,
    "coroutine": with_coroutine, "function": with_function,
}  # fmt: skip
WAYS = BLOCKING | ASYNCIO
TABLE = [
    (way, fault) for way in WAYS for fault in BODIES if way in ASYNCIO or fault != "raises"
]  # fmt: skip
EACH_CLIENT = pytest.mark.parametrize("way", ["Consumer", "coroutine"])


def fill(channel, queue, fault="invalid", **properties):
    body, content_type = BODIES[fault]
    producer = Producer(channel, routing_key=queue.name)
    producer.publish(body, content_type=content_type, declare=[queue], **properties)
    producer.publish(7)


def fail_once(endpoint, way, queue, fault="invalid", **properties):
    fill(endpoint.observer, queue, fault, **properties)
    assert WAYS[way](endpoint, queue) == [7]


@pytest.mark.parametrize(("way", "fault"), TABLE)
def test_a_failed_message_moves_to_the_dead_queue_with_its_error(endpoint, way, fault, caplog):
    fail_once(endpoint, way, Queue("q"), fault, message_id="m1", headers={"shop": "eu"})
    letter = endpoint.observer.get("q.dead", no_ack=True)
    assert (letter.body, letter.content_type) == BODIES[fault]
    assert letter.properties["message_id"] == "m1"
    assert (letter.headers["shop"], letter.headers["x-exception-type"]) == ("eu", ERRORS[fault])
    assert letter.headers["x-death"][0]["queue"] == "q"
    assert endpoint.take_all("q") == endpoint.take_all("q.dead") == []
    assert "q.dead" in caplog.text
    assert "4111" not in caplog.text


@pytest.mark.core
@EACH_CLIENT
def test_a_failed_message_is_kept_on_every_url(endpoint, way):
    fail_once(endpoint, way, Queue("q"))
    with endpoint.observer.connection.SimpleQueue(Queue("q.dead", no_declare=True)) as letters:
        assert letters.get_nowait().body == SECRET


@ON_BROKERS
@pytest.mark.parametrize("way", WAYS)
def test_a_dead_letter_exchange_receives_the_message_instead(endpoint, way):
    endpoint.observer.declare_queue("failed")
    fail_once(endpoint, way, Queue("q", **TO_FAILED))
    assert endpoint.take_all("failed") == [SECRET]
    assert not endpoint.has_queue("q.dead")


@ON_BROKERS
@EACH_CLIENT
def test_a_queue_that_is_declared_elsewhere_decides_for_itself(endpoint, way, caplog):
    endpoint.observer.declare_queue("failed")
    fill(endpoint.observer, Queue("q", **TO_FAILED))
    assert WAYS[way](endpoint, Queue("q", no_declare=True)) == [7]
    assert "rejecting a failed message from 'q'" in caplog.text
    assert endpoint.take_all("failed") == [SECRET]


@ON_BROKERS
@EACH_CLIENT
@pytest.mark.parametrize(
    "options",
    [
        {"auto_delete": True},
        {
            "queue_arguments": {"x-queue-type": "stream"},
            "consumer_arguments": {"x-stream-offset": "first"},
        },
    ],
    ids=["temporary", "stream"],
)
def test_a_temporary_queue_or_a_stream_gets_no_dead_queue(endpoint, way, options):
    fail_once(endpoint, way, Queue("q", **options))
    assert not endpoint.has_queue("q.dead")


@ON_BROKERS
@pytest.mark.parametrize(
    ("way", "fault"), [("mixin", "invalid"), ("loop", "invalid"), ("loop", "raises")]
)
def test_only_an_undecodable_message_leaves_a_retry_loop(endpoint, way, fault):
    queue = Queue("q", **TO_FAILED)
    back = Queue("failed", dead_letter_exchange="", dead_letter_routing_key="q")
    back(endpoint.observer).declare()
    fail_once(endpoint, way, queue, fault)
    endpoint.observer.get("failed").reject()
    Producer(endpoint.observer).publish(7, routing_key="q")
    assert WAYS[way](endpoint, queue) == [7]
    assert endpoint.take_all("q.dead" if fault == "invalid" else "failed") == [BODIES[fault][0]]


@ON_BROKERS
@EACH_CLIENT
def test_the_dead_queue_of_a_quorum_queue_can_be_inspected_without_limit(endpoint, way):
    fail_once(endpoint, way, Queue("q", queue_arguments={"x-queue-type": "quorum"}))
    for _ in range(25):
        endpoint.observer.get("q.dead").requeue()
    assert endpoint.take_all("q.dead") == [SECRET]


@pytest.fixture
def served():
    with Broker() as broker, broker.listen() as server, Connection(broker) as connection:
        broker.add_user("guest", password="guest")
        broker.set_permissions("guest", "/", configure=".*", write=".*", read=".*")
        yield SimpleNamespace(
            url=server.url, options={}, broker=broker, observer=connection.default_channel
        )


@pytest.mark.parametrize("way", WAYS)
def test_a_message_that_cannot_be_kept_stays_and_its_consumer_fails(served, way):
    fill(served.observer, Queue("q"))
    served.broker.set_permissions("guest", "/", configure="^q$", write=".*", read=".*")
    with pytest.raises(MessageNotKept, match=r"'q'.*DecodeError.*'q\.dead'") as raised:
        WAYS[way](served, Queue("q"))
    assert isinstance(raised.value.__cause__, AccessRefused)
    assert served.observer.get("q").body == SECRET


def test_requeuing_a_kept_message_delivers_it_again(served):
    fail_once(served, "coroutine", Queue("q"), "raises")
    served.broker.contents.requeue("q.dead")
    assert served.observer.get("q").payload == "fail"


@pytest.mark.parametrize("client", ["asyncio"], indirect=True)
class TestAsyncio:
    @pytest.mark.parametrize(("requeue", "left"), [(True, [b"1"]), (False, [])])
    def test_an_explicit_requeue_argument_is_obeyed(self, client, endpoint, channel, requeue, left):
        async def fail():
            async with (await channel.real.get("q")).process(requeue=requeue):
                raise LookupError

        endpoint.fill("q", [b"1"])
        with pytest.raises(LookupError):
            client.call(fail)
        channel.close()
        assert (endpoint.take_all("q"), endpoint.has_queue("q.dead")) == (left, False)

    @pytest.mark.parametrize("no_ack", [False, True])
    def test_a_settled_message_is_not_kept(self, client, endpoint, channel, no_ack):
        def fail(message):
            message.ack()
            raise LookupError

        channel.consume("q", fail, no_ack=no_ack)
        endpoint.fill("q", [b"1"])
        with pytest.raises(LookupError):
            client.run_until(lambda: False)
        assert not endpoint.has_queue("q.dead")

    def test_a_timeout_around_the_block_fails_its_callback(self, client, endpoint, channel):
        async def time_out(message):
            async with asyncio.timeout(0), message.process():
                await asyncio.Event().wait()

        endpoint.observer.declare_queue("q.dead")
        endpoint.fill("q", [b"1"])
        client.call(channel.real.consume, "q", time_out)
        with pytest.raises(TimeoutError):
            client.run_until(lambda: False)
        client.run_until(lambda: endpoint.message_count("q.dead") == 1)

    def test_a_cancellation_that_escapes_is_logged(self, client, endpoint, channel, caplog):
        async def await_cancelled_future(_message):
            (future := client.loop.create_future()).cancel()
            await future

        endpoint.fill("q", [b"1"])
        client.call(channel.real.consume, "q", await_cancelled_future)
        client.run_until(lambda: "queue 'q' has awaited something" in caplog.text)

    def test_a_cancelled_callback_requeues_its_message(self, client, endpoint, channel):
        tasks = []

        async def wait(message):
            async with message.process():
                tasks.append(asyncio.current_task())
                await asyncio.Event().wait()

        endpoint.fill("q", [b"1"])
        tag = client.call(channel.real.consume, "q", wait)
        client.run_until(lambda: tasks)
        channel.cancel(tag)
        tasks[0].cancel()
        client.run_until(lambda: endpoint.message_count("q") == 1)
        assert not endpoint.has_queue("q.dead")

    def test_a_message_that_the_broker_has_requeued_is_not_copied(
        self, client, endpoint, recovering, caplog
    ):
        channel = recovering.channel()
        channel.declare_queue("q")
        endpoint.fill("q", [b"1"])
        message = channel.get("q")
        recovering.reconnect()
        with caplog.at_level(logging.WARNING):
            client.call(message._settle_failure, LookupError())
        assert "will be redelivered" in caplog.text
        assert (endpoint.take_all("q"), endpoint.has_queue("q.dead")) == ([b"1"], False)

    def test_a_message_that_a_multiple_ack_has_overtaken_is_kept(self, client, endpoint, channel):
        async def fail():
            first, second = await channel.real.get("q"), await channel.real.get("q")
            async with first.process():
                second.ack(multiple=True)
                raise LookupError

        endpoint.fill("q", [b"1", b"2"])
        with pytest.raises(LookupError):
            client.call(fail)
        assert channel.declare_queue("q", passive=True).message_count == 0
        assert endpoint.take_all("q.dead") == [b"1"]

    def test_copies_continue_after_a_reconnect_or_a_deletion(self, client, endpoint, recovering):
        async def fail():
            with suppress(LookupError):
                async with (await channel.real.get("q")).process():
                    raise LookupError

        channel = recovering.channel()
        channel.declare_queue("q")
        for disturb in (
            int,
            recovering.reconnect,
            partial(endpoint.observer.delete_queue, "q.dead"),
        ):
            disturb()
            endpoint.fill("q", [b"1"])
            client.call(fail)
            assert endpoint.take_all("q.dead") == [b"1"]
            channel.declare_queue("q", passive=True)  # the ack has arrived


def test_acks_pass_while_an_alarm_blocks_the_copy(served):
    async def main():
        async with asyncio.timeout(TIMEOUT), aio.connect(served.url) as connection:
            channel, handled = await connection.channel(), []
            queue = await channel.declare_queue("q")
            await channel.qos(2)
            with model.lock:
                model.flow_control.block(MEMORY, lambda: "low on memory")
            await queue.consume(partial(process, handled))
            await async_wait_until(lambda: len(handled) == 20)
            with model.lock:
                model.flow_control.unblock(MEMORY)
            await async_wait_until(lambda: served.observer.get("q.dead"))

    model = served.broker._model
    fill(served.observer, Queue("q"))
    served.observer.declare_queue("q.dead")
    for number in range(19):
        Producer(served.observer).publish(number, routing_key="q")
    asyncio.run(main())
