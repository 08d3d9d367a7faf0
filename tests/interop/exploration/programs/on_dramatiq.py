"""A Dramatiq application."""

from __future__ import annotations

import os

import dramatiq
import ledger
from dramatiq.brokers.rabbitmq import RabbitmqBroker

dramatiq.set_broker(RabbitmqBroker(url=os.environ["AMQP_URL"], confirm_delivery=True))
send = dramatiq.actor(ledger.charge).send
