"""A Celery application whose bugs are settings."""

from __future__ import annotations

import os

import ledger
from celery import Celery

app = Celery("shop", broker=os.environ["AMQP_URL"])
app.conf.task_acks_late = ledger.BUG != "early-ack"
app.conf.task_reject_on_worker_lost = not ledger.BUG
charge = app.task(ledger.charge, name="charge")
send = charge.delay
