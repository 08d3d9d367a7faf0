"""The Celery tasks."""

from celery import shared_task

from .models import Order


@shared_task
def write_invoice(order_id: int) -> None:
    """Assign an invoice number to an order. Idempotent, because a task may run twice."""
    Order.objects.filter(pk=order_id).update(invoice=f"R{order_id:06}")
