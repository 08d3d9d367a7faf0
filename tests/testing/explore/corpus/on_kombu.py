"""The billing service on Kombu."""

from contextlib import suppress

from amqp.exceptions import MessageNacked
from kombu import Connection, Queue
from shop import delivery_mode, is_durable


def serve(url, ledger, bug, stop):
    invoices = Queue("invoices", durable=is_durable(bug))

    def handle(order, message):
        if bug == "ack before the work":
            message.ack()
        try:
            invoice = ledger.charge(order)
            producer.publish(invoice, routing_key="invoices", delivery_mode=delivery_mode(bug))
        except MessageNacked:
            if bug != "ignored nack" and not message.acknowledged:
                message.requeue()
        if bug != "auto-ack" and not message.acknowledged:
            message.ack()

    while not stop.is_set():
        options = {
            "confirm_publish": bug != "no confirms",
            "interval_start": 0.01,
            "interval_step": 0,
        }
        connection = Connection(url, transport_options=options)
        errors = () if bug == "no reconnect" else connection.connection_errors
        with suppress(*errors), connection:
            invoices(connection.default_channel).declare()
            # Deliveries on the publisher's channel would start a handler within its confirm wait.
            producer = connection.Producer(connection.channel())
            consumer = connection.Consumer(Queue("orders"), no_ack=bug == "auto-ack")
            consumer.callbacks = [handle]
            consumer.qos(prefetch_count=1)
            consumer.consume()
            while not stop.is_set():
                with suppress(TimeoutError):
                    connection.drain_events(timeout=0.01)
