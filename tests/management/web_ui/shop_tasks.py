"""The Celery application of the shop in `shop.py`. Some of its tasks retry or fail."""

from __future__ import annotations

from celery import Celery
from celery.exceptions import Reject
from kombu import Exchange, Queue

app = Celery("shop", set_as_current=False)
app.conf.update(
    task_queues=[
        Queue(
            "celery",
            Exchange("celery"),
            routing_key="celery",
            queue_arguments={
                "x-dead-letter-exchange": "",
                "x-dead-letter-routing-key": "celery.failed",
            },
        )
    ],
    task_acks_late=True,
    task_acks_on_failure_or_timeout=False,
    worker_enable_remote_control=False,
    broker_transport_options={"client_properties": {"connection_name": "celery-worker"}},
)


@app.task(name="shop.send_receipt")
def send_receipt(order, *, email):
    """Succeed."""


@app.task(name="shop.sync_crm", bind=True, max_retries=2)
def sync_crm(self, order, *, email):
    """Retry twice, then succeed."""
    if self.request.retries < 2:
        raise self.retry(exc=TimeoutError("the CRM did not respond"), countdown=4)


@app.task(name="shop.render_invoice")
def render_invoice(order, *, email):
    """Fail for every third order, which dead-letters the task."""
    if order % 3 == 0:
        raise Reject("the invoice template is missing", requeue=False)
