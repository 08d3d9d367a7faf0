"""The billing service on MiniBroker's `Worker`."""

from contextlib import suppress

from shop import delivery_mode, is_durable

from minibroker_client import Connection, Queue, Worker
from minibroker_client.exceptions import ConnectionException, MessageNacked

OPTIONS = {"interval_start": 0.01, "interval_step": 0, "jitter": 0}


def make_worker(url, ledger, bug):
    worker = Worker(url, transport_options=OPTIONS)
    invoices = Queue("invoices", durable=is_durable(bug))

    def publish(invoice):
        options = {"confirm_publish": bug != "no confirms"}
        with Connection(url, transport_options=options) as connection:
            producer, mode = connection.Producer(), delivery_mode(bug)
            producer.publish(invoice, "invoices", delivery_mode=mode, declare=[invoices])

    @worker.handler("orders", pass_message=True)
    def bill(message):
        if bug == "ack before the work":
            message.ack()
        invoice = ledger.charge(message.payload)
        while True:
            with suppress(MessageNacked, ConnectionException):
                return publish(invoice)
            if bug == "ignored nack":
                return None

    return worker
