"""Helpers for the tests that run the public client on every backend."""

from __future__ import annotations

import secrets
import time
from contextlib import suppress
from importlib import import_module

from minibroker_client import Connection, Queue

from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT
from .namespaces import address_of, url_of
from .sqs.permissions import Key, actions_of

FOLDERS = {"valkey": "redis", "moto": "sqs", "ministack": "sqs", "azureservicebus": "servicebus"}
RECOVER = {"recover": True, "interval_start": 0.01, "interval_step": 0}
PROPAGATION_TIMES = {"sqs": 61, "azureservicebus": 5}
"""Seconds until a real service has applied a queue's creation or deletion everywhere.

SQS documents a minute (API reference, DeleteQueue). The time for Service Bus is an estimate.
"""
HOSTED_GET_TIMEOUT = 10


class Backend:
    """A namespace of one backend, with connections to it and an operator's actions."""

    def __init__(self, kind, stack):
        server = shared_server(kind)
        self.is_hosted = bool(server.service) and server.backend in PROPAGATION_TIMES
        """Whether the namespace is in a user's cloud account; see `make conformance`."""
        self._propagation_time = PROPAGATION_TIMES[server.backend] if self.is_hosted else 0
        prefix = f"{'minibroker-test-' if self.is_hosted else 't'}{secrets.token_hex(6)}"
        self.url = url_of(server)
        self.options = {"prefix": prefix, "confirm_publish": True}
        self.address = address_of(self.url, self.options)
        if kind == "moto" and not server.service:  # `address` keeps the operator's key
            self.url = Key({f"{prefix}-*": actions_of("Client that creates queues")}).url
        self.admin = import_module(f"{__package__}.{FOLDERS.get(kind, kind)}.admin")
        self._stack = stack

    def connect(self, **options):
        connection = Connection(self.url, transport_options=self.options | options)
        self._stack.enter_context(connection).connect()
        return connection

    def wait_for_propagation(self):
        """Wait until a real service lists new queues, and can recreate deleted ones."""
        time.sleep(self._propagation_time)

    def get(self, queue):
        """Get a message. A real service may take a moment to deliver or count a new one."""
        end = time.monotonic() + (HOSTED_GET_TIMEOUT if self.is_hosted else 0)
        while (message := queue.get()) is None and time.monotonic() < end:
            time.sleep(0.5)
        return message


def backend_of(connection):
    return connection._engine.transport_connection.backend


def lose(connection):
    backend_of(connection).on_backend_lost(OSError("connection reset"))


def declared(connection, *arguments, **options):
    queue = Queue(*arguments, **options)(connection.default_channel)
    queue.declare()
    return queue


def consume(connection, queue):
    bodies = []
    consumer = connection.Consumer(queue, callbacks=[lambda body, _: bodies.append(body)])
    consumer.consume(no_ack=True)
    return consumer, bodies


def drain_until(connection, condition):
    end = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < end
        with suppress(TimeoutError):
            connection.drain_events(timeout=0.05)


def queue_names(backend):
    return set(backend_of(backend.connect()).vhost.queues)


def die(connection):
    """End a connection as if its process had been killed and its records had expired."""
    backend = backend_of(connection)
    with backend.lock:
        backend.lifetime.registration.close()
        lose(connection)
