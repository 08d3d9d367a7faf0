"""Reading does not hoard or destroy: by default, a reader takes one message at a time.

The blocking reader is a `SimpleQueue` or `itermessages`, and the asyncio reader is an iterator.
"""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, nullcontext
from functools import partial

import pytest

from minibroker import Broker
from minibroker.testing import TestBroker
from minibroker_client import Connection, Queue
from minibroker_client.aio import pulling
from minibroker_client.blocking import pulling as blocking_pulling
from minibroker_client.common import drain_consumer
from minibroker_client.exceptions import ConsumerCancelled, PrefetchRequired
from minibroker_client.lifecycle.pulling import has_ready_messages

from ...support.waiting import async_wait_until
from ..contract.clients import CLIENTS
from ..contract.endpoints import QUICK_TRANSPORTS, TRANSPORTS, ProxiedEndpoint, open_endpoint

BODIES = [b"%d" % number for number in range(6)]
QUORUM = {"x-queue-type": "quorum"}
SINGLE_ACTIVE = {"x-single-active-consumer": True}
BROKERS = pytest.mark.parametrize(
    "endpoint", ["memory", "amqp", pytest.param("rabbitmq", marks=pytest.mark.integration)],
    indirect=True,
)  # fmt: skip
ONLY_ASYNCIO = pytest.mark.parametrize("client", ["asyncio"], indirect=True)


def pytest_generate_tests(metafunc):
    chosen = [mark.args[0] for mark in metafunc.definition.iter_markers("parametrize")]
    if "endpoint" in metafunc.fixturenames and "endpoint" not in chosen:
        rows = [
            pytest.param(name, marks=() if name in QUICK_TRANSPORTS else pytest.mark.integration)
            for name in TRANSPORTS
        ]
        metafunc.parametrize("endpoint", rows, indirect=True)


@pytest.fixture
def endpoint(request):
    with open_endpoint(request.param) as endpoint:
        yield endpoint


@pytest.fixture(params=CLIENTS)
def client(request, endpoint):
    client = CLIENTS[request.param]()
    yield client
    client.close()


@pytest.fixture
def quick_stall_check(monkeypatch):
    for module in pulling, blocking_pulling:
        monkeypatch.setattr(module, "STALL_INTERVAL", 0.01)


def open_queue(client, endpoint, **options):
    """Declare the queue `q` on a new connection, and return its channel."""
    channel = client.connect(endpoint).channel()
    channel.declare_queue("q", **{"durable": True, **options})
    return channel


def read_and_ack(channel, reader):
    message = reader.read()
    channel.client.call(message.ack)
    return message.body


def read_with_a_reader(channel, count, no_ack=False):
    with channel.reader("q", no_ack) as reader:
        return [read_and_ack(channel, reader) for _ in range(count)]


def read_in_a_loop(channel, count):
    bodies = []

    def handle(message):
        message.ack()
        bodies.append(message.body)
        return len(bodies) == count

    channel.iterate("q", handle)
    return bodies


WAYS = {
    "reader": read_with_a_reader,
    "no_ack": partial(read_with_a_reader, no_ack=True),
    "loop": read_in_a_loop,
}


def take_undelivered(endpoint, count):
    """Remove `count` messages, none of which may have been delivered before."""
    bodies = []
    with endpoint.observer.connection.SimpleQueue(Queue("q", no_declare=True)) as queue:
        queue.consumer.qos(prefetch_count=count)
        for _ in range(count):
            message = queue.get(timeout=30)
            assert not message.delivery_info["redelivered"]
            message.ack()
            bodies.append(message.body)
    return bodies


@pytest.mark.parametrize("no_ack", [False, True])
def test_a_busy_reader_leaves_the_backlog_to_others(client, endpoint, no_ack):
    channel = open_queue(client, endpoint)
    endpoint.fill("q", BODIES)
    with channel.reader("q", no_ack) as reader:
        first = read_and_ack(channel, reader)
        channel.declare_queue("q", passive=True)  # the ack has arrived
        assert sorted([first, *take_undelivered(endpoint, 5)]) == BODIES


@pytest.mark.parametrize("way", WAYS)
def test_a_script_does_not_deliver_the_messages_that_it_leaves(client, endpoint, way):
    open_queue(client, endpoint)
    endpoint.fill("q", BODIES)
    bodies = []
    for _ in range(2):
        channel = open_queue(client, endpoint)
        bodies += WAYS[way](channel, 1)
        client.connections[-1].close()
    assert sorted(bodies + take_undelivered(endpoint, 4)) == BODIES


