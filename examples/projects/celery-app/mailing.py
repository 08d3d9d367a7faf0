"""Sends email by priority, and retries if the mail server is unavailable."""

import os
import smtplib
from collections.abc import Iterable
from email.message import EmailMessage

from celery import Celery, chord, shared_task

URGENT, NORMAL, BULK = 9, 5, 1


def deliver(to: str, subject: str) -> None:
    """Pass an email to the mail server. Raises OSError on failure."""
    email = EmailMessage()
    email["To"], email["Subject"] = to, subject
    with smtplib.SMTP(os.environ.get("SMTP_HOST", "localhost")) as server:
        server.send_message(email, "shop@example.com")


# Keep the retry delay below RabbitMQ's consumer timeout of 30 minutes: a waiting task is unacked.
@shared_task(autoretry_for=(OSError,), default_retry_delay=10 * 60, max_retries=5)
def send(to: str, subject: str) -> str:
    """Send one email."""
    deliver(to, subject)
    return to


@shared_task
def report(readers: list[str]) -> None:
    """Report the number of recipients to the editor."""
    deliver("editor@example.com", f"{len(readers)} emails were sent")


def welcome(to: str) -> None:
    """Send a welcome email now, and a follow-up after 20 minutes."""
    send.apply_async((to, "Welcome"), priority=URGENT)
    send.apply_async((to, "Can we help?"), priority=NORMAL, countdown=20 * 60)


def newsletter(readers: Iterable[str], subject: str) -> None:
    """Send the newsletter to all readers, then report to the editor."""
    emails = (send.s(reader, subject).set(priority=BULK) for reader in readers)
    chord(emails)(report.s())


def make_app(broker_url: str, result_backend: str) -> Celery:
    """Create the Celery application. Each test creates its own."""
    app = Celery("mailing", broker=broker_url, backend=result_backend)
    app.conf.update(
        broker_connection_retry_on_startup=True,
        broker_transport_options={"confirm_publish": True},
        task_acks_late=True,
        task_default_priority=NORMAL,
        task_queue_max_priority=URGENT,
        task_reject_on_worker_lost=True,
        worker_prefetch_multiplier=1,  # priorities do not apply to prefetched tasks
    )
    return app


app = make_app(
    os.environ.get("BROKER_URL", "amqp://localhost//"),
    os.environ.get("RESULT_BACKEND", "redis://localhost/0"),  # chords need a result backend
)
