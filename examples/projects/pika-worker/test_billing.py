from collections.abc import Callable
from typing import Any

import pytest
from minibroker import ManualClock
from minibroker.testing import Consumers, TestBroker
from minibroker_client import Connection

from billing import Worker, make_invoice

ORDER = {"id": 7, "prices": [3, 4]}
INVOICE = {"order": 7, "total": 7}

PlaceOrder = Callable[[], None]


class Printer:
    """A fake printer. It fails while it has no paper, however often an order is delivered."""

    has_paper = True

    def print_invoice(self, order: Any) -> Any:
        if not self.has_paper:
            raise OSError("out of paper")
        return make_invoice(order)


@pytest.fixture
def printer() -> Printer:
    return Printer()


@pytest.fixture
def worker(broker: TestBroker, broker_consumer: Consumers, printer: Printer) -> Worker:
    worker = Worker(broker.url, printer.print_invoice, reconnect_delay=0.01)
    broker_consumer(worker.run, stop=worker.stop.set)
    return worker


@pytest.fixture
def place_order(worker: Worker, broker_connection: Connection) -> PlaceOrder:
    return lambda: broker_connection.Producer().publish(ORDER, routing_key="orders")


def test_an_order_gets_an_invoice(broker: TestBroker, place_order: PlaceOrder) -> None:
    place_order()
    broker.settle()
    broker.assert_queue("invoices", bodies=[INVOICE])
    broker.assert_queue("orders", ready=0, unacked=0)


def test_failed_order_is_retried_after_30_minutes(
    broker: TestBroker, broker_clock: ManualClock, place_order: PlaceOrder, printer: Printer
) -> None:
    printer.has_paper = False
    place_order()
    broker.settle()
    printer.has_paper = True
    broker_clock.advance("29m")
    broker.settle()
    broker.assert_queue("invoices", ready=0)
    broker_clock.advance("1m")
    broker.settle()
    broker.assert_queue("invoices", bodies=[INVOICE])


def test_an_order_that_fails_three_times_is_parked(
    broker: TestBroker, broker_clock: ManualClock, place_order: PlaceOrder, printer: Printer
) -> None:
    printer.has_paper = False
    place_order()
    for wait in ("30m", "4h"):
        broker.settle()
        broker_clock.advance(wait)
    broker.settle()
    broker.assert_dead_lettered(queue="orders", reason="rejected", to="orders.parked")
    broker.assert_queue("orders.parked", bodies=[ORDER])
    broker.assert_queue("invoices", ready=0)


def test_lost_connection_duplicates_the_invoice_instead_of_losing_it(
    broker: TestBroker, place_order: PlaceOrder
) -> None:
    broker.faults.after(publish=1, queue="invoices").close_connection(320)
    place_order()
    broker.settle(consumed=["orders"])  # wait for the worker to reconnect
    broker.assert_queue("invoices", bodies=[INVOICE, INVOICE])
    broker.assert_queue("orders", ready=0, unacked=0)