def test_a_reader_can_hold_several_unacked_messages(client, endpoint):
    channel = open_queue(client, endpoint)
    endpoint.fill("q", BODIES)
    with channel.reader("q") as reader:
        held = [reader.read().body for _ in range(4)]
        assert sorted(held + take_undelivered(endpoint, 2)) == BODIES


def test_a_prefetch_limit_enables_prefetching(client, endpoint):
    channel = open_queue(client, endpoint)
    endpoint.fill("q", BODIES)
    channel.qos(3)
    with channel.reader("q") as reader:
        reader.read()
        client.connections[-1].run_until(lambda: len(reader.buffer) == 2)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("arguments", [{}, SINGLE_ACTIVE], ids=["plain", "single active"])
@pytest.mark.parametrize("kind", CLIENTS)
def test_a_fast_script_survives_a_delivery_limit_that_it_cannot_see(kind, arguments, way):
    bodies, received = [b"%d" % number for number in range(9)], []
    with ExitStack() as stack:
        broker = stack.enter_context(Broker())
        broker.describe_vhost("/", default_queue_type="quorum")
        broker.set_policy("limit", ".*", {"delivery-limit": 1})
        endpoint = ProxiedEndpoint(stack, stack.enter_context(broker.listen()).url)
        client = CLIENTS[kind]()
        stack.callback(client.close)
        open_queue(client, endpoint, arguments=arguments)
        endpoint.fill("q", bodies)
        for _ in range(3):
            received += WAYS[way](open_queue(client, endpoint, arguments=arguments), 3)
            client.connections[-1].close()
    assert sorted(received) == bodies


@BROKERS
def test_a_fast_script_survives_a_declared_delivery_limit_of_zero(client, endpoint):
    channel = open_queue(client, endpoint, arguments={**QUORUM, "x-delivery-limit": 0})
    endpoint.fill("q", BODIES)
    assert read_in_a_loop(channel, 3) + read_in_a_loop(channel, 3) == BODIES


@BROKERS
@pytest.mark.parametrize(
    "options", [{"auto_delete": True}, {"arguments": {"x-expires": 60_000}}, None],
    ids=["auto-delete", "x-expires", "declared elsewhere"],
)  # fmt: skip
def test_a_queue_that_needs_a_consumer_keeps_one(client, endpoint, options):
    if options is None and endpoint.url.startswith("memory:"):
        pytest.skip("a `Queue` is taken as the description of an embedded broker's queue")
    channel = open_queue(
        client, endpoint, **({"auto_delete": True} if options is None else options)
    )
    if options is None:
        channel = client.connect(endpoint).channel()
    endpoint.fill("q", BODIES)
    with channel.reader("q") as reader:
        assert [reader.read().body for _ in range(3)] == BODIES[:3]
        channel.declare_queue("q", passive=True)  # the cancels have arrived
        assert endpoint.consumer_count("q") == 1
        assert take_undelivered(endpoint, 3) == BODIES[3:]


@BROKERS
def test_a_single_active_consumer_keeps_its_place(client, endpoint):
    channel = open_queue(client, endpoint, arguments=SINGLE_ACTIVE | QUORUM)
    endpoint.fill("q", BODIES[:1])
    with channel.reader("q") as reader:
        first = reader.read()
        endpoint.observer.consume("q", lambda _: None)
        second = client.start(reader.read.args[0])
        client.run_until(lambda: len(channel.lifecycle.consumers.active) == 2)
        client.call(first.ack)
        channel.publish("", "q", BODIES[1])
        assert client.result(second).body == BODIES[1]


@BROKERS
def test_a_single_active_consumer_of_a_classic_queue_can_hold_several_messages(client, endpoint):
    channel = open_queue(client, endpoint, arguments=SINGLE_ACTIVE)
    endpoint.fill("q", BODIES)
    with channel.reader("q") as reader:
        assert [reader.read().body for _ in range(3)] == BODIES[:3]


@BROKERS
@pytest.mark.usefixtures("quick_stall_check")
@pytest.mark.parametrize("is_declared", [True, False])
def test_a_single_active_consumer_that_cannot_hold_more_names_qos(client, endpoint, is_declared):
    channel = open_queue(client, endpoint, arguments=SINGLE_ACTIVE | QUORUM)
    if not is_declared:
        channel = client.connect(endpoint).channel()
    endpoint.fill("q", BODIES)
    with channel.reader("q", arguments=SINGLE_ACTIVE | QUORUM) as reader:
        reader.read()
        with pytest.raises(PrefetchRequired, match="qos"):
            reader.read()


