"""A private queue of each kind that a link can read or write, for tests that keep a `Ledger`."""

from __future__ import annotations

import secrets
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

import pytest

from minibroker.wire.amqp.spec import ConfirmSelect, QueueDeclare
from minibroker_client import Connection
from minibroker_client.bridge import Bridge, BridgeLink

from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT, wait_until
from ..backends.namespaces import KINDS, SHORT, url_of
from .ledger import Ledger
from .mqtt.conftest import MqttPeer

BACKENDS = {
    "redis": "redis", "postgresql": "postgresql", "mongodb": "mongodb", "nats": "nats",
    "sqs": "moto", "servicebus": "azureservicebus",
}  # fmt: skip
"""The server kind for each backend."""
MQTT_PROTOCOLS = {"mqtt5": "5", "mqtt3": "3.1.1"}


@dataclass
class Endpoint:
    """A durable queue. As a context manager, it closes its connection on exit."""

    url: str
    server: Any = None
    """The server, or `None` for a data directory."""
    options: dict[str, Any] = field(default_factory=dict)
    arguments: dict[str, Any] = field(default_factory=dict)
    queue: str = field(default_factory=lambda: f"ledger-{secrets.token_hex(4)}")
    _channel: Any = None
    _connection: Any = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.disconnect()

    def url_through(self, port: int) -> str:
        """Return the URL with the port of a proxy."""
        return self.url.replace(f":{self.server.port}", f":{port}")

    def declare(self) -> None:
        """Declare the queue, and disconnect so that another process can open a data directory."""
        self._raw().call(QueueDeclare(self.queue, durable=True, arguments=self.arguments))
        self.disconnect()

    def fill(self, bodies: list[bytes]) -> None:
        """Declare the queue, publish persistent messages without IDs, and disconnect."""
        self.declare()
        raw = self._raw()
        raw.call(ConfirmSelect())
        for body in bodies:
            raw.publish("", self.queue, body, raw.properties({"delivery_mode": 2}))
        raw.wait_for_answers(0, TIMEOUT)
        self.disconnect()

    def count(self) -> int:
        """Return the number of ready messages."""
        return int(self._inspect().message_count)

    def wait_for_requeue(self) -> None:
        """Wait until the server has noticed that the consumer is gone."""
        if self.server is not None:
            wait_until(lambda: not self._inspect().consumer_count)

    def read_into(self, ledger: Ledger) -> None:
        """Consume until every message of the ledger has arrived."""

        def record(delivery: Any) -> None:
            ledger.record(delivery.message.body, delivery.message.properties.message_id)

        def is_complete() -> bool:
            with suppress(TimeoutError):
                while ledger.missing():
                    self._connection.drain_events(1)
            return not ledger.missing()

        self._raw()
        self._channel.consume(self.queue, record, no_ack=True)
        wait_until(is_complete, lambda: f"the lost messages {ledger.missing()}")

    def disconnect(self) -> None:
        """Close the connection. The next operation opens a new one."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _inspect(self) -> Any:
        return self._raw().call(QueueDeclare(self.queue, passive=True))

    def _raw(self) -> Any:
        if self._connection is None:
            self._connection = Connection(self.url, transport_options=self.options)
            self._channel = self._connection.channel()
        return self._channel._usable_transport


class BackendEndpoint(Endpoint):
    """A queue in a backend, such as Redis or SQS."""

    def wait_for_requeue(self) -> None:
        """Return at once. The leases of a killed link expire while its successor runs."""


class MqttEndpoint(Endpoint):
    """A topic with QoS 1. As a target, it has a subscriber from `declare` on."""

    def declare(self) -> None:
        self._connection = MqttPeer(self.server)
        self._connection.subscribe(self.queue)

    def fill(self, bodies: list[bytes]) -> None:
        # The server stores messages only for an existing session, which a link creates.
        link = BridgeLink(
            name="subscribe", source=self.url, queue=self.queue, source_options=self.options,
            target="memory://", exchange="",
        )  # fmt: skip
        with Bridge(link) as bridge:
            wait_until(lambda: bridge.health()[link.name].state == "running")
        self._connection = MqttPeer(self.server)
        self._connection.publish(self.queue, *bodies)
        self.disconnect()

    def count(self) -> int:
        """Return the number of messages that the subscriber has received."""
        return len(self._connection.messages)

    def wait_for_requeue(self) -> None:
        """Return at once. The next connection takes over the session."""

    def read_into(self, ledger: Ledger) -> None:
        def is_complete() -> bool:
            for message in self._connection.messages[len(ledger.arrived) :]:
                users = dict(getattr(message.properties, "UserProperty", ()))
                ledger.record(message.payload, users.get("amqp-message-id"))
            return not ledger.missing()

        wait_until(is_complete, lambda: f"the lost messages {ledger.missing()}")


def broker_endpoint(kind: str, server: Any) -> Endpoint:
    """Return a queue on MiniBroker or RabbitMQ. A `minibroker` kind uses `minibroker://`."""
    url = server.url.replace("amqp:", "minibroker:") if "minibroker" in kind else server.url
    return Endpoint(url, server, arguments={"x-queue-type": "quorum"} if "quorum" in kind else {})


def create_endpoint(kind: str, directory: Path) -> Endpoint:
    """Return an undeclared queue in `directory` or on a shared server. Skip without that server."""
    if kind in {"file", "shared"}:
        return Endpoint(directory.as_uri() + ("?shared=true" if kind == "shared" else ""))
    unique = f"t{secrets.token_hex(6)}"
    if kind in MQTT_PROTOCOLS:
        server = shared_server("mosquitto")
        options = {"protocol": MQTT_PROTOCOLS[kind], "client_id": unique}
        return MqttEndpoint(server.url, server, options)
    if kind in BACKENDS:
        if BACKENDS[kind] not in KINDS:
            pytest.skip("not in MINIBROKER_TEST_SYSTEMS")
        server = shared_server(BACKENDS[kind])
        if server.service:
            pytest.skip("the proxy requires a local server")
        return BackendEndpoint(url_of(server), server, {"prefix": unique, "lease": SHORT})
    return broker_endpoint(kind, shared_server("rabbitmq" if "rabbitmq" in kind else "minibroker"))
