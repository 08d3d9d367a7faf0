"""The billing service on both connection classes of pika."""

import queue
from contextlib import suppress

import pika
from pika.exceptions import AMQPError, NackError
from shop import delivery_mode, is_durable


def declare(channel, bug):
    channel.queue_declare("orders", durable=True)
    channel.queue_declare("invoices", durable=is_durable(bug))


def properties(bug):
    return pika.BasicProperties("application/json", delivery_mode=delivery_mode(bug))


def reconnecting(consume, bug, stop):
    while not stop.is_set():
        try:
            consume()
        except AMQPError:  # including a nack: the order is then redelivered
            if bug == "no reconnect":
                raise
        stop.wait(0.01)


def blocking(url, ledger, bug, stop):
    def handle(channel, method, _, body):
        if bug == "ack before the work":
            channel.basic_ack(method.delivery_tag)
        with suppress(*[NackError] * (bug == "ignored nack")):
            channel.basic_publish("", "invoices", ledger.charge_json(body), properties(bug))
        if bug not in {"ack before the work", "auto-ack"}:
            channel.basic_ack(method.delivery_tag)

    def consume():
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            channel = connection.channel()
            declare(channel, bug)
            if bug != "no confirms":
                channel.confirm_delivery()
            channel.basic_consume("orders", handle, auto_ack=bug == "auto-ack")
            while not stop.is_set():
                connection.process_data_events(0.01)

    reconnecting(consume, bug, stop)


def is_confirmed(channel, confirms):
    while channel.is_open:
        with suppress(queue.Empty):
            return isinstance(confirms.get(timeout=0.01).method, pika.spec.Basic.Ack)
    raise AMQPError("the connection was lost")


def threaded(url, ledger, bug, stop):
    def publish(channel, confirms, invoice):
        """Publish until the broker confirms."""
        while True:
            channel.basic_publish("", "invoices", invoice, properties(bug))
            if bug == "no confirms" or is_confirmed(channel, confirms) or bug == "ignored nack":
                return

    def consume():
        orders, confirms = queue.SimpleQueue(), queue.SimpleQueue()
        with pika.Connection(pika.URLParameters(url)) as connection:
            channel = connection.channel()
            declare(channel, bug)
            if bug != "no confirms":
                channel.confirm_delivery(confirms.put)
            channel.basic_consume("orders", lambda *delivery: orders.put(delivery))
            while channel.is_open and not stop.is_set():
                with suppress(queue.Empty):
                    _, method, _, body = orders.get(timeout=0.01)
                    if bug == "ack before the work":
                        channel.basic_ack(method.delivery_tag)
                    publish(channel, confirms, ledger.charge_json(body))
                    if bug != "ack before the work":
                        channel.basic_ack(method.delivery_tag)

    reconnecting(consume, bug, stop)
