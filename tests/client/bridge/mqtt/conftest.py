"""Fixtures for MQTT bridges: a Mosquitto that drops no messages, and plain MQTT clients."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.bridge import BridgeLink
from minibroker_client.settings.parameters import Parameters

from ....support.installed import require_module
from ....support.paho_loop import stop_loop
from ....support.servers.backends import MosquittoServer
from ....support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from minibroker_client.transport.base import Address

    from ..conftest import BrokerEnd


class UnboundedMosquitto(MosquittoServer):
    """Mosquitto without its default limit of 1,000 queued messages, above which it drops them."""

    lines: Sequence[str] = ()

    def _command(self) -> Sequence[str | Path]:
        command = super()._command()
        with (self.directory / "mosquitto.conf").open("a", encoding="utf-8") as file:
            file.write("\n".join(["max_queued_messages 0", *self.lines]) + "\n")
        return command


class MqttPeer:
    """A plain MQTT 5 client that records the messages it receives."""

    def __init__(
        self, server: MosquittoServer, client_id: str = "", **connect_options: Any
    ) -> None:
        paho = require_module("paho.mqtt.client")
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, protocol=paho.MQTTv5)
        self.messages: list[Any] = []
        self.subscribed = 0
        self.client.on_message = lambda _client, _data, message: self.messages.append(message)
        self.client.on_subscribe = self._on_subscribe
        self.client.connect(server.host, server.port, **connect_options)
        self.client.loop_start()
        wait_until(self.client.is_connected)

    def _on_subscribe(self, *_: Any) -> None:
        self.subscribed += 1

    def subscribe(self, topic_filter: str) -> None:
        expected = self.subscribed + 1
        self.client.subscribe(topic_filter, 1)
        wait_until(lambda: self.subscribed == expected)

    def publish(self, topic: str, *bodies: bytes, qos: int = 1, **values: Any) -> None:
        retain = values.pop("retain", False)
        properties = None
        if values:
            types = require_module("paho.mqtt.packettypes").PacketTypes
            properties = require_module("paho.mqtt.properties").Properties(types.PUBLISH)
            for name, value in values.items():
                setattr(properties, name, value)
        publish = self.client.publish
        for each in [publish(topic, body, qos, retain, properties) for body in bodies]:
            each.wait_for_publish(TIMEOUT)

    def close(self) -> None:
        self.client.disconnect()
        stop_loop(self.client)


@pytest.fixture
def mosquitto(third_party_server: None, tmp_path: Path) -> Iterator[UnboundedMosquitto]:
    """Yield a dedicated Mosquitto, which the test may reconfigure and restart."""
    directory = tmp_path / "mosquitto"
    directory.mkdir()
    with UnboundedMosquitto(directory) as server:
        yield server


@pytest.fixture
def mqtt_peer(mosquitto: UnboundedMosquitto) -> Iterator[MqttPeer]:
    peer = MqttPeer(mosquitto)
    yield peer
    peer.close()


@contextmanager
def connect_peer(server: UnboundedMosquitto, **connect_options: Any) -> Iterator[MqttPeer]:
    peer = MqttPeer(server, **connect_options)
    try:
        yield peer
    finally:
        peer.close()


@pytest.fixture
def up(mosquitto: UnboundedMosquitto, near: BrokerEnd) -> Callable[..., BridgeLink]:
    """Return a factory for links from `near` to Mosquitto."""
    return lambda **settings: BridgeLink(
        **{
            "name": "up", "source": near.where, "queue": "q", "target": mosquitto.url,
            "exchange": "", **QUICK_RETRIES, **settings,
        }
    )  # fmt: skip


@pytest.fixture
def down(mosquitto: UnboundedMosquitto, far: BrokerEnd) -> Callable[..., BridgeLink]:
    """Return a factory for links from Mosquitto to `far`."""
    return lambda **settings: BridgeLink(
        **{
            "name": "down", "source": mosquitto.url, "queue": "s/#", "target": far.where,
            "exchange": "", "routing_key": "q", **QUICK_RETRIES, **settings,
        }
    )  # fmt: skip


QUICK_RETRIES: dict[str, Any] = {
    "interval_start": 0.01, "interval_step": 0.01, "interval_max": 0.05, "lag_interval": 0.01,
}  # fmt: skip


def address_of(link: BridgeLink, side: str) -> Address:
    """Return the transport address of a link's source (`"from"`) or target (`"to"`)."""
    connection = link._source_connection() if side == "from" else link._target_connection()
    address: Address = connection.parameters.address(connection.transport_options)
    return address


def address(url: str, **options: Any) -> Address:
    return Parameters().with_url(url).address(options)
