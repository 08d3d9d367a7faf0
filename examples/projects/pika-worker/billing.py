"""Consumes orders from one queue and publishes invoices to another.

A failed order is retried after 30 minutes and again after four hours. After that it is parked in
a queue for manual inspection.
"""

import json
import logging
import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any

import pika
from pika.exceptions import ChannelWrongStateError, NackError
from pika.spec import Basic, BasicProperties

log = logging.getLogger("billing")

HOUR = 3_600_000
"""One hour in milliseconds, the unit of `x-message-ttl`."""
BACK_TO_ORDERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "orders"}
QUEUES: dict[str, dict[str, Any]] = {
    "orders": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "orders.parked"},
    "orders.retry.1": {"x-message-ttl": HOUR // 2, **BACK_TO_ORDERS},
    "orders.retry.2": {"x-message-ttl": HOUR * 4, **BACK_TO_ORDERS},
    "orders.parked": {},
    "invoices": {},
}
POLL_INTERVAL = 0.1
"""Seconds between checks for a stop request or a lost connection."""


def declare(channel: Any) -> None:
    """Declare all queues."""
    for name, arguments in QUEUES.items():
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum", **arguments})


def make_invoice(order: Any) -> Any:
    """Create the invoice for an order. Any exception causes a retry."""
    return {"order": order["id"], "total": sum(order["prices"])}


class Worker:
    """A worker that runs until `stop` is set, and reconnects if its connection is lost."""

    def __init__(
        self, url: str, work: Callable[[Any], Any] = make_invoice, reconnect_delay: float = 1
    ) -> None:
        self.url = url
        self.work = work
        self.reconnect_delay = reconnect_delay
        self.stop = threading.Event()
        self.confirms: SimpleQueue[Any] = SimpleQueue()

    def run(self) -> None:
        """Process orders until any thread sets `stop`, then finish the current one and return."""
        while not self.stop.is_set():
            try:
                with pika.Connection(pika.URLParameters(self.url)) as connection:
                    self.consume(connection.channel())
            except Exception:
                log.exception("connection failed or was lost; reconnecting")
                self.stop.wait(self.reconnect_delay)

    def consume(self, channel: Any) -> None:
        """Process orders one at a time. Orders that are unacked on return are redelivered."""
        declare(channel)
        orders: SimpleQueue[Any] = SimpleQueue()
        self.confirms = SimpleQueue()
        channel.confirm_delivery(self.confirms.put)
        channel.basic_qos(prefetch_count=10)
        channel.basic_consume("orders", lambda *delivery: orders.put(delivery))
        while channel.is_open and not self.stop.is_set():
            with suppress(Empty):
                self.handle(*orders.get(timeout=POLL_INTERVAL))

    def handle(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        """Process an order, and ack it only after the broker has confirmed the result."""
        retries = (properties.headers or {}).get("retries", 0) + 1
        try:
            invoice = json.dumps(self.work(json.loads(body)))
        except Exception:
            log.exception("failed: %s", body)
            if f"orders.retry.{retries}" not in QUEUES:
                channel.basic_reject(method.delivery_tag, requeue=False)  # dead-letters it
                return
            self.publish(channel, f"orders.retry.{retries}", body, retries=retries)
        else:
            self.publish(channel, "invoices", invoice.encode())
        channel.basic_ack(method.delivery_tag)

    def publish(self, channel: Any, queue: str, body: bytes, **headers: Any) -> None:
        """Publish a persistent message, and block until the broker confirms it."""
        persistent = BasicProperties(
            content_type="application/json", delivery_mode=2, headers=headers
        )
        channel.basic_publish("", queue, body, persistent)
        while channel.is_open:
            with suppress(Empty):
                if isinstance(self.confirms.get(timeout=POLL_INTERVAL).method, Basic.Ack):
                    return
                raise NackError([])
        raise ChannelWrongStateError("the connection was lost before the confirm")


def main() -> None:
    """Run the worker until SIGTERM or Ctrl-C."""
    logging.basicConfig(level=logging.INFO)
    worker = Worker(os.environ["AMQP_URL"])
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: worker.stop.set())
    worker.run()


if __name__ == "__main__":
    main()
