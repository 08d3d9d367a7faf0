"""An ordinary test for each service of the corpus. The test's ID names the planted bug."""

import threading
from contextlib import closing, suppress

import on_aio_pika
import on_celery
import on_kombu
import on_pika
import on_worker
import pytest
import pytest_asyncio
from celery.contrib.testing.worker import start_worker
from kombu import pools
from shop import Ledger

from minibroker.testing.celery import follow_clock

ORDERS = [{"id": 7}, {"id": 8}]
PUBLISHER_BUGS = ["no confirms", "ignored nack", "transient message", "transient topology"]
BUGS = ["not idempotent", "no reconnect", "auto-ack", "ack before the work", *PUBLISHER_BUGS]

pytestmark = pytest.mark.broker(profile="rabbitmq-4.2")  # 4.3 rejects transient queues


def planted(*bugs):
    """Parametrize a test with its correct twin and with these bugs."""
    gives_up_soon = pytest.mark.broker_explore(reconnect_timeout=1)
    marked = [
        pytest.param(bug, marks=[gives_up_soon] if bug == "no reconnect" else []) for bug in bugs
    ]
    return pytest.mark.parametrize("bug", ["correct", *marked])


@pytest.fixture
def ledger(bug):
    return Ledger(bug)


@pytest.fixture
def place_orders(broker_connection):
    def place():
        for order in ORDERS:
            broker_connection.Producer().publish(order, routing_key="orders")

    return place


def check(broker, ledger):
    if ledger.is_written_after_ack:  # `settle` cannot wait for that work
        with suppress(AssertionError):
            broker.assert_queue("invoices", ready=2, within=0.5)
    assert sorted(ledger.charges) == [7, 8]
    for order in ORDERS:
        broker.assert_published(routing_key="invoices", body={"invoice": order["id"]}, times=1)
    broker.assert_queue("invoices", ready=2)


@pytest.fixture
def run_and_check(broker, broker_consumer, place_orders, ledger, bug):
    def run(service):
        stop = threading.Event()
        broker_consumer(service, broker.url, ledger, bug, stop, stop=stop.set)
        place_orders()
        broker.settle()
        check(broker, ledger)

    return run


@planted(*BUGS)
def test_blocking_pika(run_and_check):
    run_and_check(on_pika.blocking)


@planted("not idempotent", "ack before the work", "no confirms", "ignored nack")
def test_threaded_pika(run_and_check):
    run_and_check(on_pika.threaded)


@planted(*BUGS)
def test_kombu(run_and_check):
    run_and_check(on_kombu.serve)


@planted(*BUGS, "rejected")
def test_aio_pika(broker, broker_consumer, place_orders, ledger, bug):
    broker_consumer(on_aio_pika.serve, broker.url, ledger, bug)
    place_orders()
    broker.settle()
    check(broker, ledger)


@pytest_asyncio.fixture
async def service(broker_url, ledger, bug):
    async with on_aio_pika.serving(broker_url, ledger, bug):
        yield


@pytest.mark.asyncio
@pytest.mark.usefixtures("service")
@planted("not idempotent", "no reconnect", *PUBLISHER_BUGS)
async def test_aio_pika_in_the_tests_loop(broker, place_orders, ledger):
    place_orders()
    await broker.settle_async()
    check(broker, ledger)


@planted("not idempotent", "ack before the work", *PUBLISHER_BUGS)
def test_worker(broker, broker_consumer, place_orders, ledger, bug):
    worker = on_worker.make_worker(broker.url, ledger, bug)
    broker_consumer(worker.run, stop=worker.stop)
    place_orders()
    broker.settle()
    check(broker, ledger)


@pytest.fixture
def place_order(broker, ledger, bug):
    app, place_order = on_celery.make_app(broker.url, ledger, bug)
    with closing(app), follow_clock(app, broker), start_worker(app, perform_ping_check=False):
        yield place_order
    pools.reset()


@planted("not idempotent", *PUBLISHER_BUGS)
def test_celery(broker, place_order, ledger):
    place_order(ORDERS[0])
    broker.settle()
    assert ledger.charges == [7]
