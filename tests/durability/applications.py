"""One small application for each way to open a data directory.

All have the same methods, and identify a message by the number at the start of its body.
"""

import asyncio
import os
from contextlib import ExitStack, suppress
from urllib.parse import urlencode

import pytest

from minibroker import Broker, Properties, errors, shared
from minibroker.common.file_urls import file_url
from minibroker.events import Confirmed
from minibroker_client import Connection, aio, exceptions

from ..shared.processes import broker_pid
from ..support.servers.serve import ServeProcess
from ..support.waiting import TIMEOUT, wait_until

SHORT = 0.3
"""The timeout of a call that is expected to fail."""


class Application:
    """Opens a directory with a durable queue `jobs`. `options` are `Broker` arguments."""

    failures = (errors.MiniBrokerError, exceptions.MiniBrokerClientError, OSError)
    """The errors with which a call may report that it was not stored."""
    reads_after_a_blocked_publish = True
    in_process = True

    def __init__(self, directory, **options):
        self.directory, self.options, self.cleanup = directory, options, ExitStack()
        self.open()

    @property
    def pid(self):
        """The process that writes the directory."""
        return os.getpid() if self.in_process else broker_pid(self.directory)

    def url(self, **options):
        return f"{file_url(str(self.directory))}?{urlencode(self.options | options)}"

    def open(self):
        self.connect()

    def put(self, number, size=0, timeout=TIMEOUT, persistent=True):
        self.publish((b"%d" % number).ljust(size), 2 if persistent else 1, timeout)

    def try_put(self, number, size=0):
        """Return whether a put has returned without an error."""
        try:
            self.put(number, size, SHORT)
        except self.failures:
            return False
        return True

    def put_until_full(self, first, size):
        """Put messages until the broker blocks publishers, and return the numbers that returned."""
        stored = []
        for number in range(first, first + 100_000):
            if self.try_put(number, size):
                stored.append(number)
                continue
            if not self.reads_after_a_blocked_publish:
                self.connect()
            if self.is_blocked():  # otherwise the machine was too busy for the timeout
                return stored
        raise AssertionError("the directory did not become full")

    def is_blocked(self):
        with shared.connect(self.directory, "http", timeout=TIMEOUT) as sock:
            sock.sendall(b"GET /api/health/checks/alarms HTTP/1.1\r\n\r\n")
            return b" 503 " in sock.recv(20)

    def take(self):
        """Get and ack a message, and return its number or `None`."""
        if (found := self.get()) is None:
            return None
        body, ack = found
        ack()
        return int(body)

    def take_all(self):
        return list(iter(self.take, None))

    def close(self):
        """Close the directory, and wait until no process has it open."""
        self.cleanup.close()

    def stop_broker_process(self):
        if (self.directory / "shared.lock").exists():
            shared.take_over(self.directory).release()


class EmbeddedBroker(Application):
    """`Broker(data=...)`, with confirms for publishes and `write_out` for acks."""

    def open(self):
        self.broker = self.cleanup.enter_context(Broker(data=self.directory, **self.options))
        self.channel = self.broker.connect().channel()
        self.channel.declare_queue("jobs", durable=True)
        self.channel.confirm_select()

    def is_blocked(self):
        return self.broker.blocked

    def publish(self, body, mode, timeout):
        self.channel.publish("", "jobs", body, Properties(delivery_mode=mode), timeout=timeout)
        while not isinstance(event := self.channel.connection.drain(TIMEOUT), Confirmed):
            pass
        if not event.ok:
            raise errors.LogError("the message was nacked")

    def get(self):
        def ack():
            self.channel.ack(found.entry.tag)
            wait_until(lambda: self.broker.write_out() is None)

        found = self.channel.get("jobs")
        return found and (found.entry.message.body, ack)


class Client(Application):
    """The blocking client on `file://`, without confirms."""

    def new_connection(self):
        return Connection(self.url(), connect_timeout=TIMEOUT)

    def connect(self):
        self.connection = self.new_connection()
        self.cleanup.callback(self.disconnect, self.connection)
        self.jobs = self.connection.SimpleQueue("jobs")

    def disconnect(self, connection):
        connection.close()

    def is_blocked(self):
        return self.in_process or super().is_blocked()

    def publish(self, body, mode, timeout):
        self.jobs.put(body, delivery_mode=mode, timeout=timeout)

    def get(self):
        with suppress(self.jobs.Empty):
            message = self.jobs.get_nowait()
            return message.body, message.ack


class AsyncClient(Client):
    """The asyncio client on `file://`, without confirms."""

    def connect(self):
        runner = self.cleanup.enter_context(asyncio.Runner(loop_factory=asyncio.new_event_loop))

        async def call(function):
            return await function()

        self.run = lambda function: runner.run(call(function))
        connection = self.run(lambda: aio.connect(self.url(), connect_timeout=TIMEOUT))
        self.cleanup.callback(self.run, connection.close)
        self.channel = self.run(lambda: connection.channel(confirm=False))
        self.run(lambda: self.channel.declare_queue("jobs", durable=True))

    def publish(self, body, mode, timeout):
        properties = {"delivery_mode": mode}
        self.run(lambda: self.channel.publish("", "jobs", body, properties, timeout=timeout))

    def get(self):
        message = self.run(lambda: self.channel.get("jobs"))
        return message and (message.body, lambda: self.run(message.ack))


class SharedClient(Client):
    in_process = False

    def url(self):
        return super().url(shared="true")

    def open(self):
        self.cleanup.callback(self.stop_broker_process)
        self.connect()


class AsyncSharedClient(SharedClient, AsyncClient):
    pass


class Kombu(SharedClient):
    """Kombu on `minibroker+file://`, with its default of confirms."""

    reads_after_a_blocked_publish = False  # as on RabbitMQ

    def new_connection(self):
        kombu, amqp = pytest.importorskip("kombu"), pytest.importorskip("amqp")
        unavailable = pytest.importorskip("kombu.exceptions").OperationalError
        self.failures = unavailable, amqp.AMQPError, amqp.exceptions.MessageNacked, OSError
        return kombu.Connection(f"minibroker+{self.url()}", connect_timeout=TIMEOUT)

    def disconnect(self, connection):
        connection.collect()


class Server(Client):
    """`minibroker serve --data` and an AMQP client, with confirms."""

    in_process = reads_after_a_blocked_publish = False

    def open(self):
        options = [f"--{name.replace('_', '-')}={value}" for name, value in self.options.items()]
        self.server = ServeProcess("--no-management", "--data", str(self.directory), *options)
        self.cleanup.callback(self.server.kill)
        self.cleanup.callback(self.server.shut_down)
        self.connect()

    @property
    def pid(self):
        return self.server.pid

    def new_connection(self):
        return Connection(self.server.url, transport_options={"confirm_publish": True})


APPLICATIONS = {
    "Broker": EmbeddedBroker,
    "file": Client,
    "file-asyncio": AsyncClient,
    "shared": SharedClient,
    "shared-asyncio": AsyncSharedClient,
    "kombu": Kombu,
    "serve": Server,
}
