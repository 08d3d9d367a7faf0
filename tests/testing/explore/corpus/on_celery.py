"""A shop that charges for its orders in a Celery task."""

from contextlib import suppress

from celery import Celery
from kombu import Queue
from kombu.exceptions import OperationalError
from shop import delivery_mode, is_durable


def make_app(url, ledger, bug):
    """Return the application, and the function that places an order."""
    app = Celery("shop", broker=url, set_as_current=False)
    app.conf.update(
        broker_transport_options={"confirm_publish": bug != "no confirms"},
        task_acks_late=True,
        task_default_delivery_mode=delivery_mode(bug),
        task_publish_retry=bug != "ignored nack",
        task_queues=[Queue("celery", routing_key="celery", durable=is_durable(bug))],
        worker_cancel_long_running_tasks_on_connection_loss=False,
        worker_enable_remote_control=False,
    )

    @app.task(name="charge", shared=False, ignore_result=True)
    def charge(order):
        ledger.charge(order)

    def place_order(order):
        with suppress(*[OperationalError] * (bug == "ignored nack")):
            charge.delay(order)

    return app, place_order
