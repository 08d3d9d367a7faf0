"""An order service with retries, dead letters and replies: python order_service.py URL."""

import logging
import sys

from minibroker_client import DoNotRetry, Worker

worker = Worker(sys.argv[1] if len(sys.argv) > 1 else "amqp://localhost/", concurrency=8)


@worker.handler("orders", retries=3, backoff=(1, 10, 60))
def charge(order: dict[str, int]) -> dict[str, int]:
    """Charge an order. After an exception it is retried, and finally moved to `orders.dead`."""
    if order["amount"] <= 0:
        raise DoNotRetry("the amount must be positive")
    print(f"charged {order['amount']} for order {order['id']}", flush=True)
    return {"charged": order["amount"]}  # sent back if the message has reply_to


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    worker.run()  # until SIGTERM or Ctrl-C
