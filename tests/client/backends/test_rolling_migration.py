"""Programs move from real Kombu to this client one at a time, and no message is lost."""

from __future__ import annotations

import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import datetime

import pytest

import minibroker_client as ours
from minibroker_client.backends.kombu import foreign_queues
from minibroker_client.backends.kombu import traffic as kombu_traffic
from minibroker_client.exceptions import MessageReturned, NotFound

from ...support.installed import require_module
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT, wait_until
from .conformance import backend_of, consume, drain_until, queue_names
from .namespaces import url_of

kombu = require_module("kombu")
pytestmark = pytest.mark.integration
with_binding_tables = pytest.mark.parametrize("system", ["redis", "mongodb"], indirect=True)


class System:
    """One namespace of a backend, which programs of both libraries connect to."""

    def __init__(self, kind, stack):
        server, name = shared_server(kind), f"t{secrets.token_hex(6)}"
        self.kind, self.url, self._stack = kind, url_of(server), stack
        shared = {}
        polling = {"polling_interval": 0.02, "wait_time_seconds": 0}
        if kind == "redis":
            shared, polling = {"global_keyprefix": f"{name}:"}, {}
        elif kind == "mongodb":
            self.url = f"mongodb://{server.host}:{server.port}/{name}"
        else:
            shared = {"queue_name_prefix": f"{name}-", "region": "us-east-1"}
        self.kombu_options = shared | polling
        self.options = shared | {"envelope": "kombu", "confirm_publish": True}

    def connect(self, library=ours):
        options = self.options if library is ours else self.kombu_options
        connection = library.Connection(self.url, transport_options=options)
        self._stack.enter_context(connection).connect()
        return connection

    def kombu_queue(self, *arguments, **options):
        queue = kombu.Queue(*arguments, **options)(self.connect(kombu).default_channel)
        queue.declare()
        return queue


@pytest.fixture(params=["redis", "moto", "mongodb"])
def system(request, kombu_clients):
    with ExitStack() as stack:
        yield System(request.param, stack)


def take(queue):
    message = wait_until(queue.get)
    message.ack()
    return message


class Shop:
    """Places orders, and receives a receipt for each in its own queue."""

    def __init__(self, system, library):
        connection = system.connect(library)
        self.producer = connection.Producer(exchange=library.Exchange("shop", "topic"))
        self.receipts = library.Queue("receipts")(connection.default_channel)
        self.receipts.declare()
        if system.kind == "moto":  # on SQS, each Kombu producer must declare the bindings itself
            Billing.queue(library)(connection.default_channel).declare()

    def order(self, number):
        self.producer.publish(number, routing_key="order.placed", reply_to="receipts")


class Billing:
    """Answers each order."""

    def __init__(self, system, library):
        connection = system.connect(library)
        self.producer = connection.Producer()
        self.orders = self.queue(library)(connection.default_channel)
        self.orders.declare()

    @staticmethod
    def queue(library):
        return library.Queue("billing.orders", library.Exchange("shop", "topic"), "order.*")

    def answer(self):
        order = take(self.orders)
        self.producer.publish(order.payload, routing_key=order.properties["reply_to"])


@pytest.mark.sample(1)
@pytest.mark.parametrize("halfway", [(ours, kombu), (kombu, ours)], ids=["consumer", "producer"])
def test_each_step_and_the_rollback_keep_every_message(system, halfway):
    steps, received = [(kombu, kombu), halfway, (ours, ours), halfway, (kombu, kombu)], []
    for step, (consumer, producer) in enumerate(steps):
        billing, shop = Billing(system, consumer), Shop(system, producer)
        for number in range(3):  # each step leaves one more order and receipt in the queues
            shop.order(3 * step + number)
        billing.answer()
        billing.answer()
        received.append(take(shop.receipts).payload)
    for _ in steps:
        billing.answer()
        received += [take(shop.receipts).payload, take(shop.receipts).payload]
    assert sorted(received) == list(range(3 * len(steps)))
    assert billing.orders.get() is shop.receipts.get() is None


def test_a_worker_replies_to_a_kombu_caller(system):
    replies = system.kombu_queue("caller", exclusive=True)
    worker = ours.Worker(system.url, transport_options=system.options)
    worker.handler("double")(lambda number: 2 * number)
    with worker:
        kombu.Producer(replies.channel).publish(21, routing_key="double", reply_to="caller")
        assert take(replies).payload == 42


