"""An idle queue does not slow a busy one, and a busy queue does not starve an idle one."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from minibroker.wire.amqp.spec import BasicQos, QueueDeclare
from minibroker_client import Queue, Worker
from minibroker_client.backends.core import fetch_plan
from minibroker_client.backends.core.fetch_plan import BRIEF_WAIT, MAX_IDLE_INTERVAL, postpone_polls
from minibroker_client.backends.core.fetch_scheduler import FetchScheduler

from ...support.waiting import wait_until
from .conformance import Backend, declared, drain_until
from .namespaces import KINDS

COUNT = 12


@pytest.fixture
def leases(monkeypatch):
    """Record the queue names and the wait of each planned lease."""
    calls, original = [], FetchScheduler._lease_and_deliver

    def recording(self, plan):
        calls.append(({queue.name for queue in plan.wanted}, plan.wait))
        return original(self, plan)

    monkeypatch.setattr(FetchScheduler, "_lease_and_deliver", recording)
    return calls


@pytest.fixture
def saturated(client):
    """Return a client that holds one message of the backlog in `q`, and also consumes `idle`."""
    client.channel.call(QueueDeclare("idle"))
    client.channel.call(BasicQos(prefetch_count=1))
    client.consume("idle")
    client.hold(COUNT)
    return client


def handle_next(client):
    client.channel.ack(client.deliveries[-1].tag)
    client.connection.drain(1)


def test_an_idle_queue_is_not_asked_for_each_message_of_a_busy_one(saturated, leases):
    for _ in range(5):
        handle_next(saturated)
    assert [names for names, _ in leases] == [{"q"}] * 5


def test_a_busy_queue_does_not_starve_an_idle_one(saturated, clock):
    saturated.publish("idle", b"rare")
    clock.seconds += MAX_IDLE_INTERVAL
    handle_next(saturated)
    assert saturated.deliveries[-1].message.body == b"rare"


def test_a_single_threaded_program_blocks_beside_a_saturated_queue(saturated, leases):
    saturated.connection.fetch(1.0)
    assert leases == [({"idle"}, 1.0)]


@pytest.mark.parametrize(("handling_time", "wait"), [(1, BRIEF_WAIT), (4, 0.2), (600, 1.0)])
def test_a_fetch_thread_blocks_for_a_small_part_of_the_handling_time(
    saturated, leases, clock, handling_time, wait
):
    saturated.backend.fetcher.has_fetch_thread = True
    clock.seconds += handling_time
    saturated.connection.fetch(1.0)
    assert leases == [({"idle"}, pytest.approx(wait))]


def test_a_short_timeout_checks_every_queue_before_it_expires(saturated, clock, monkeypatch):
    saturated.backend.fetcher.has_fetch_thread = True
    monkeypatch.setattr(saturated.backend.fetcher, "_wait_for_credit", clock.sleep)
    saturated.publish("idle", b"rare")
    saturated.connection.drain(MAX_IDLE_INTERVAL / 10)
    assert saturated.deliveries[-1].message.body == b"rare"


def test_a_new_consumer_interrupts_a_fetch_that_lacks_its_queue(client):
    interrupts = []
    client.driver.interrupt = lambda: interrupts.append(True)
    client.channel.call(QueueDeclare("idle"))
    client.consume("idle")
    client.driver.before["lease"] = client.consume
    client.connection.fetch(1.0)
    assert interrupts


def run_worker(backend, done):
    worker = Worker(backend.url, transport_options=backend.options)
    for name in ("busy", "idle"):
        worker.handler(name)(done.append)
    with worker:
        wait_until(lambda: len(done) == COUNT)


def ack_in_another_thread(backend, done):
    connection = backend.connect()
    with ThreadPoolExecutor(1) as pool:

        def handle(message):
            done.append(pool.submit(message.ack))

        queues = [Queue("busy"), Queue("idle")]
        connection.Consumer(queues, on_message=handle, prefetch_count=1).consume()
        drain_until(connection, lambda: done and done[0].done())
        drain_until(connection, lambda: len(done) == COUNT)


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("run", [run_worker, ack_in_another_thread])
def test_a_fetch_does_not_block_on_an_idle_queue_while_an_ack_is_expected(
    kind, run, leases, monkeypatch
):
    monkeypatch.setattr(fetch_plan, "BLOCKING_FRACTION", 1e-6)  # however slow the machine is
    with ExitStack() as stack:
        backend = Backend(kind, stack)
        connection = backend.connect()
        declared(connection, "busy")
        for number in range(COUNT):
            connection.Producer().publish(number, routing_key="busy")
        run(backend, [])
    busy = [index for index, (names, _) in enumerate(leases) if "busy" in names]
    meanwhile = leases[busy[2] : busy[-1]]
    assert [wait for names, wait in meanwhile if names == {"idle"} and wait > BRIEF_WAIT] == []


@pytest.mark.parametrize(("cost", "next_poll"), [(0.001, 100.05), (0.2, 102), (3, 105)])
def test_only_slow_polls_of_idle_queues_are_postponed(cost, next_poll):
    idle, busy = SimpleNamespace(next_poll=100.05), SimpleNamespace(next_poll=0)
    postpone_polls([idle, busy], cost, now=100)
    assert (idle.next_poll, busy.next_poll) == (next_poll, 0)
