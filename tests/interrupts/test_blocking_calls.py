"""An interrupted call of the blocking client or of Kombu has happened wholly or not at all."""

import gc
import queue
from contextlib import suppress
from functools import partial

import kombu
import pytest

import minibroker.kombu
import minibroker_client
from minibroker import Broker
from minibroker_client.network.socket_connection import SocketConnection
from minibroker_client.pools import ProducerPool

from .brokers import cases, fill, trial_on
from .sweep import sweep

CALLS = {}
OURS_ONLY = set()


def everyday(function):
    CALLS[function.__name__] = function
    return function


def ours_only(function):
    """Register a call that Kombu lacks, or whose bookkeeping is in Kombu's own code."""
    OURS_ONLY.add(function.__name__)
    return everyday(function)


def drain(connection):
    with suppress(TimeoutError):
        while True:
            connection.drain_events(timeout=0)


def publisher(client, channel, body=-1, **options):
    return partial(client.Producer(channel).publish, body, delivery_mode=2, **options)


@everyday
def publish(client, connection, channel):
    return publisher(client, channel, routing_key="a")


@everyday
def publish_confirmed(client, connection, channel):
    if client is kombu:
        connection.connection.confirm_publish = True
    channel.confirm_select()
    return publisher(client, channel, exchange="all")


@everyday
def publish_over_the_length_limit(client, connection, channel):
    send = publish_confirmed(client, connection, channel)
    send(), send()
    return send


@ours_only
def publish_mandatory(client, connection, channel):
    channel.confirm_select()
    lost = publisher(client, channel, routing_key="nowhere", mandatory=True)
    return publisher(client, channel, routing_key="a", mandatory=True), lost


@ours_only
def publish_compressed_with_retries(client, connection, channel):
    options = {"compression": "zlib", "retry": True, "declare": [client.Queue("b")]}
    return publisher(client, channel, {"id": 1}, routing_key="b", **options)


@ours_only
def wait_for_confirms(client, connection, channel):
    connection.transport_options["confirm_window"] = 10
    channel.confirm_select()
    for _ in range(2):
        publisher(client, channel, routing_key="b")()
    return channel.wait_for_confirms


@ours_only
def wait_for_default_publishes(client, connection, channel):
    publisher(client, channel, routing_key="b")()
    return channel.wait_for_confirms


@everyday
def get(client, connection, channel):
    return partial(channel.basic_get, "a")


@everyday
def basic_ack(client, connection, channel):
    return partial(channel.basic_ack, channel.basic_get("a").delivery_tag)


@ours_only
def ack(client, connection, channel):
    return channel.get("a").ack


@ours_only
def reject(client, connection, channel):
    return channel.get("a").reject


@ours_only
def requeue(client, connection, channel):
    return channel.get("a").requeue


@everyday
def drain_events(client, connection, channel):
    acked = []

    def on_message(message):
        channel.basic_ack(message.delivery_tag)

    def finish():
        channel.basic_recover(requeue=True)  # the interrupted callback's message is unacked
        drain(connection)
        return acked

    channel.basic_qos(0, 1, False)
    channel.basic_consume("a", callback=on_message)
    return partial(connection.drain_events, timeout=5), finish


@ours_only
def decode_for_a_consumer(client, connection, channel):
    seen = []
    consumer = client.Consumer(
        channel, client.Queue("a", no_declare=True), callbacks=[lambda body, _: seen.append(body)],
        on_decode_error=lambda *_: seen.append(-9),
    )  # fmt: skip

    def finish():
        channel.recover()
        drain(connection)
        return sorted(set(seen))

    consumer.consume()
    return partial(connection.drain_events, timeout=5), finish


@everyday
def basic_consume(client, connection, channel):
    seen = []

    def finish():
        drain(connection)
        channel.basic_cancel("tag")
        return len(seen)

    return partial(channel.basic_consume, "a", "tag", callback=seen.append), finish


@everyday
def basic_cancel(client, connection, channel):
    channel.basic_consume("b", "tag", callback=id)
    return partial(channel.basic_cancel, "tag")


@ours_only
def start_consumer(client, connection, channel):
    return client.Consumer(channel, client.Queue("a", no_declare=True), on_message=id).consume


@ours_only
def leave_consumer_after_an_error(client, connection, channel):
    consumer = client.Consumer(channel, client.Queue("a", no_declare=True), on_message=id)
    consumer.consume()
    return partial(consumer.__exit__, KeyError, KeyError(), None)


@everyday
def recover(client, connection, channel):
    channel.basic_get("a")
    return partial(channel.basic_recover, requeue=True)


@everyday
def declare_queue(client, connection, channel):
    return partial(channel.queue_declare, "c", durable=True, auto_delete=False)


@everyday
def unbind(client, connection, channel):
    return partial(channel.queue_unbind, "a", "all"), publisher(client, channel, exchange="all")


@everyday
def purge(client, connection, channel):
    return partial(channel.queue_purge, "a")


@everyday
def delete_queue(client, connection, channel):
    return partial(channel.queue_delete, "a")