def test_kombus_queue_is_usable_without_a_declaration_and_can_be_declared_later(system):
    producer = kombu.Producer(system.kombu_queue("jobs").channel)
    producer.publish(1, routing_key="jobs")
    connection = system.connect()
    assert connection.default_channel.queue_declare("jobs", passive=True).message_count == 1
    _, bodies = consume(connection, ours.Queue("jobs", no_declare=True))
    ours.Queue("jobs", message_ttl=600)(connection.default_channel).declare()
    connection.Producer().publish(2, routing_key="jobs")
    drain_until(connection, lambda: len(bodies) == 2)
    assert sorted(bodies) == [1, 2]


def test_a_publish_is_stored_until_kombus_consumer_starts(system):
    system.connect().Producer().publish("early", routing_key="jobs")
    assert take(system.kombu_queue("jobs")).payload == "early"


def test_an_rpc_client_calls_an_idle_kombu_server(system):
    requests = system.kombu_queue("double", kombu.Exchange("maths"), "key")
    rpc = ours.JobClient(system.url, transport_options=system.options)
    with ThreadPoolExecutor(1) as pool, rpc:
        call = pool.submit(rpc.call, "double", 21, timeout=TIMEOUT)
        request = take(requests).properties
        kombu.Producer(requests.channel).publish(
            42, request["reply_to"], correlation_id=request["correlation_id"]
        )
        assert call.result() == 42


def test_closing_a_simple_buffer_leaves_it_to_kombus_programs(system):
    theirs = system.connect(kombu).SimpleBuffer("log")
    with system.connect() as connection:
        connection.SimpleBuffer("log").put(1)
    theirs.put(2)
    assert {take(theirs.queue).payload, take(theirs.queue).payload} == {1, 2}


@pytest.mark.parametrize("system", ["redis"], indirect=True)
def test_a_worker_dead_letters_a_kombu_message_that_amqp_cannot_encode(system):
    headers = {"big": 2**70, "naive": datetime.fromisoformat("2026-01-02"), "small": 1}
    system.connect(kombu).SimpleQueue("jobs").put(0, headers=headers, message_id="x" * 300)
    worker = ours.Worker(system.url, transport_options=system.options)
    worker.handler("jobs", retries=1, backoff=0)(lambda number: 1 / number)
    with worker:
        letter = take(ours.Queue("jobs.dead")(system.connect().default_channel))
    assert [letter.headers[name] for name in headers] == [str(2**70), "2026-01-02 00:00:00", 1]


@pytest.mark.sample(2)
@with_binding_tables
@pytest.mark.parametrize("ending", ["cancel", "close", "another client cancels"])
def test_an_auto_delete_queues_unacked_messages_return_to_kombu(system, ending):
    theirs, connection, held = system.kombu_queue("jobs"), system.connect(), []
    consumer = connection.Consumer(ours.Queue("jobs", auto_delete=True), on_message=held.append)
    consumer.consume()
    for number in range(5):
        connection.Producer().publish(number, routing_key="jobs")
    drain_until(connection, lambda: len(held) == 2)
    if ending != "close":
        others = [] if ending == "cancel" else [consume(system.connect(), consumer.queues[0])[0]]
        for each in (consumer, *others):
            each.cancel()
        backend_of(connection).topology.refresh(True)
        held[0].requeue()
    connection.close()
    assert sorted(each.payload for each in iter(theirs.get, None)) == list(range(5))


def test_a_dead_letter_reaches_kombus_queue(system):
    failed = system.kombu_queue("failed")
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
    jobs = system.connect().SimpleQueue("jobs", queue_args=arguments)
    jobs.put("job")
    jobs.get_nowait().reject()
    assert take(failed).payload == "job"


def test_names_that_neither_library_has_declared_are_still_errors(system):
    with pytest.raises(MessageReturned):
        system.connect().Producer().publish(1, routing_key="missing", mandatory=True)
    with pytest.raises(NotFound):
        system.connect().Producer().publish(1, exchange="missing")
    with pytest.raises(NotFound):
        system.connect().default_channel.basic_get("missing")


