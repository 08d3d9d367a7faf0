"""Stores sample data with any release: python writer.py FUNCTION ARGUMENTS_AS_JSON.

Each function may use only the API that all releases with that feature have in common.
"""

import json
import os
import sys
import threading
from datetime import UTC, datetime
from decimal import Decimal

import minibroker_client
from minibroker_client import Connection, Queue

TIMEOUT = 60
HOUR = 3_600_000
DELAY = 2
"""Seconds until a retry or a delayed job is due, which is after this program has exited."""
BODY = bytes(range(256))
PROPERTIES = {
    "correlation_id": "request 1",
    "message_id": "message 1",
    "reply_to": "replies",
    "type": "order",
    "app_id": "shop",
    "delivery_mode": 2,
    "priority": 1,
    "timestamp": 1_700_000_000,
}
HEADERS = {
    "text": "żółw",
    "nested": {"list": [1, 2**40, 0.5, True, None]},
    "bytes": b"\xff\x00",
    "price": Decimal("1.50"),
    "time": datetime(2024, 1, 2, tzinfo=UTC),
}
QUEUES = {
    "orders": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"},
    "dead": {},
    "urgent": {"x-max-priority": 3},
    "counted": {"x-queue-type": "quorum"},
}
QUEUES_WITH_TTL = QUEUES | {"orders": QUEUES["orders"] | {"x-message-ttl": 2 * HOUR}}


def declare(channel, queues):
    for name, arguments in queues.items():
        Queue(name, queue_arguments=arguments)(channel).declare()
    flags = {"durable": True, "auto_delete": False}
    channel.exchange_declare("events", "topic", **flags)
    channel.exchange_declare("tagged", "headers", **flags)
    routing = {"x-delayed-type": "direct"}
    channel.exchange_declare("later", "x-delayed-message", arguments=routing, **flags)
    channel.queue_bind("orders", "events", "order.*")
    channel.queue_bind("orders", "later", "orders")
    channel.exchange_bind("events", "tagged", "", arguments={"region": "eu"})


def messages(url, options, queues):
    """Store a topology, and messages that are ready, requeued, expired, delayed and dead."""
    with Connection(url, transport_options={"confirm_publish": True, **options}) as connection:
        producer = connection.Producer()
        channel = producer.channel
        declare(channel, queues)
        producer.publish(b"rejected", "orders")
        _get(channel, "orders").reject()
        producer.publish(b"requeued", "counted")
        _get(channel, "counted").requeue()
        producer.publish(b"expired", "orders", expiration=0.001)
        producer.publish(
            BODY, "order.new", exchange="events", expiration=3600, headers=HEADERS, **PROPERTIES
        )
        producer.publish(b"not due", "orders", exchange="later", headers={"x-delay": HOUR})
        producer.publish(b"due", "orders", exchange="later", headers={"x-delay": 500})
        for priority in (0, 3, 0):
            producer.publish(b"job", "urgent", priority=priority)


def _get(channel, queue):
    while (message := channel.basic_get(queue)) is None:
        pass
    return message


def jobs(url, options):
    """Store a worker's dead letter and waiting retry, and jobs that are ready and delayed."""
    worker, failed = (
        minibroker_client.Worker(url, transport_options=options),
        threading.Semaphore(0),
    )

    def fail(body):
        failed.release()
        raise ValueError(body)

    worker.handler("mail")(fail)
    worker.handler("jobs", retries=1, backoff=DELAY)(fail)
    with Connection(url, transport_options={"confirm_publish": True, **options}) as connection:
        with worker:
            for queue, body in ("mail", "dead"), ("jobs", "retry"):
                connection.Producer().publish(body, queue)
                assert failed.acquire(timeout=TIMEOUT)
        connection.Producer().publish("ready", "jobs")
    sender = getattr(minibroker_client, "JobClient", None) or minibroker_client.RpcClient
    if hasattr(sender, "send"):  # since 0.3.0
        with sender(url, transport_options=options) as client:
            client.send("jobs", "not due", delay=3600)
            client.send("jobs", "delayed", delay=DELAY)


def outbox(url, options):
    """Publish to an unreachable broker, and close the connection."""
    with Connection(url, transport_options=options) as connection:
        _fill_outbox(connection)


def outbox_before_a_crash(url, options):
    """Publish to an unreachable broker, and exit without closing the connection."""
    _fill_outbox(Connection(url, transport_options=options))
    os._exit(0)


def _fill_outbox(connection):
    producer = connection.Producer()
    producer.publish(BODY, "orders", declare=[Queue("orders")], headers=HEADERS, **PROPERTIES)
    producer.publish({"order": 2}, "orders")


if __name__ == "__main__":
    function, arguments = sys.argv[1:]
    globals()[function](*json.loads(arguments))
