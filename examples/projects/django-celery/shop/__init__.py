"""A Django project in which a Celery worker creates the invoices for orders."""

from .celery import app as celery_app

__all__ = ["celery_app"]