@pytest.mark.parametrize("exchange", ["", "work"])
def test_an_auto_delete_queue_keeps_the_messages_of_a_kombu_consumer(system, exchange, caplog):
    theirs = system.kombu_queue("jobs", kombu.Exchange(exchange), "jobs", auto_delete=True)
    connection = system.connect()
    consumer, _ = consume(
        connection, ours.Queue("jobs", ours.Exchange(exchange), "jobs", auto_delete=True)
    )
    connection.Producer().publish(1, "jobs", exchange=exchange)
    consumer.cancel()
    connection.Producer().publish(2, "jobs", exchange=exchange)
    assert {take(theirs).payload, take(theirs).payload} == {1, 2}
    assert "keeps its messages despite auto_delete" in caplog.text


@pytest.mark.sample(2)
@with_binding_tables
@pytest.mark.parametrize("timeout", [None, 60])
def test_a_publish_follows_kombus_bindings_as_they_change(system, timeout):
    connection, events = system.connect(), kombu.Exchange("events")

    def publish(number):
        connection.Producer().publish(number, "key", exchange="events", timeout=timeout)

    first = system.kombu_queue("first", events, "key")
    publish(1)
    second = system.kombu_queue("second", events, "key")
    publish(2)
    connection.default_channel.queue_unbind("first", "events", "key")
    publish(3)
    found = [[each.payload for each in iter(queue.get, None)] for queue in (first, second)]
    assert found == [[1, 2], [2, 3]]


@pytest.mark.parametrize(
    ("system", "options"),
    [
        ("redis", {}),
        ("redis", {"fanout_patterns": False, "fanout_prefix": "/own."}),
        ("mongodb", {}),
        ("mongodb", {"broadcast_collection": "own"}),
    ],
    indirect=["system"],
)
def test_subscribers_of_both_libraries_receive_each_broadcast_once(system, options):
    system.options |= options
    system.kombu_options |= options
    inboxes, libraries = {}, [kombu, ours, kombu]
    # On MongoDB, a Kombu subscriber receives nothing if it starts before the first broadcast.
    system.connect(kombu).Producer(exchange=kombu.Exchange("news", "fanout")).publish("old")
    for library in (kombu, ours):
        connection, news = system.connect(library), library.Exchange("news", "fanout")
        queue = library.Queue(f"{library.__name__}-subscriber", news, auto_delete=True)
        inboxes[connection] = consume(connection, queue)[1]
        with suppress(TimeoutError):  # Kombu subscribes in its first wait
            connection.drain_events(timeout=0.05)
    for number, library in enumerate(libraries):
        news = library.Exchange("news", "fanout")
        system.connect(library).Producer(exchange=news).publish(number)
    for connection, bodies in inboxes.items():
        drain_until(connection, lambda bodies=bodies: len(bodies) == len(libraries))
        assert sorted(bodies) == [0, 1, 2]
        connection.close()
    assert queue_names(system) == set()


@with_binding_tables
def test_priorities_are_delivered_in_kombus_order(system):
    orders = []
    for library in (kombu, ours):
        queue = system.connect(library).SimpleQueue(library.__name__, no_ack=True)
        for priority in (3, 9, 0, 6):
            queue.put(priority, priority=priority)
        orders.append([queue.get_nowait().payload for _ in range(4)])
    assert orders[0] == orders[1] == sorted(orders[0], reverse=system.kind == "mongodb")


@pytest.mark.parametrize("system", ["redis"], indirect=True)
def test_replies_to_many_callers_use_bounded_memory(system, monkeypatch):
    monkeypatch.setattr(foreign_queues, "MAX_CACHED_QUEUES", 5)
    connection = system.connect()
    for number in range(20):
        connection.Producer().publish(number, routing_key=f"caller-{number}")
    assert len(backend_of(connection).driver.layouts) <= 5
    assert take(system.kombu_queue("caller-0")).payload == 0


@pytest.mark.parametrize("system", ["moto"], indirect=True)
def test_a_publish_warns_if_it_cannot_see_kombus_bindings(system, caplog):
    system.kombu_queue("jobs", kombu.Exchange("work"), "job")
    system.connect().Producer(exchange=ours.Exchange("work")).publish(1, "job")
    assert "declare the queue and its binding in this program" in caplog.text


@pytest.mark.parametrize("system", ["moto"], indirect=True)
@pytest.mark.parametrize("envelope", [{}, {"envelope": "kombu"}])
@pytest.mark.parametrize("name", ["new-orders", "new.orders"])
def test_a_predefined_queue_needs_no_declaration(system, envelope, name):
    url = system.kombu_queue("orders").channel._new_queue("orders")
    system.options = {"predefined_queues": {"new-orders": {"url": url}}, **envelope}
    system.connect().Producer().publish("order", routing_key=name)
    assert take(ours.Queue(name)(system.connect().default_channel)).payload == "order"


