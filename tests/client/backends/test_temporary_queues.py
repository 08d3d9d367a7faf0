"""`auto_delete` and `x-expires` queues, and the Kombu recipes that need them, on every backend."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from minibroker_client import Exchange, Queue
from minibroker_client.backends.core.lifetime.registration import queue_record_id
from minibroker_client.common import Broadcast
from minibroker_client.exceptions import NotFound
from minibroker_client.pidbox import Mailbox

from ...support.waiting import TIMEOUT
from .conformance import Backend, backend_of, consume, declared, die, drain_until, queue_names
from .namespaces import KINDS

pytestmark = pytest.mark.integration
JOBS = Queue("jobs", Exchange("work"), "job", auto_delete=True)


@pytest.fixture(params=[kind for kind in KINDS if kind not in {"valkey", "ministack"}])
def backend(request):
    with ExitStack() as stack:
        yield Backend(request.param, stack)


def sweep(backend):
    backend.connect().Producer().publish("anything", routing_key="nowhere", mandatory=False)


def test_an_auto_delete_queue_ends_with_the_last_consumer_of_any_connection(backend):
    first, second = backend.connect(), backend.connect()
    cancelled, _ = consume(first, JOBS)
    _, bodies = consume(second, JOBS)
    cancelled.cancel()
    first.Producer().publish("job", "job", exchange="work")
    drain_until(second, lambda: bodies)
    second.close()
    assert queue_names(backend) == set()


def test_an_auto_delete_queue_is_empty_when_it_is_declared_again(backend):
    connection, messages = backend.connect(), []
    for name in ("first", "second"):
        with connection.Consumer(JOBS, on_message=messages.append, prefetch_count=1):
            connection.Producer().publish(name, routing_key="jobs")
            drain_until(connection, lambda: messages)
            connection.Producer().publish("stale", routing_key="jobs")
        message = messages.pop()
        message.ack()  # as on a broker, the deletion does not make this an error
        assert message.payload == name


def test_only_the_auto_delete_queue_of_a_dead_consumer_is_deleted(backend):
    dead = backend.connect()
    consume(dead, JOBS)
    declared(dead, "never-consumed", auto_delete=True)
    consume(backend.connect(), Queue("consumed", auto_delete=True))
    die(dead)
    sweep(backend)
    assert queue_names(backend) == {"never-consumed", "consumed"}


def test_an_expiring_queue_is_deleted_once_its_time_is_up_and_it_has_no_consumer(backend):
    connection, year = backend.connect(), 365 * 86_400
    consume(connection, Queue("consumed", expires=600))
    declared(connection, "expired", expires=600)
    declared(connection, "recent", expires=year)
    for name in ("consumed", "expired"):
        backend_of(connection).driver.registry.unregister(queue_record_id("used", name))
    sweep(backend)
    assert queue_names(backend) == {"consumed", "recent"}


def test_a_broadcast_reaches_each_subscriber_and_leaves_no_queue(backend):
    readers = [backend.connect(), backend.connect()]
    inboxes = [consume(reader, Broadcast("news"))[1] for reader in readers]
    backend.connect().Producer().publish("extra", exchange="news")
    for reader, bodies in zip(readers, inboxes, strict=True):
        drain_until(reader, bodies.copy)
        reader.close()
    assert inboxes == [["extra"], ["extra"]]
    assert queue_names(backend) == set()


@pytest.mark.parametrize("exclusive", [True, False])
def test_a_mailbox_can_call_its_nodes_repeatedly(backend, exclusive):
    mailbox = Mailbox("app", type="fanout", queue_exclusive=exclusive, reply_queue_expires=600)
    server = backend.connect()
    node = mailbox(server).Node("node", channel=server.default_channel)
    node.handlers["echo"] = lambda _state, value: value
    node.listen()
    caller = mailbox(backend.connect())
    with ThreadPoolExecutor(1) as pool:
        for value in (1, 2):
            call = pool.submit(caller.multi_call, "echo", {"value": value}, TIMEOUT, 1)
            drain_until(server, call.done)
            assert call.result() == [{"node": value}]


def test_connections_share_a_simple_buffer_until_the_last_one_closes(backend):
    reader, writer = backend.connect(), backend.connect()
    writer.SimpleBuffer("log").put("line")
    buffer = reader.SimpleBuffer("log")
    writer.close()
    assert buffer.get_nowait().payload == "line"
    reader.close()
    with pytest.raises(NotFound):
        backend.connect().default_channel.queue_declare("log", passive=True)
