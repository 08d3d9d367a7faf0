"""Bridge targets: one server per backend, with a separate queue and a reader for each run.

The reader consumes messages as they arrive and bypasses the unreliable network.
"""

from __future__ import annotations

import secrets
import threading
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any

from minibroker_client import Connection

from ..client.backends.namespaces import url_of
from ..client.bridge.mqtt.conftest import MqttPeer, UnboundedMosquitto
from ..support.servers.kinds import THIRD_PARTY, create_server
from .device import number_in

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

__all__ = ["KINDS", "Target", "open_target"]

KINDS = ["amqp", "minibroker", *THIRD_PARTY]
"""The target kinds. The first two are MiniBroker, on `amqp://` and on `minibroker://`."""


class Target:
    """A queue on a server. `arrived` has the number and message ID of each received reading."""

    def __init__(self, server: Any) -> None:
        self.queue = f"readings-{secrets.token_hex(4)}"
        self.arrived: list[tuple[int, str]] = []
        self._ended = threading.Event()
        self._server = server
        self.port: int = server.port
        self._read()

    def url(self, port: int) -> str:
        """Return the server's client URL with a different port."""
        return self._server.url.replace(f":{self.port}", f":{port}")

    def numbers(self) -> set[int]:
        """Return the numbers of all received readings."""
        return {number for number, _ in self.arrived}

    def _read(self) -> None:
        self._connect()
        self._reader = threading.Thread(target=self._drain, daemon=True)
        self._reader.start()

    def _connect(self) -> None:
        self._connection = Connection(self.url(self.port))
        channel = self._connection.channel()
        channel.declare_queue(self.queue, durable=True)
        channel.consume(self.queue, self._on_delivery, no_ack=True)

    def _on_delivery(self, delivery: Any) -> None:
        message = delivery.message
        self.arrived.append((number_in(message.body), message.properties.message_id))

    def _drain(self) -> None:
        while not self._ended.is_set():
            try:
                self._connection.drain_events(0.2)
            except TimeoutError:
                pass
            except Connection.connection_errors:  # a busy server timed out
                with suppress(*Connection.connection_errors):
                    self._connect()

    def close(self) -> None:
        """Stop the reader."""
        self._ended.set()
        self._reader.join()
        with suppress(*Connection.connection_errors):
            self._connection.close()


class NativeTarget(Target):
    """MiniBroker on `minibroker://`."""

    def url(self, port: int) -> str:
        return super().url(port).replace("amqp:", "minibroker:")


class BackendTarget(Target):
    """A backend such as Redis or SQS."""

    def url(self, port: int) -> str:
        return url_of(self._server).replace(f":{self.port}", f":{port}")


class MqttTarget(Target):
    """An MQTT server. The reader must subscribe before the first publish."""

    def _read(self) -> None:
        self._subscriber = MqttPeer(self._server)
        self._subscriber.client.on_message = self._on_message
        self._subscriber.subscribe(self.queue)

    def _on_message(self, _client: Any, _data: Any, message: Any) -> None:
        own = dict(message.properties.UserProperty)
        self.arrived.append((number_in(message.payload), own["amqp-message-id"]))

    def close(self) -> None:
        self._subscriber.close()


def _create_server(kind: str, directory: Path) -> Any:
    if kind == "mosquitto":
        return UnboundedMosquitto(directory)
    return create_server("minibroker" if kind == "amqp" else kind, directory)


@contextmanager
def open_target(kind: str, directory: Path, server: Any = None) -> Iterator[Target]:
    """Yield a target on `server`, or on a new server. Skip if the server is not installed."""
    directory.mkdir(parents=True)
    classes = {
        "amqp": Target,
        "rabbitmq": Target,
        "minibroker": NativeTarget,
        "mosquitto": MqttTarget,
    }
    with ExitStack() as stack:
        server = server or stack.enter_context(_create_server(kind, directory))
        yield stack.enter_context(closing(classes.get(kind, BackendTarget)(server)))
