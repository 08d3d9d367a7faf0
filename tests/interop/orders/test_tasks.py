"""Celery tasks for orders. They never advance the clock, so they pass on both brokers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from celery import Celery, shared_task
from celery.contrib.testing.worker import start_worker

pytestmark = [
    pytest.mark.usefixtures("collect_leaked_sockets"),
    pytest.mark.broker(clock="system"),
]
BILLS: list[int] = []


@shared_task(bind=True, max_retries=2, default_retry_delay=0.05)
def bill(task, order, failures=0):
    BILLS.append(order)
    if task.request.retries < failures:
        raise task.retry()


@pytest.fixture
def bills() -> list[int]:
    """Return the billed orders, with one entry per attempt."""
    BILLS.clear()
    return BILLS


@pytest.fixture
def app(broker_url: str, bills: list[int]) -> Iterator[Celery]:
    app = Celery("shop", broker=broker_url, set_as_current=False)
    app.conf.update(
        broker_connection_retry_on_startup=True,
        task_acks_late=True,
        broker_heartbeat=6,  # Celery sends a late ack when its loop wakes up the next time
    )
    with start_worker(app, perform_ping_check=False):
        yield app


def test_a_bill_is_sent_once(app, broker, bills):
    app.tasks[bill.name].delay(7)
    broker.assert_published(routing_key="celery", headers={"task": bill.name}, within=20)
    broker.settle(20, consumed=["celery"])
    assert bills == [7]


def test_a_bill_that_failed_is_sent_again(app, broker, bills):
    app.tasks[bill.name].delay(7, failures=2)
    broker.assert_published(routing_key="celery", headers={"retries": 2}, within=20)
    broker.settle(20)
    assert bills == [7, 7, 7]
    broker.assert_queue("celery", ready=0, unacked=0)
