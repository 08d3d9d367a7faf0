"""Minimal MQTT 3.1.1 clients on plain sockets, so that the server dominates the measured time."""

from __future__ import annotations

import socket

from minibroker.wire import mqtt

__all__ = ["MqttLoad", "connected"]

WINDOW = 100
"""The number of messages in flight. Mosquitto queues up to 1,000 per client."""
TOPIC = b"sensors/7/temp"
BODY = b"x" * 100
ACK = 4
"""The size of a PUBACK in bytes."""


def connected(port: int, name: str, topic: str = "", qos: int = 0) -> socket.socket:
    """Return a logged-in client socket, subscribed to `topic` if one is given."""
    client = socket.create_connection(("127.0.0.1", port), timeout=60)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    login = mqtt.text(name) + 2 * mqtt.text("guest")
    client.sendall(mqtt.packet(mqtt.CONNECT, mqtt.text("MQTT") + b"\4\xc2\0\0" + login))
    assert _read(client, 4) == b"\x20\2\0\0"
    if topic:
        subscription = mqtt.number(1) + mqtt.text(topic) + bytes((qos,))
        client.sendall(mqtt.packet(mqtt.SUBSCRIBE, subscription, 2))
        assert _read(client, 5) == b"\x90\3\0\1" + bytes((qos,))
    return client


def _read(client: socket.socket, size: int) -> bytes:
    """Read exactly `size` bytes."""
    data = b""
    while len(data) < size:
        more = client.recv(size - len(data))
        assert more, "the server has closed the connection"
        data += more
    return data


class MqttLoad:
    """A publisher and a subscriber that are connected to the same MQTT server."""

    def __init__(self, port: int, qos: int) -> None:
        self._qos = qos
        self._reader = connected(port, f"reader-{qos}", TOPIC.decode(), qos)
        self._writer = connected(port, f"writer-{qos}")
        packets = [mqtt.publish(TOPIC, BODY, each * qos, b"") for each in range(1, WINDOW + 1)]
        self._size = len(packets[0])
        self._block = b"".join(packets)

    def transfer(self, number: int) -> None:
        """Publish `number` messages and wait until all arrive and, for QoS 1, are acked."""
        for first in range(0, number, WINDOW):
            count = min(WINDOW, number - first)
            self._writer.sendall(self._block[: count * self._size])
            if self._qos:
                self._take_and_ack(count)
                _read(self._writer, ACK * count)
            else:
                _read(self._reader, self._size * count)

    def _take_and_ack(self, count: int) -> None:
        size, rest = self._size, b""
        at = 2 + 2 + len(TOPIC)
        """The offset of the packet identifier."""
        while count:
            rest += self._reader.recv(1 << 16)
            whole = len(rest) // size
            acks = [b"\x40\2" + rest[each * size + at :][:2] for each in range(whole)]
            self._reader.sendall(b"".join(acks))
            rest = rest[whole * size :]
            count -= whole

    def close(self) -> None:
        """Close both sockets."""
        self._reader.close()
        self._writer.close()
