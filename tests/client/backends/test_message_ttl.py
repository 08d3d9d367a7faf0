"""A message's own TTL dead-letters it from a queue that no client reads."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import pytest

from minibroker.jobs.names import REPLY_QUEUE_PREFIX
from minibroker.wire.amqp.spec import QueueBind, QueueDeclare, QueueDelete
from minibroker_client import Queue, aio, exceptions
from minibroker_client.backends.core import sweeper
from minibroker_client.backends.core.expiry import MAX_SWEEP_INTERVAL
from minibroker_client.backends.core.sweeper import IDLE_REFRESH_INTERVAL, WATCH_INTERVAL
from minibroker_client.remote.driver import BackendFull

from ...support.waiting import async_wait_until, wait_until
from .conformance import Backend, declared
from .fake import FEATURES
from .namespaces import HOWTO_KIND, KINDS, clients_in_namespace

BILLED = [kind for kind in KINDS if kind in {"moto", "ministack", "azureservicebus"}]
WATCHED = [kind for kind in KINDS if kind not in BILLED]
TO_DUE = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "due"}
WAITING = Queue("waiting", queue_arguments=TO_DUE)


def declare(client, arguments=TO_DUE):
    client.channel.call(QueueDeclare("due"))
    client.channel.call(QueueDeclare("waiting", durable=True, arguments=arguments))
    return client


def pass_time(clock, seconds, client, activity=lambda: None):
    """Run a client's sweeper as its thread would, with the application's `activity` in between."""
    end = clock.seconds + seconds
    while clock.seconds < end:
        activity()
        clock.sleep(client.connection.backend.sweeper.run_once())


def take_all(client, queue):
    found = iter(lambda: client.channel.get(queue, no_ack=True), None)
    return [each.delivery for each in found]


# -- Every backend


@pytest.fixture(params=WATCHED)
def connect(request, tmp_path, clock):
    with clients_in_namespace(request.param, tmp_path) as open_client:
        yield lambda: open_client(lease=600)


def test_an_idle_client_dead_letters_the_message_of_a_publisher_that_has_exited(connect, clock):
    idle, publisher = declare(connect()), connect()
    publisher.publish("waiting", b"soon", expiration="10000")
    publisher.publish("waiting", b"later", expiration="60000")
    publisher.connection.close()
    reader = connect()
    pass_time(clock, 9, idle)
    assert take_all(reader, "due") == []
    pass_time(clock, 1.1, idle)
    [letter] = take_all(reader, "due")
    [death] = letter.message.headers["x-death"]
    assert (letter.message.body, death["reason"]) == (b"soon", "expired")
    [unexpired] = take_all(reader, "waiting")
    assert (unexpired.message.body, unexpired.redelivered) == (b"later", False)


def test_several_clients_dead_letter_each_message_once(connect, clock):
    clients, bodies = [declare(connect()) for _ in range(3)], [b"%03d" % at for at in range(120)]
    for body in bodies:
        clients[0].publish("waiting", body, expiration="1000")
    with ThreadPoolExecutor(3) as pool:
        for _ in range(4):
            clock.sleep(IDLE_REFRESH_INTERVAL)
            list(pool.map(lambda each: each.connection.backend.sweeper.run_once(), clients))
    assert sorted(each.message.body for each in take_all(clients[0], "due")) == bodies
    assert take_all(clients[0], "waiting") == []


@pytest.mark.integration
@pytest.mark.parametrize("kind", WATCHED)
@pytest.mark.parametrize("client", ["blocking", "asyncio"])
def test_the_sweep_requires_no_call_by_the_application(kind, client, monkeypatch):
    def publish_and_exit():
        with backend.connect() as publisher:
            publisher.Producer().publish("remind", routing_key="waiting", expiration=0.05)

    async def stay_idle():
        async with await aio.connect(backend.url, transport_options=backend.options) as connection:
            await (await connection.channel()).declare_queue("waiting", arguments=TO_DUE)
            publish_and_exit()
            await async_wait_until(due.get)

    monkeypatch.setattr(sweeper, "WATCH_INTERVAL", 0.05)
    monkeypatch.setattr(sweeper, "IDLE_REFRESH_INTERVAL", 0.05)
    with ExitStack() as stack:
        backend = Backend(kind, stack)
        due = declared(backend.connect(), "due")
        if client == "asyncio":
            asyncio.run(stay_idle())
        else:
            WAITING(backend.connect().default_channel).declare()
            publish_and_exit()
            wait_until(due.get)
    wait_until(lambda: all(each.name != "minibroker-expiry" for each in threading.enumerate()))


@pytest.mark.parametrize("kind", [HOWTO_KIND, *BILLED])
def test_a_backend_that_cannot_watch_a_queue_rejects_the_message(kind, tmp_path):
    with clients_in_namespace(kind, tmp_path) as connect:
        client = declare(connect())
        client.publish("due", b"no dead letters", expiration="60000")
        client.publish("waiting", b"no TTL")
        with pytest.raises(exceptions.PreconditionFailed, match=r"'waiting'.*send\(delay=\)"):
            client.publish("waiting", b"both", expiration="60000")
        assert [each.message.body for each in take_all(connect(), "waiting")] == [b"no TTL"]


# -- Which clients sweep


@pytest.mark.parametrize(
    "arguments",
    [TO_DUE, {"x-dead-letter-exchange": "amq.fanout"}, {"x-dead-letter-exchange": ""}],
    ids=["fixed key", "binding", "own key"],
)
def test_a_consumer_of_the_target_need_not_declare_the_queue(open_client, clock, arguments):
    consumer, publisher = open_client(), declare(open_client(), arguments)
    publisher.channel.call(QueueBind("due", "amq.fanout"))
    publisher.channel.call(QueueBind("waiting", "amq.direct", "due"))
    consumer.consume("due")
    properties = publisher.channel.properties({"expiration": "3000"})
    publisher.channel.publish("amq.direct", "due", b"remind", properties)
    publisher.connection.close()
    pass_time(clock, 3.1, consumer, consumer.drain_all)
    assert consumer.drain_all() == [b"remind"]


def test_a_publisher_need_not_declare_the_queue(open_client, clock):
    declare(open_client()).connection.close()
    publisher = open_client()
    publisher.publish("waiting", b"remind", expiration="3000")
    pass_time(clock, 3.1, publisher)
    assert publisher.driver.backend.bodies("due") == [b"remind"]


@pytest.mark.parametrize(("queue_ttl", "own"), [(3000, None), (3_600_000, "3000")])
def test_an_idle_client_sweeps_a_queue_that_has_a_ttl(open_client, clock, queue_ttl, own):
    client = declare(open_client(), {**TO_DUE, "x-message-ttl": queue_ttl})
    pass_time(clock, 1, client)
    client.publish("waiting", b"remind", expiration=own)
    pass_time(clock, 3.1, client)
    assert client.driver.backend.bodies("due") == [b"remind"]


def test_a_dead_letter_reaches_a_queue_that_was_just_declared(open_client, clock):
    client = open_client()
    client.channel.call(QueueDeclare("waiting", arguments=TO_DUE))
    client.publish("waiting", b"remind", expiration="500")
    open_client().channel.call(QueueDeclare("due"))
    pass_time(clock, 1, client)
    assert client.driver.backend.bodies("due") == [b"remind"]


# -- Requests


def requests_in_a_minute(client, clock, activity=lambda: None):
    activity()
    client.driver.calls.clear()
    pass_time(clock, 60, client, activity)
    return [call[0] for call in client.driver.calls]


@pytest.mark.parametrize("role", ["consumer", "consumer of the target", "publisher"])
def test_a_dead_letter_exchange_costs_an_active_client_no_request(open_client, clock, role):
    def requests(arguments):
        client = declare(open_client(), arguments)
        if role == "publisher":
            found = requests_in_a_minute(client, clock, lambda: client.publish("waiting"))
        else:
            client.consume("waiting" if role == "consumer" else "due")
            found = requests_in_a_minute(client, clock, client.drain_all)
        client.channel.call(QueueDelete("waiting"))
        return found

    assert requests(TO_DUE) == requests({})


def test_an_idle_client_checks_only_the_topology_of_unmarked_queues(open_client, clock):
    client = declare(open_client())
    client.channel.call(QueueDeclare("second", arguments=TO_DUE))
    assert requests_in_a_minute(client, clock) == ["version"] * 11


def test_other_clients_make_no_request_for_an_expiring_message(open_client, clock):
    declare(open_client()).publish("waiting", expiration="1000")
    idle, consumer = open_client(), open_client()
    for client in (idle, consumer):
        client.channel.call(QueueDeclare("unrelated"))
    consumer.consume("unrelated")
    assert requests_in_a_minute(idle, clock) == []
    assert set(requests_in_a_minute(consumer, clock, consumer.drain_all)) == {"lease", "version"}


def test_an_idle_client_makes_no_billed_request(open_client, clock):
    billed = replace(FEATURES, billed_polling=True)
    client = declare(open_client(billed), {**TO_DUE, "x-message-ttl": 5000})
    client.publish("waiting", expiration="1000")
    assert requests_in_a_minute(client, clock) == []


def test_a_queue_is_marked_once_and_before_its_first_expiring_message(open_client):
    client = declare(open_client())
    client.driver.calls.clear()
    for _ in range(2):
        client.publish("waiting", expiration="1000")
    assert [call[0] for call in client.driver.calls] == ["add", "put", "put"]
    for queue in ("waiting", "due"):
        client.channel.call(QueueDelete(queue))
    assert client.driver.backend.topology_entries == {}


@pytest.mark.parametrize("billed", [False, True])
@pytest.mark.parametrize("sender", ["caller", "worker"])
def test_the_deadline_of_a_job_is_neither_watched_nor_rejected(open_client, sender, billed):
    client = declare(open_client(replace(FEATURES, billed_polling=billed)))
    client.backend.writes.is_worker = sender == "worker"
    client.driver.calls.clear()
    reply_to = f"{REPLY_QUEUE_PREFIX}1" if sender == "caller" else None
    client.publish("waiting", b"job", expiration="1000", reply_to=reply_to)
    assert client.driver.calls == [("put", ("waiting", b"job"))]


# -- Failures


def test_an_idle_client_continues_after_an_outage(open_client, clock, caplog):
    client = declare(open_client())
    client.publish("waiting", b"remind", expiration="1000")
    client.driver.failing_methods = {"version", "lease_expired"}
    pass_time(clock, 60, client)
    client.driver.failing_methods = set()
    pass_time(clock, MAX_SWEEP_INTERVAL + WATCH_INTERVAL, client)
    assert client.driver.backend.bodies("due") == [b"remind"]
    assert caplog.messages == [
        "this client cannot dead-letter the expired messages of queue 'waiting': "
        "lease_expired failed"
    ]


def test_a_publish_fails_if_its_queue_may_not_be_marked(open_client):
    client = declare(open_client())
    client.driver.failing_methods = {"add"}
    with pytest.raises(exceptions.ConnectionForced, match="permission to declare"):
        client.publish("waiting", expiration="1000")
    assert client.driver.backend.bodies("waiting") == []


def test_a_marker_that_did_not_fit_is_written_with_the_next_publish(open_client):
    def full():
        raise BackendFull("full")

    client = declare(open_client())
    client.driver.before["add"] = full
    client.publish("waiting", expiration="1000")
    client.publish("due")
    assert open_client().backend.vhost.marked_expiring == {"waiting"}
