"""Every delivered message has exactly one owner, however the application stops consuming.

Of five messages, each is either handled or found in the queue immediately afterwards, exactly once
and in order. This is tested for each way of stopping and each kind of URL. The ways that both
clients have are in `contract/test_message_ownership.py`.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue, aio
from minibroker_client.common import collect_replies, drain_consumer, itermessages
from minibroker_client.exceptions import ContentDisallowed
from minibroker_client.lifecycle.consumers import FEW_ACKS
from minibroker_client.mixins import ConsumerMixin

from ..support.servers.shared import rabbitmq_vhost

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from minibroker_client import Channel, Consumer, Message

ALL = [0, 1, 2, 3, 4]
JOBS = Queue("jobs")
SCENARIOS: list[Callable[[Connection, list[int]], object]] = []


def scenario(function: Callable[[Connection, list[int]], object]) -> Any:
    """Register a way to stop consuming. It appends the bodies that it has handled to the list."""
    SCENARIOS.append(function)
    return function


@pytest.fixture(params=["memory", "file", "amqp", "minibroker", "rabbitmq"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "memory":
        with Connection("memory://owners") as keepalive:
            keepalive.connect()
            yield "memory://owners"
    elif request.param == "file":
        yield f"file://{tmp_path}/queues"
    elif request.param == "rabbitmq":
        with rabbitmq_vhost() as url:
            yield url
    else:
        with Broker() as broker, broker.listen() as server:
            yield server.url if request.param == "amqp" else server.native_url


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with Connection(url) as connection:
        yield connection


def fill(connection: Connection, queue: Queue = JOBS, bodies: Sequence[Any] = ALL) -> None:
    """Publish messages in descending order of priority, and wait for their confirms."""
    with connection.clone(transport_options={"confirm_publish": True}) as other:
        for position, body in enumerate(bodies):
            priority = max(5 - position, 0)
            other.Producer().publish(
                body, routing_key=queue.name, declare=[queue], priority=priority
            )


def take_remaining(url: str) -> list[int]:
    """Remove and return the bodies that another connection finds in the queue."""
    found = []
    with Connection(url) as other:
        queue = JOBS(other.channel())
        while (message := queue.get()) is not None:
            found.append(message.payload)
            message.ack()
    return found


def acking(handled: list[int]) -> Callable[[int, Message], None]:
    def handle(body: int, message: Message) -> None:
        handled.append(body)
        message.ack()

    return handle


# -- ways to stop consuming


class ApplicationError(Exception):
    """An error that application code raises."""


@scenario
def the_block_ends(connection: Connection, handled: list[int]) -> None:
    with connection.Consumer(JOBS, callbacks=[acking(handled)]):
        connection.drain_events(timeout=5)


@scenario
def an_auto_ack_block_ends(connection: Connection, handled: list[int]) -> None:
    with connection.Consumer(JOBS, callbacks=[acking(handled)], no_ack=True):
        connection.drain_events(timeout=5)


def fail_on_second_message(
    connection: Connection,
    handled: list[int],
    error: BaseException,
    queue: Queue = JOBS,
    **options: Any,
) -> None:
    def fail(body: int, message: Message) -> None:
        acking(handled)(body, message)
        if body == 1:
            raise error

    with connection.Consumer(queue, callbacks=[fail], **options):
        while True:
            connection.drain_events(timeout=5)


@scenario
def a_callback_fails(connection: Connection, handled: list[int]) -> None:
    with suppress(ApplicationError):
        fail_on_second_message(connection, handled, ApplicationError())
    assert handled == [0, 1]


@scenario
def a_callback_does_not_find_a_file(connection: Connection, handled: list[int]) -> None:
    with suppress(FileNotFoundError):
        fail_on_second_message(connection, handled, FileNotFoundError())


@scenario
def a_callback_is_interrupted(connection: Connection, handled: list[int]) -> None:
    with suppress(KeyboardInterrupt):
        fail_on_second_message(connection, handled, KeyboardInterrupt())


@scenario
def an_auto_ack_callback_fails(connection: Connection, handled: list[int]) -> None:
    with suppress(ApplicationError):
        fail_on_second_message(connection, handled, ApplicationError(), no_ack=True)
    assert handled == ALL


@scenario
def a_callback_fails_while_the_block_ends(connection: Connection, handled: list[int]) -> None:
    def fail(body: int, message: Message) -> None:
        acking(handled)(body, message)
        if body == 2:
            raise ApplicationError

    consumer = connection.Consumer(JOBS, callbacks=[fail])
    consumer.consume()
    connection.drain_events(timeout=5)
    with pytest.raises(ApplicationError):
        consumer.cancel()


@scenario
def a_callback_cancels_its_consumer(connection: Connection, handled: list[int]) -> None:
    def once(body: int, message: Message) -> None:
        acking(handled)(body, message)
        consumer.cancel()

    consumer = connection.Consumer(JOBS, callbacks=[once])
    consumer.consume()
    connection.drain_events(timeout=5)
    assert handled == [0]


@scenario
def a_consumer_has_no_callbacks(connection: Connection, _: list[int]) -> None:
    with connection.Consumer(JOBS, callbacks=[]):
        pass


@scenario
def a_queue_is_cancelled(connection: Connection, handled: list[int]) -> None:
    consumer = connection.Consumer([JOBS, Queue("other")], callbacks=[acking(handled)])
    consumer.consume()
    connection.drain_events(timeout=5)
    consumer.cancel_by_queue("jobs")


@scenario
def a_message_cannot_be_decoded(connection: Connection, handled: list[int]) -> None:
    consumer = connection.Consumer(JOBS, callbacks=[acking(handled)], accept=["msgpack"])
    with pytest.raises(ContentDisallowed), consumer:
        connection.drain_events(timeout=5)
    handled.append(connection.default_channel.get("jobs.dead", no_ack=True).payload)


@scenario
def a_consumer_moves_to_another_channel(connection: Connection, handled: list[int]) -> None:
    consumer = connection.Consumer(JOBS, callbacks=[acking(handled)])
    consumer.consume()
    connection.drain_events(timeout=5)
    consumer.revive(connection.channel())
    connection.drain_events(timeout=5)
    assert handled == [0, 1]
    with suppress(ApplicationError), consumer:
        raise ApplicationError


@scenario
def a_consumer_of_a_queue_is_cancelled(connection: Connection, handled: list[int]) -> None:
    queue = JOBS(connection.channel())
    tag = queue.consume(callback=lambda message: acking(handled)(message.payload, message))
    connection.drain_events(timeout=5)
    queue.cancel(tag)


@scenario
def a_prefetch_limit_holds_some(connection: Connection, handled: list[int]) -> None:
    with suppress(ApplicationError):
        fail_on_second_message(connection, handled, ApplicationError(), prefetch_count=2)


@scenario
def a_simple_queue_has_messages_in_its_buffer(connection: Connection, handled: list[int]) -> None:
    with suppress(ApplicationError), connection.SimpleQueue(JOBS) as queue:
        queue.consumer.qos(prefetch_count=100)
        message = queue.get(timeout=5)
        acking(handled)(message.payload, message)
        for _ in range(2):
            connection.drain_events(timeout=5)
        assert [each.payload for each in queue.buffer] == [1, 2]
        message = queue.get_nowait()
        acking(handled)(message.payload, message)
        raise ApplicationError


@scenario
def simple_queues_are_forgotten(connection: Connection, handled: list[int]) -> None:
    for _ in range(3):
        message = connection.SimpleQueue(JOBS).get(timeout=5)
        acking(handled)(message.payload, message)


@scenario
def a_loop_over_messages_has_its_limit(connection: Connection, handled: list[int]) -> None:
    for body, message in drain_consumer(connection.Consumer(JOBS), limit=3, timeout=5):
        acking(handled)(body, message)
    assert handled == [0, 1, 2]


@scenario
def a_loop_over_replies_breaks(connection: Connection, handled: list[int]) -> None:
    for body in collect_replies(connection, None, JOBS, limit=None, timeout=5):
        handled.append(body)
        break


class Worker(ConsumerMixin):
    def __init__(self, connection: Connection, handled: list[int], error: bool = False) -> None:
        self.connection = connection
        self.handled = handled
        self.error = error

    def get_consumers(
        self,
        Consumer: Callable[..., Consumer],  # noqa: N803 -- Kombu's name
        channel: Channel,
    ) -> Sequence[Consumer]:
        return [Consumer(queues=[JOBS], callbacks=[self.handle])]

    def handle(self, body: int, message: Message) -> None:
        acking(self.handled)(body, message)
        if body == 1:
            self.should_stop = True
            if self.error:
                raise ApplicationError


@scenario
def a_worker_stops(connection: Connection, handled: list[int]) -> None:
    Worker(connection, handled).run()
    assert handled == [0, 1]


@scenario
def a_worker_fails(connection: Connection, handled: list[int]) -> None:
    with pytest.raises(ApplicationError):
        Worker(connection, handled, error=True).run()
    assert handled == [0, 1]


@scenario
def the_channel_goes_back_to_its_pool(connection: Connection, handled: list[int]) -> None:
    pool = connection.ChannelPool(limit=2)
    channel = pool.acquire()
    connection.Consumer(JOBS, channel, callbacks=[acking(handled)]).consume()
    connection.drain_events(timeout=5)
    channel.release()
    with suppress(TimeoutError):
        connection.drain_events(timeout=0)
    assert pool.acquire() is channel


@scenario
def the_connection_goes_back_to_its_pool(connection: Connection, handled: list[int]) -> None:
    with connection.Pool(limit=1) as pool:
        with pool.acquire() as pooled:
            pooled.Consumer(JOBS, callbacks=[acking(handled)]).consume()
            pooled.drain_events(timeout=5)
        found = take_remaining(connection.as_uri(include_password=True))
        assert handled + found == ALL
        handled += found


@pytest.mark.sample(2)
@pytest.mark.parametrize("leave", SCENARIOS, ids=lambda leave: leave.__name__)
def test_each_message_was_handled_or_is_in_its_queue(
    url: str, connection: Connection, leave: Callable[[Connection, list[int]], object]
) -> None:
    fill(connection)
    handled: list[int] = []
    leave(connection, handled)
    assert handled + take_remaining(url) == ALL
    connection.release()
    assert take_remaining(url) == []


# -- other consumers and messages on the same channel


def test_other_consumers_on_the_channel_keep_their_messages(
    url: str, connection: Connection
) -> None:
    fill(connection)
    got: list[Message] = []
    channel = connection.channel()
    other = Queue("other")
    fill(connection, other, ["o0", "o1", "o2"])
    keeping = connection.Consumer(
        other, channel, callbacks=[lambda _, message: got.append(message)]
    )
    keeping.consume()
    with suppress(ApplicationError), connection.Consumer(JOBS, channel, callbacks=[acking([])]):
        connection.drain_events(timeout=5)
        raise ApplicationError
    while len(got) < 3:
        connection.drain_events(timeout=5)
    assert take_remaining(url) == ALL
    got[1].ack(multiple=True)
    got[2].ack()
    channel.close()
    assert [message.payload for message in got] == ["o0", "o1", "o2"]
    assert other(connection.channel()).get() is None


@pytest.mark.sample(2)
@pytest.mark.parametrize("how", ["ack", "nack", "recover", "undone"])
def test_messages_settled_with_multiple_are_not_requeued(
    url: str, connection: Connection, how: str
) -> None:
    fill(connection)
    channel = connection.channel()
    if how == "undone":
        channel.tx_select()
    channel.qos(2)
    with connection.SimpleQueue(JOBS, channel=channel) as jobs:
        jobs.get(timeout=5)
        connection.drain_events(timeout=5)
        if how == "recover":
            channel.recover()
        else:
            getattr(channel, "nack" if how == "nack" else "ack")(2, multiple=True)
        if how == "undone":
            channel.tx_rollback()
    if how == "undone":
        channel.reject(1, requeue=True)
        channel.tx_commit()
    assert sorted(take_remaining(url)) == (ALL[2:] if how == "ack" else ALL)
    assert not channel.closed


@pytest.mark.parametrize("end", ["tx_commit", "tx_rollback"])
def test_unseen_messages_are_requeued_when_a_transaction_ends(
    url: str, connection: Connection, end: str
) -> None:
    fill(connection)
    channel = connection.channel()
    channel.tx_select()
    handled: list[int] = []
    with suppress(ApplicationError):
        fail_on_second_message(connection, handled, ApplicationError(), channel=channel)
    getattr(channel, end)()
    if end == "tx_rollback":
        channel.ack(2, multiple=True)
        channel.tx_commit()
    assert handled + take_remaining(url) == ALL


def test_a_quorum_queue_counts_at_most_one_delivery_and_keeps_the_order(
    url: str, connection: Connection
) -> None:
    queue = Queue("jobs", queue_arguments={"x-queue-type": "quorum"})
    fill(connection, queue)
    with (
        suppress(ApplicationError),
        connection.Consumer(queue, callbacks=[acking([])], prefetch_count=10),
    ):
        raise ApplicationError
    found = queue(connection.channel())
    messages = [found.get() for _ in ALL]
    assert [message.payload for message in messages if message] == ALL
    in_process = url.startswith(("memory", "file"))
    counts = {message.headers.get("x-delivery-count", 0) for message in messages if message}
    assert counts == {0 if in_process else 1}


def get_from_simple_queue(connection: Connection, queue: Queue) -> Message:
    with connection.SimpleQueue(queue) as simple:
        return simple.get(timeout=5)


def get_from_itermessages(connection: Connection, queue: Queue) -> Message:
    [(_, message)] = itermessages(connection, None, queue, limit=1, timeout=5)
    return message


@pytest.mark.integration
@pytest.mark.parametrize("take", [get_from_simple_queue, get_from_itermessages])
def test_a_quorum_queue_drops_no_unseen_message(
    connection: Connection, take: Callable[[Connection, Queue], Message]
) -> None:
    queue = Queue("jobs", queue_arguments={"x-queue-type": "quorum", "x-delivery-limit": 3})
    fill(connection, queue, range(12))
    for number in range(12):
        message = take(connection, queue)
        assert message.payload == number
        message.ack()


@pytest.mark.integration
def test_cancelling_fetches_no_message_that_would_exceed_its_delivery_limit(
    url: str, connection: Connection
) -> None:
    queue = Queue("jobs", queue_arguments={"x-queue-type": "quorum", "x-delivery-limit": 0})
    fill(connection, queue)
    assert len(list(itermessages(connection, None, queue, limit=2, timeout=100))) == 2
    assert take_remaining(url) == ALL[2:]


@pytest.mark.integration
@pytest.mark.parametrize("seen", [0, FEW_ACKS + 1])
def test_workers_that_stop_do_not_use_up_the_deliveries_of_the_next_message(
    url: str, connection: Connection, seen: int
) -> None:
    arguments = {"x-queue-type": "quorum", "x-delivery-limit": FEW_ACKS + 2}
    workers, got = [connection.channel() for _ in range(FEW_ACKS + 4)], list[object]()
    unseen = len(workers) * (FEW_ACKS + 1)
    producer = connection.Producer(connection.channel(), routing_key="jobs")
    producer.channel.confirm_select()
    with producer.batch():
        for number in range(unseen + 1):
            producer.publish(number, declare=[Queue("jobs", queue_arguments=arguments)])
    for channel in workers:
        channel.qos(FEW_ACKS + 1)
        channel.consume("jobs", got.append, tag="t")
    while len(got) < seen * len(workers):
        connection.drain_events(timeout=100)
    for channel in workers:
        channel._stop_consumer("t", dispatch=not seen)
    assert unseen in take_remaining(url)


def test_a_simple_queue_waits_for_a_quorum_queue(connection: Connection) -> None:
    queue = Queue("jobs", queue_arguments={"x-queue-type": "quorum"})
    with connection.SimpleQueue(queue, no_ack=True) as simple:
        with pytest.raises(simple.Empty):
            simple.get(timeout=0.001)
        consumer = connection.Consumer(Queue("go"), callbacks=[lambda *_: simple.put("came")])
        consumer.consume()
        connection.Producer().publish(1, routing_key="go")
        assert simple.get(timeout=5).payload == "came"
        assert simple.qsize() == 0
        assert not connection.default_channel._lifecycle.prefetch


def test_a_stream_consumer_can_be_cancelled(url: str, connection: Connection) -> None:
    queue = Queue(
        "jobs", queue_arguments={"x-queue-type": "stream"},
        consumer_arguments={"x-stream-offset": "first"},
    )  # fmt: skip
    fill(connection, queue)
    for _ in range(2):
        handled: list[int] = []
        with suppress(ApplicationError):
            fail_on_second_message(
                connection, handled, ApplicationError(), queue=queue, prefetch_count=10
            )
        assert handled == [0, 1]


@pytest.mark.parametrize("begin", [None, {"x-stream-offset": "first"}])
def test_a_stream_consumer_resumes_at_possibly_unacked_messages(
    connection: Connection, begin: dict[str, str] | None
) -> None:
    queue = Queue("jobs", queue_arguments={"x-queue-type": "stream"}, consumer_arguments=begin)
    handled: list[int] = []
    with connection.Consumer(queue, callbacks=[acking(handled)], prefetch_count=2):
        fill(connection, queue)
        while handled != ALL:
            connection.drain_events(timeout=100)
        with pytest.raises(connection.channel_errors):
            connection.default_channel.get("nothing")
        fill(connection, queue, [5])
        while handled[-1] != 5:
            connection.drain_events(timeout=5)
    assert handled == [*ALL, 3, 4, 5]


def test_a_consumer_cancelled_by_the_broker_can_be_closed(url: str, connection: Connection) -> None:
    fill(connection)
    handled: list[int] = []
    with connection.Consumer(JOBS, callbacks=[acking(handled)]):
        connection.drain_events(timeout=5)
        with Connection(url) as other:
            other.default_channel.delete_queue("jobs")
        JOBS(connection.channel()).declare()
    assert handled == ALL
    assert take_remaining(url) == []


def test_requeuing_to_a_priority_queue_preserves_order(url: str, connection: Connection) -> None:
    queue = Queue("jobs", max_priority=5)
    fill(connection, queue)
    with suppress(ApplicationError), connection.Consumer(queue, callbacks=[acking([])]):
        raise ApplicationError
    assert take_remaining(url) == ALL


def test_a_buffer_that_ends_with_its_consumer_can_still_be_emptied(connection: Connection) -> None:
    with connection.SimpleBuffer("b") as buffer:
        for number in ALL:
            buffer.put(number)
        assert buffer.get(timeout=5).payload == 0
    assert [buffer.get_nowait().payload for _ in range(2)] == [1, 2]
    assert [buffer.get(timeout=0).payload for _ in range(2)] == [3, 4]


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_concurrent_calls_on_one_channel_get_their_own_replies(url: str, kind: str) -> None:
    async def main() -> None:
        async with asyncio.timeout(100), aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.declare_queue("jobs", durable=True, arguments={"x-queue-type": kind})
            await channel.declare_queue("other", durable=True)
            await channel.publish("", "other", b"1")
            tag, message, purged = await asyncio.gather(
                channel.consume("jobs", print, tag="t"),
                channel.get("other"),
                channel.purge_queue("other"),
            )
            assert (tag, message and message.body, purged) == ("t", b"1", 0)

    asyncio.run(main())
