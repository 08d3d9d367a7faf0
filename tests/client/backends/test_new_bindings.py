"""A binding is effective when its declaration returns, and a group of declarations waits once."""

from __future__ import annotations

import asyncio
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from minibroker_client import Exchange, JobClient, Queue, Worker, aio, binding
from minibroker_client.backends.core import topology_cache
from minibroker_client.backends.servicebus import topology_log
from minibroker_client.backends.sqs import tags
from minibroker_client.transport import declaration_scope

from .conformance import RECOVER, Backend, backend_of, declared, drain_until, lose
from .namespaces import KINDS

pytestmark = pytest.mark.integration
BILLED = [kind for kind in KINDS if kind in {"moto", "azureservicebus"}]
EVENTS = Exchange("events", type="topic")


@pytest.fixture
def waits(monkeypatch):
    """Return the list of waits for bindings. Each advances the caches' clock without sleeping."""
    waits = []

    def monotonic():
        return time.monotonic() + sum(waits)

    async def async_sleep(seconds):
        waits.append(seconds)

    monkeypatch.setattr(topology_cache, "time", SimpleNamespace(monotonic=monotonic))
    monkeypatch.setattr(declaration_scope, "monotonic", monotonic)
    monkeypatch.setattr(declaration_scope, "sleep", waits.append)
    monkeypatch.setattr(declaration_scope, "async_sleep", async_sleep)
    return waits


@pytest.fixture
def backend(kind):
    with ExitStack() as stack:
        backend = Backend(kind, stack)
        if backend.is_hosted:
            pytest.skip("a real service needs real waits")
        yield backend


def with_bindings(name, **options):
    return Queue(name, [binding(EVENTS, "order.*"), binding(EVENTS, "user.*")], **options)


def subscribe_blocking(backend):
    backend.connect().Consumer([with_bindings("audit"), with_bindings("search")])


def subscribe_with_asyncio(backend):
    async def subscribe():
        async with aio.connect(backend.url, transport_options=backend.options) as connection:
            queue = await (await connection.channel()).declare_queue("audit", durable=True)
            await queue.bind("events", "order.*")

    asyncio.run(subscribe())


def start_worker(backend):
    worker = Worker(backend.url, transport_options=backend.options)
    for name in ("audit", "search"):
        worker.handler(with_bindings(name))(print)
    with worker:
        pass


def send_job(backend):
    with JobClient(backend.url, transport_options=backend.options) as client:
        client.send(with_bindings("audit"), "job")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("subscribe", [subscribe_blocking, subscribe_with_asyncio])
def test_the_next_publish_uses_another_clients_new_binding(backend, waits, subscribe):
    publisher = backend.connect()
    declared(publisher, "first", EVENTS, "order.*")
    producer = publisher.Producer(exchange=EVENTS, routing_key="order.new")
    producer.publish("before")
    subscribe(backend)
    producer.publish("after")
    assert backend.get(Queue("audit")(publisher.default_channel)).payload == "after"
    assert bool(waits) == backend_of(publisher).driver.features.billed_polling


@pytest.mark.parametrize("kind", BILLED)
@pytest.mark.parametrize("declare", [subscribe_blocking, start_worker, send_job])
def test_several_bindings_share_one_wait(backend, waits, declare):
    declare(backend)
    assert len(waits) == 1


@pytest.mark.parametrize("kind", BILLED)
def test_an_existing_binding_waits_only_while_it_is_new(backend, waits, monkeypatch):
    first, second, third = (backend.connect() for _ in range(3))
    declared(first, "audit", EVENTS, "order.*")
    now = time.time()
    for connection, age, expected in ((second, 0, 2), (third, 6, 2)):
        monkeypatch.setattr(tags, "wall_clock", lambda age=age: int((now + age) * 1000))
        clock = SimpleNamespace(time=lambda age=age: now + age, monotonic=time.monotonic)
        monkeypatch.setattr(topology_log, "time", clock)
        declared(connection, "audit", EVENTS, "order.*")
        assert len(waits) == expected


@pytest.mark.parametrize("kind", BILLED)
def test_a_publish_waits_once_for_its_declarations_but_not_past_its_timeout(backend, waits):
    producer, queues = backend.connect().Producer(), [with_bindings("a"), with_bindings("b")]
    with pytest.raises(TimeoutError, match="before a new binding was effective"):
        producer.publish("late", routing_key="a", declare=queues, timeout=4)
    producer.publish("sent", routing_key="a", declare=[*queues, with_bindings("c")])
    assert len(waits) == 2
    assert backend.get(queues[0](producer.channel)).payload == "sent"


@pytest.mark.parametrize("kind", BILLED)
def test_a_recovery_does_not_wait(backend, waits):
    connection = backend.connect(**RECOVER)
    connection.Consumer(with_bindings("", exclusive=True)).consume()
    lost = backend_of(connection)
    lose(connection)
    drain_until(connection, lambda: connection.connected and backend_of(connection) is not lost)
    assert len(waits) == 1