@everyday
def select_transactions(client, connection, channel):
    def finish():
        publisher(client, channel, routing_key="b")()
        channel.tx_rollback()

    return channel.tx_select, finish


@ours_only
def select_confirms(client, connection, channel):
    def finish():
        publisher(client, channel, routing_key="nowhere", mandatory=True)()
        return channel._transport.unconfirmed

    return channel.confirm_select, finish


@everyday
def commit(client, connection, channel):
    channel.tx_select()
    channel.basic_ack(channel.basic_get("a").delivery_tag)
    publisher(client, channel, exchange="all")()
    return channel.tx_commit, channel.tx_rollback


@everyday
def open_channel(client, connection, channel):
    return connection.channel


@everyday
def close_channel(client, connection, channel):
    channel.basic_consume("a", callback=id)
    return channel.close


@everyday
def fail_a_channel(client, connection, channel):
    def fail():
        with suppress(*connection.channel_errors):
            channel.queue_declare("missing", passive=True)

    channel.basic_get("a")
    return fail, lambda: channel.basic_get("a").body[:1] and None


@ours_only
def simple_put(client, connection, channel):
    return partial(connection.SimpleQueue("b", channel=channel).put, {"id": 1})


@ours_only
def simple_get(client, connection, channel):
    simple = connection.SimpleQueue(client.Queue("a", no_declare=True), channel=channel)
    return partial(simple.get, timeout=5)


@ours_only
def simple_get_from_an_empty_queue(client, connection, channel):
    simple = connection.SimpleQueue("b", channel=channel)

    def poll():
        with suppress(queue.Empty):
            simple.get(timeout=0.001)

    def finish():
        simple.put(5)
        return simple.get(timeout=5).payload

    return poll, finish


@ours_only
def recover_after_simple_get(client, connection, channel):
    simple = connection.SimpleQueue(client.Queue("a", no_declare=True), channel=channel)

    def finish():
        channel.recover()
        for _ in range(3):
            simple.get(timeout=5).ack()

    return partial(simple.get, timeout=5), finish


def borrowing(pool, close):
    def borrow():
        with pool.acquire():
            pass

    def finish():
        for each in (getattr(pool, "connections", pool), pool):
            each.acquire().release()  # the only slot is free
        close()

    borrow()
    return borrow, finish


@ours_only
def borrow_connection(client, connection, channel):
    pool = connection.Pool(1)
    return borrowing(pool, pool.force_close_all)


@ours_only
def borrow_channel(client, connection, channel):
    pool = connection.ChannelPool(1)
    return borrowing(pool, pool.force_close_all)


@ours_only
def borrow_producer(client, connection, channel):
    connections = connection.Pool(1)
    return borrowing(ProducerPool(connections, 1), connections.force_close_all)


PAGED = ["publish", "publish_confirmed", "ack", "reject", "requeue", "purge", "commit"]


@pytest.mark.parametrize(("name", "store"), cases(CALLS, PAGED))
def test_interrupted_call_is_whole_or_absent(name, store, tmp_path, limit):
    def program(broker, stack):
        connection = stack.enter_context(minibroker_client.Connection(broker))
        return CALLS[name](minibroker_client, connection, connection.channel())

    sweep(trial_on(store, tmp_path, program), limit)


@pytest.mark.parametrize(("name", "store"), cases(sorted(CALLS.keys() - OURS_ONLY)))
def test_interrupted_kombu_call_is_whole_or_absent(name, store, tmp_path, limit):
    def program(broker, stack):
        stack.enter_context(minibroker.kombu.use(broker))
        connection = kombu.Connection("minibroker://")
        stack.callback(connection.close)
        return CALLS[name](kombu, connection, connection.channel())

    sweep(trial_on(store, tmp_path, program), limit, within="minibroker")


OVER_TCP = ["publish_compressed_with_retries", "publish_confirmed", "get", "ack", "simple_get"]


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # a socket that was just being created
@pytest.mark.parametrize("scheme", ["amqp", "minibroker"])
@pytest.mark.parametrize("name", [*OVER_TCP, "declare_queue", "close_channel", "connect", "close"])
def test_interrupt_propagates_on_a_server_and_the_connection_closes(name, scheme, limit):
    def trial(run):
        fill(broker, 3)
        with minibroker_client.Connection(url) as connection:
            if name in CALLS:
                run(CALLS[name](minibroker_client, connection, connection.channel()))
            else:
                run(getattr(connection if name == "connect" else connection.connect(), name))

    with Broker() as broker:
        url = broker.listen().url.replace("amqp", scheme)
        sweep(trial, limit, within="minibroker")
    gc.collect()


def test_recover_after_an_interrupted_get_on_a_server_requeues_the_message_once(monkeypatch):
    def interrupt(*_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    with Broker() as broker, minibroker_client.Connection(broker.listen().url) as connection:
        fill(broker, 1)
        channel = connection.channel()
        monkeypatch.setattr(SocketConnection, "perform", interrupt)
        with pytest.raises(KeyboardInterrupt):
            channel.get("a")
        channel.recover()
        assert channel.get("a").payload == 0