@ONLY_ASYNCIO
@pytest.mark.usefixtures("quick_stall_check")
@pytest.mark.parametrize("endpoint", QUICK_TRANSPORTS, indirect=True)
@pytest.mark.parametrize("is_declared", [True, False])
def test_an_exclusive_iterator_holds_several_messages_or_names_qos(client, endpoint, is_declared):
    channel = open_queue(client, endpoint)
    if not is_declared:
        channel = client.connect(endpoint).channel()
    endpoint.fill("q", BODIES)

    async def read_three():
        async with (await channel.real.get_queue("q")).iterator(exclusive=True) as messages:
            return [(await anext(messages)).body for _ in range(3)]

    with nullcontext() if is_declared else pytest.raises(PrefetchRequired, match="qos"):
        assert client.call(read_three) == BODIES[:3]


@pytest.mark.usefixtures("quick_stall_check")
@pytest.mark.parametrize("client", ["blocking"], indirect=True)
@pytest.mark.parametrize("endpoint", QUICK_TRANSPORTS, indirect=True)
def test_a_reader_that_an_outage_has_made_a_standby_only_waits(client, endpoint):
    connection, jobs = client.connect(endpoint, recover=True), Queue("q")
    jobs.queue_arguments = SINGLE_ACTIVE | QUORUM
    with connection.real.SimpleQueue(jobs) as reader:
        endpoint.fill("q", BODIES)
        reader.get(timeout=30)
        endpoint.observer.qos(1)
        endpoint.observer.consume("q", lambda _: None)
        connection.reconnect()
        with pytest.raises(reader.Empty):
            reader.get(timeout=0.001)


@ONLY_ASYNCIO
@pytest.mark.parametrize("endpoint", QUICK_TRANSPORTS, indirect=True)
def test_a_wait_that_times_out_beside_ready_messages_fails_the_next(client, endpoint):
    channel = open_queue(client, endpoint, arguments=SINGLE_ACTIVE | QUORUM)
    endpoint.fill("q", BODIES)

    async def read_until_cancelled():
        async with (await channel.real.get_queue("q")).iterator() as messages:
            await anext(messages)
            waiting = asyncio.ensure_future(anext(messages))
            await async_wait_until(lambda: messages._puller._is_stalled)
            waiting.cancel()
            await asyncio.wait([waiting])
            async with asyncio.timeout(0):
                await anext(messages)

    with pytest.raises(PrefetchRequired):
        client.call(read_until_cancelled)


@BROKERS
@pytest.mark.usefixtures("quick_stall_check")
def test_a_reader_that_holds_a_message_may_wait_for_an_empty_queue(client, endpoint, monkeypatch):
    checks = []

    async def count_checks(channel, queue):
        checks.append(queue)
        return await has_ready_messages(channel, queue)

    for module in pulling, blocking_pulling:
        monkeypatch.setattr(module, "has_ready_messages", count_checks)
    channel = open_queue(client, endpoint, arguments=SINGLE_ACTIVE | QUORUM)
    endpoint.fill("q", BODIES[:1])
    with channel.reader("q") as reader:
        first, second = reader.read(), client.start(reader.read.args[0])
        client.run_until(lambda: len(checks) > 2)
        client.call(first.ack)
        channel.publish("", "q", BODIES[1])
        assert client.result(second).body == BODIES[1]


@BROKERS
def test_an_exclusive_queue_is_prefetched(client, endpoint):
    channel = open_queue(client, endpoint, durable=False, exclusive=True, auto_delete=True)
    endpoint.fill("q", BODIES)
    with channel.reader("q") as reader:
        reader.read()
        client.connections[-1].run_until(lambda: len(reader.buffer) == 5)


@BROKERS
@ONLY_ASYNCIO
def test_an_iterator_requeues_a_message_that_is_not_asked_for(client, endpoint, monkeypatch):
    monkeypatch.setattr(pulling, "FAST_LOOP", 60)
    channel = open_queue(client, endpoint)
    endpoint.fill("q", BODIES)
    with channel.reader("q") as reader:
        read_and_ack(channel, reader)
        message = reader.read()
        monkeypatch.setattr(pulling, "MAX_UNREAD", 0)
        client.call(message.ack)
        client.run_until(lambda: not endpoint.consumer_count("q"))
        client.run_until(lambda: endpoint.message_count("q") == 4)
        monkeypatch.undo()
        assert [read_and_ack(channel, reader) for _ in range(4)] == BODIES[2:]


@BROKERS
@ONLY_ASYNCIO
def test_an_iterator_raises_if_its_queue_is_deleted_between_two_messages(client, endpoint):
    channel = open_queue(client, endpoint)
    endpoint.fill("q", BODIES)
    with channel.reader("q") as reader:
        read_and_ack(channel, reader)
        channel.declare_queue("q", passive=True)
        endpoint.observer.delete_queue("q")
        with pytest.raises(ConsumerCancelled):
            reader.read()
    assert not channel.closed