@pytest.mark.parametrize("system", ["moto"], indirect=True)
def test_settings_of_predefined_queues_that_cannot_apply_cause_a_warning(system, caplog):
    queues = {"a": {"url": "a.fifo"}, "b": {"region": "us-east-1", "backoff_policy": {1: 10}}}
    system.options = {"predefined_queues": queues}
    with pytest.raises(ValueError, match="backoff_policy"):
        system.connect().connect()
    del queues["b"]["backoff_policy"]
    with pytest.warns(UserWarning, match="region|FIFO") as caught:
        system.connect().default_channel.queue_declare("a.dead", auto_delete=False)
    assert len(caught) == 2
    assert "queue 'a.dead' cannot be used" in caplog.text


@pytest.mark.parametrize("system", ["moto"], indirect=True)
def test_priority_levels_that_kombu_cannot_read_cause_a_warning(system, caplog):
    system.connect().SimpleQueue(ours.Queue("jobs", max_priority=1))
    assert "Kombu consumers do not receive" in caplog.text


@pytest.mark.sample(1)
@pytest.mark.filterwarnings("ignore::minibroker.common.advice.UsageWarning")
@pytest.mark.parametrize("read", [consume, lambda _, queue: queue.get()])
def test_without_the_envelope_a_consumer_warns_about_kombus_backlog(system, read, caplog):
    system.connect(kombu).SimpleQueue("backlog").put(1, priority=5)
    del system.options["envelope"]
    system.options["prefix"] = f"t{secrets.token_hex(6)}"
    connection = system.connect()
    for name in ("empty", "backlog"):
        read(connection, connection.SimpleQueue(name).queue)
    [warning] = [text for text in caplog.messages if 'envelope="kombu"' in text]
    assert "'backlog'" in warning


@with_binding_tables
@pytest.mark.parametrize("kind", ["direct", "topic"])
def test_a_consumer_restores_its_binding_in_kombus_table(system, kind, monkeypatch, caplog):
    monkeypatch.setattr(kombu_traffic, "BINDING_CHECK_INTERVAL", 0)
    connection = system.connect()
    _, bodies = consume(connection, ours.Queue("jobs", ours.Exchange("work", kind), "job"))
    backend = backend_of(connection)
    [row] = backend.driver.peers.bindings("work")
    backend.driver.peers.set_binding(row, False)
    for expected in ([], [row]):  # the first check could overlap another client's unbind
        backend.kombu.poll(at_once=True)
        assert backend.driver.peers.bindings("work") == expected
    system.connect(kombu).Producer(exchange=kombu.Exchange("work", kind)).publish(1, "job")
    drain_until(connection, lambda: bodies == [1])
    assert "restored the binding of queue 'jobs'" in caplog.text

    system.connect().default_channel.queue_unbind("jobs", "work", "job")
    for _ in range(3):
        backend.kombu.poll(at_once=True)
    assert backend.driver.peers.bindings("work") == []


@with_binding_tables
@pytest.mark.parametrize("subscriber", [kombu, ours])
def test_a_delayed_broadcast_warns_if_kombu_has_a_subscriber(system, subscriber, caplog):
    queue = subscriber.Queue("reader", subscriber.Exchange("news", "fanout"))
    queue(system.connect(subscriber).default_channel).declare()
    producer = system.connect().Producer(exchange=ours.Exchange("news", "fanout"))
    producer.publish(1)
    assert "without their delay" not in caplog.text
    producer.publish(2, DelaySeconds=60)
    assert ("without their delay" in caplog.text) == (subscriber is kombu)


@with_binding_tables
@pytest.mark.parametrize("publisher", [kombu, ours])
def test_a_broadcast_that_kombu_would_filter_out_causes_a_warning(system, publisher, caplog):
    connection = system.connect()
    _, bodies = consume(connection, ours.Queue("reader", ours.Exchange("news", "fanout"), "eu.*"))
    producer = system.connect(publisher).Producer(exchange=publisher.Exchange("news", "fanout"))
    for key, warns in [("eu.fr", False), ("us.ny", system.kind == "redis")]:
        producer.publish(key, key)
        drain_until(connection, lambda key=key: key in bodies)
        assert ("use a topic exchange" in caplog.text) == warns
