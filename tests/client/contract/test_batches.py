"""`Producer.batch` belongs to its thread, waits at its end, and lists what failed, on every URL."""

from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context

import pytest

from minibroker_client.blocking import window
from minibroker_client.exceptions import MessageNacked, MessageReturned, NotFound

pytestmark = pytest.mark.parametrize("client", ["blocking"], indirect=True)
ROOM_FOR_TWO = {"x-max-length": 2, "x-overflow": "reject-publish"}


@pytest.fixture
def producer(connection):
    """Return a producer for the queue `q`, on a channel other than the default one."""
    channel = connection.real.channel()
    channel.declare_queue("q", durable=True)
    return channel.Producer(routing_key="q")


def failed(raised):
    return [(each.message.body, each.state) for each in raised.value.failed_messages]


def publish_in_batch(producer, *messages, max_size=1000, **options):
    """Publish `(body, routing_key)` pairs in one batch."""
    with producer.batch(max_size):
        for body, key in messages:
            producer.publish(body, key, **options)


@pytest.mark.core
@pytest.mark.parametrize("max_size", [1, 1000])
def test_the_end_lists_the_failed_messages_and_the_others_arrive(producer, endpoint, max_size):
    messages = (b"0", "q"), (b"1", "odrers"), (b"2", "q"), (b"3", "odrers"), (b"4", "q")
    with pytest.raises(MessageReturned, match="2 to queue 'odrers'") as raised:
        publish_in_batch(producer, *messages, max_size=max_size)
    assert failed(raised) == [(b"1", "rejected"), (b"3", "rejected")]
    producer.channel.close()  # each failure is reported once
    assert endpoint.take_all("q") == [b"0", b"2", b"4"]


@pytest.mark.needs("length_limit")
@pytest.mark.parametrize("retry", [False, True])
def test_the_end_lists_the_messages_that_a_full_queue_has_rejected(producer, endpoint, retry):
    producer.channel.declare_queue("small", durable=True, arguments=ROOM_FOR_TWO)
    with pytest.raises(MessageNacked, match="rejected 2 messages.*full") as raised:
        publish_in_batch(producer, *[(b"%d" % each, "small") for each in range(4)], retry=retry)
    assert failed(raised) == [(b"2", "rejected"), (b"3", "rejected")]
    assert endpoint.take_all("small") == [b"0", b"1"]


def test_flush_raises_within_the_block(producer):
    with producer.batch() as batch:
        producer.publish(b"0", "odrers")
        with pytest.raises(MessageReturned):
            batch.flush()
        producer.publish(b"1")


def test_each_message_around_a_channel_error_arrives_or_is_listed(producer, endpoint):
    attempted = []
    with pytest.raises(NotFound) as raised, producer.batch(2):  # noqa: PT012 -- any call may raise
        for number, exchange in enumerate(["", "shpo", "", "", ""]):
            attempted.append(b"%d" % number)
            producer.publish(attempted[-1], exchange=exchange)
    listed = [body for body, _ in failed(raised)]
    assert b"1" in listed
    assert listed == sorted(set(listed))
    assert {*listed, *endpoint.take_all("q")} == set(attempted)


def test_a_failed_passive_declaration_does_not_fail_the_messages_before_it(producer, endpoint):
    with producer.batch():
        producer.publish(b"0")
        with pytest.raises(NotFound):
            producer.channel.declare_queue("other", passive=True)
        producer.publish(b"1")
    assert endpoint.take_all("q") == [b"0", b"1"]


@pytest.mark.core
@pytest.mark.parametrize("max_size", [2, 1000])
def test_a_deleted_queue_is_declared_again_and_the_order_stays(producer, endpoint, max_size):
    endpoint.observer.delete_queue("q")
    bodies = [b"%d" % each for each in range(5)]
    publish_in_batch(producer, *[(body, "q") for body in bodies], max_size=max_size)
    endpoint.observer.declare_queue("q", durable=True)  # Service Bus may only have purged it
    assert endpoint.take_all("q") == bodies


