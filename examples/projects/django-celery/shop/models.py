"""The database models."""

from django.db import models


class Order(models.Model):
    """An order. A Celery task fills in its invoice number later."""

    article = models.CharField(max_length=100)
    count = models.PositiveIntegerField()
    invoice = models.CharField(max_length=20, blank=True)