@BROKERS
@ONLY_ASYNCIO
def test_an_iterator_ends_if_its_own_connection_deletes_the_queue(client, endpoint):
    channel = open_queue(client, endpoint)
    endpoint.fill("q", BODIES)
    with channel.reader("q") as reader:
        read_and_ack(channel, reader)
        channel.delete_queue("q")
        with pytest.raises(StopAsyncIteration):
            list(iter(reader.read, None))


def test_a_loop_over_several_queues_takes_one_message_and_alternates(endpoint):
    queues = [Queue("q"), Queue("other", no_ack=True)]
    with Connection(endpoint.url, transport_options=endpoint.options) as connection:
        consumer = connection.Consumer(queues)
        endpoint.fill("q", BODIES)
        endpoint.fill("other", [b"other"] * 3)
        messages = [message for _, message in drain_consumer(consumer, limit=4, timeout=30)]
        assert [each.body == b"other" for each in messages] == [False, True, False, True]
        assert [each.acknowledged for each in messages] == [False, True, False, True]
        assert len(take_undelivered(endpoint, 4)) == 4


@ONLY_ASYNCIO
def test_a_consumer_takes_no_more_messages_than_it_has_tasks(client, endpoint):
    channel, started = open_queue(client, endpoint), []
    endpoint.fill("q", BODIES)

    async def work_forever(message):
        started.append(message.body)
        await asyncio.Event().wait()

    client.call(channel.real.consume, "q", work_forever, limit=2)
    client.run_until(lambda: len(started) == 2)
    assert sorted(started + take_undelivered(endpoint, 4)) == BODIES


@BROKERS
@ONLY_ASYNCIO
@pytest.mark.parametrize("is_async", [False, True])
def test_unacked_messages_do_not_stall_a_consumer_with_a_task_limit(client, endpoint, is_async):
    channel, received = open_queue(client, endpoint, arguments=QUORUM), []
    endpoint.fill("q", BODIES)

    async def keep(message):
        received.append(message)

    client.call(channel.real.consume, "q", keep if is_async else received.append, limit=2)
    client.run_until(lambda: len(received) == len(BODIES))
    assert [each.body for each in received] == BODIES


@pytest.mark.parametrize("kind", CLIENTS)
def test_a_reader_keeps_its_consumer_on_a_test_broker_so_that_settle_waits(kind):
    with ExitStack() as stack:
        endpoint = ProxiedEndpoint(stack, stack.enter_context(TestBroker()).url)
        client = CLIENTS[kind]()
        stack.callback(client.close)
        channel = open_queue(client, endpoint)
        endpoint.fill("q", BODIES)
        with channel.reader("q") as reader:
            reader.read()
            channel.declare_queue("q", passive=True)
            assert (endpoint.consumer_count("q"), endpoint.message_count("q")) == (1, 5)


def test_a_wait_takes_one_of_the_messages_that_arrive(client, endpoint):
    channel = open_queue(client, endpoint)
    with channel.reader("q") as reader:
        waiting = client.start(reader.read.args[0])
        lifecycle = channel.lifecycle
        client.run_until(lambda: lifecycle.consumers.active)
        endpoint.fill("q", BODIES)
        message = client.result(waiting)
        client.call(message.ack)
        channel.declare_queue("q", passive=True)  # the ack has arrived
        assert sorted([message.body, *take_undelivered(endpoint, 5)]) == BODIES


def test_a_get_that_has_timed_out_takes_no_later_message(endpoint):
    with Connection(endpoint.url, transport_options=endpoint.options) as connection:
        queue = connection.SimpleQueue("q")
        with pytest.raises(queue.Empty):
            queue.get(timeout=0.02)
        endpoint.fill("q", BODIES)
        assert sorted(take_undelivered(endpoint, 6)) == BODIES


@BROKERS
@ONLY_ASYNCIO
def test_a_task_that_ends_unacked_during_an_outage_does_not_stall_its_consumer(client, endpoint):
    connection, received, outage = client.connect(endpoint, recover=True), [], asyncio.Event()
    channel = connection.channel()
    channel.declare_queue("q", durable=True)
    endpoint.fill("q", BODIES[:1])

    async def handle(message):
        received.append(message)
        await outage.wait()

    client.call(channel.real.consume, "q", handle, limit=1)
    client.run_until(lambda: received)
    with connection.outage():
        outage.set()
        for _ in range(5):  # the task ends
            client.call(asyncio.sleep, 0)
    client.run_until(lambda: len(received) == 2)
