"""A small shop that runs on any broker and prints the same output for every URL.

    python examples/orders.py memory://
    python examples/orders.py file:///tmp/shop
    python examples/orders.py amqp://guest:guest@localhost/
    python examples/orders.py redis://localhost/0
    python examples/orders.py sqs://KEY:SECRET@localhost:4566/

Orders are published to an exchange. Billing charges each order and republishes it as paid, and
shipping ships the paid orders. An invalid order is dead-lettered, and a failed shipment is retried.
"""

from __future__ import annotations

import sys
from typing import Any

from minibroker_client import Connection, Exchange, Message, Queue

URL = sys.argv[1] if len(sys.argv) > 1 else "memory://"
ORDERS = [("tea", 3), ("cups", 2), ("nothing", 0), ("kettle", 1), ("spoons", 12)]
TIMEOUT = 30
"""Maximum time for each step, in seconds."""

shop = Exchange("shop", type="topic", durable=True)
failed = Exchange("shop-failed", type="fanout", durable=True)
billing = Queue(
    "shop-billing", shop, routing_key="order.new", durable=True,
    queue_arguments={"x-dead-letter-exchange": failed.name},
)  # fmt: skip
shipping = Queue("shop-shipping", shop, routing_key="order.paid", durable=True)
dead_letters = Queue("shop-dead-letters", failed, durable=True)


class Shop:
    """Two consumers on one connection, with a record of the orders that they handled."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.producer = connection.Producer(exchange=shop)
        self.billed: list[str] = []
        self.shipped: list[str] = []
        self.dropped: set[str] = set()

    def bill(self, order: dict[str, Any], message: Message) -> None:
        """Bill an order, or reject it if its quantity is zero."""
        if order["number"] < 1:
            message.reject()
            return
        self.producer.publish(order, routing_key="order.paid", headers={"paid": True})
        self.billed.append(order["what"])
        message.ack()

    def ship(self, order: dict[str, Any], message: Message) -> None:
        """Ship an order; cups are dropped the first time."""
        assert message.headers["paid"] is True
        if order["what"] == "cups" and not message.delivery_info["redelivered"]:
            self.dropped.add(order["what"])
            message.requeue()
            return
        self.shipped.append(f"{order['number']} {order['what']}")
        message.ack()

    def run(self) -> None:
        """Work until every order is shipped or dead-lettered."""
        with (
            self.connection.Consumer([billing], callbacks=[self.bill], prefetch_count=2),
            self.connection.Consumer([shipping], callbacks=[self.ship], prefetch_count=2),
        ):
            while len(self.shipped) < len(ORDERS) - 1:
                self.connection.drain_events(timeout=TIMEOUT)


def main() -> None:
    """Declare the topology, process the orders, print a summary and delete the topology."""
    with Connection(URL) as connection:
        channel = connection.default_channel
        for queue in (billing, shipping, dead_letters):
            queue(channel).declare()
        store = Shop(connection)
        for what, number in ORDERS:
            order = {"what": what, "number": number}
            store.producer.publish(order, routing_key="order.new", delivery_mode=2)
        store.run()
        dead = connection.SimpleQueue(dead_letters).get(timeout=TIMEOUT)
        dead.ack()

        print("billed:", ", ".join(sorted(store.billed)))
        print("shipped:", ", ".join(sorted(store.shipped)))
        print("dropped once:", ", ".join(store.dropped))
        death = dead.headers["x-death"][0]
        print("dead-lettered:", dead.payload["what"], "by", death["queue"], "as", death["reason"])
        for queue in (billing, shipping, dead_letters):
            queue(channel).delete()
        for exchange in (shop, failed):
            exchange(channel).delete()


if __name__ == "__main__":
    main()