def test_the_return_callback_runs_before_the_batch_ends(producer):
    returned = []
    producer.channel.events["basic_return"].add(lambda *args: returned.append(args[3].body))
    publish_in_batch(producer, (b"0", "odrers"), (b"1", "q"))
    assert returned == [b"0"]


def test_another_threads_publish_raises_for_its_own_message(producer, endpoint):
    other = producer.channel.Producer()
    with ThreadPoolExecutor(1) as thread, producer.batch() as batch:
        producer.publish(b"0", "odrers")
        in_this_context = copy_context().run  # as `asyncio.to_thread` does
        own = thread.submit(in_this_context, other.publish, b"1", "shpo").exception()
        thread.submit(other.publish, b"2", "q").result()
        thread.submit(producer.channel.wait_for_confirms).result()
        with pytest.raises(MessageReturned) as raised:
            batch.flush()
    assert [each.message.body for each in own.failed_messages] == [b"1"]
    assert failed(raised) == [(b"0", "rejected")]
    assert endpoint.take_all("q") == [b"2"]


def test_another_threads_missing_exchange_does_not_fail_the_batch(producer, endpoint):
    with ThreadPoolExecutor(1) as thread, producer.batch():
        producer.publish(b"0")
        own = thread.submit(producer.channel.publish, "shpo", "q", b"bad").exception()
        if endpoint.proxy is not None:
            assert not producer.channel.closed  # which would lose the batch's confirms
        producer.publish(b"1")
    assert isinstance(own, NotFound)
    assert endpoint.take_all("q") == [b"0", b"1"]


def test_an_inner_batch_reports_only_its_own_messages(producer):
    with pytest.raises(MessageReturned) as outer, producer.batch():  # noqa: PT012 -- its end raises
        producer.publish(b"0", "odrers")
        with pytest.raises(MessageReturned) as inner:
            publish_in_batch(producer, (b"1", "odrers"))
    assert (failed(outer), failed(inner)) == ([(b"0", "rejected")], [(b"1", "rejected")])


def test_an_error_in_the_block_is_not_masked(producer, endpoint, caplog):
    with pytest.raises(KeyError), producer.batch():  # noqa: PT012 -- the block raises
        producer.publish(b"0")
        producer.publish(b"1", "odrers")
        raise KeyError
    assert "1 to queue 'odrers'" in caplog.text
    assert endpoint.take_all("q") == [b"0"]
    with pytest.raises(MessageReturned):  # the batch has ended
        producer.publish(b"2", "odrers")


def test_closing_within_the_block_waits_for_the_batch(producer, connection, endpoint):
    with producer.batch():
        producer.publish(b"0")
        producer.publish(b"1", "odrers")
        with pytest.raises(MessageReturned):
            connection.close()
    assert endpoint.take_all("q") == [b"0"]


def test_too_many_failures_end_the_batch_early(producer, monkeypatch):
    monkeypatch.setattr(window, "MAX_FAILURES", 3)
    with pytest.raises(MessageReturned) as raised:
        publish_in_batch(producer, *[(b"x", "odrers")] * 100, max_size=2)
    assert 3 <= len(failed(raised)) <= 5


@pytest.mark.core
@pytest.mark.parametrize("last", ["lost", "after the loss"])
def test_retry_keeps_all_messages_in_order_through_a_connection_loss(producer, endpoint, last):
    bodies = [b"%d" % each for each in range(5)]
    producer.publish(bodies[0])
    with producer.batch() as batch:
        if endpoint.proxy is not None:
            endpoint.proxy.discarding = True
        for body in bodies[1:4]:
            producer.publish(body, retry=True)
        if endpoint.proxy is None:
            batch.flush()
            endpoint.cut()
        else:
            endpoint.proxy.cut_and_resume()
        if last == "after the loss" or endpoint.proxy is None:
            producer.publish(bodies[4], retry=True)
        else:
            bodies.pop()
    assert endpoint.take_all("q") == bodies
