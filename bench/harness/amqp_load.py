"""A load generator for AMQP brokers that repeats one pre-encoded message over plain sockets.

The aim is to measure the broker, not a client. The publisher writes blocks of complete publishes.
The consumer only counts bytes, because all deliveries have the same length.
"""

from __future__ import annotations

import socket
import struct
import threading
import time
from collections import deque
from itertools import count
from typing import TYPE_CHECKING

from minibroker import Properties
from minibroker.wire.amqp import decode_method, encode_properties, spec
from minibroker.wire.amqp.frames import content_frames, method_frame

if TYPE_CHECKING:
    from minibroker.wire.amqp.spec import MethodRecord

__all__ = ["BODY", "AmqpLoad", "LoadConnection", "cycle", "latencies"]

BODY = b"x" * 100
BLOCK = 100
"""The number of publishes per write, and of deliveries per ack."""
FRAME_MAX = 131_072
SOCKET_TIMEOUT = 60
"""Seconds to wait for the broker before failing."""
TAG = "c"
_names = count(1)


class LoadConnection:
    """A minimal AMQP connection with channel 1 open."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=SOCKET_TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(b"AMQP\x00\x00\x09\x01")
        self.read_method()
        start = spec.ConnectionStartOk({}, "PLAIN", b"\0guest\0guest")
        self.send(start, 0)
        self.read_method()
        self.send(spec.ConnectionTuneOk(2047, FRAME_MAX, 0), 0)
        self.send(spec.ConnectionOpen("/"), 0)
        self.read_method()
        self.call(spec.ChannelOpen())

    def send(self, method: MethodRecord, channel: int = 1) -> None:
        """Send a method."""
        self.socket.sendall(method_frame(channel, method))

    def call(self, method: MethodRecord) -> MethodRecord:
        """Send a method on channel 1 and return the reply."""
        self.send(method)
        return self.read_method()

    def read_method(self) -> MethodRecord:
        """Read the next frame, which must be a method frame."""
        kind, _, size = struct.unpack(">BHI", self.read(7))
        assert kind == 1, kind
        method = decode_method(self.read(size + 1)[:-1])
        assert not isinstance(method, spec.ConnectionClose | spec.ChannelClose), method
        return method

    def read(self, size: int) -> bytes:
        """Read exactly `size` bytes."""
        data = b""
        while len(data) < size:
            more = self.socket.recv(size - len(data))
            assert more, "the broker closed the connection"
            data += more
        return data

    def close(self) -> None:
        """Close the socket."""
        self.socket.close()


class AmqpLoad:
    """A queue with a publisher and a consumer, each on its own connection."""

    def __init__(self, port: int, *, no_ack: bool = False) -> None:
        self.queue = f"load{next(_names)}-{time.time_ns()}"
        self.publisher, self.consumer = LoadConnection(port), LoadConnection(port)
        self.no_ack = no_ack
        self.tag = 0
        """The number of deliveries acked so far."""
        self.publisher.call(spec.QueueDeclare(self.queue))
        header = encode_properties(Properties(delivery_mode=1))
        self._one = b"".join(map(bytes, self._content(header)))
        deliver = spec.BasicDeliver(TAG, 1, False, "", self.queue)
        frames = content_frames(1, deliver, header, BODY, FRAME_MAX)
        self._size = sum(map(len, frames))

    def _content(self, header: bytes) -> list[bytes | memoryview]:
        return content_frames(1, spec.BasicPublish("", self.queue), header, BODY, FRAME_MAX)

    def consume(self) -> None:
        """Start the consumer, with a prefetch of 1,000 unless it uses auto-ack."""
        if not self.no_ack:
            self.consumer.call(spec.BasicQos(0, 1000))
        self.consumer.call(spec.BasicConsume(self.queue, TAG, no_ack=self.no_ack))

    def publish(self, number: int) -> None:
        """Publish `number` messages without waiting for the broker."""
        block = self._one * BLOCK
        for _ in range(number // BLOCK):
            self.publisher.socket.sendall(block)
        self.publisher.socket.sendall(self._one * (number % BLOCK))

    def receive(self, number: int) -> None:
        """Receive `number` deliveries, sending one `multiple` ack per hundred."""
        expected, got, acked = number * self._size, 0, 0
        link = self.consumer.socket
        while got < expected:
            got += len(link.recv(1 << 20))
            whole = got // self._size // BLOCK * BLOCK
            if whole > acked and not self.no_ack:
                acked = whole
                self.consumer.send(spec.BasicAck(self.tag + acked, multiple=True))
        assert got == expected, (
            f"received {got - expected} bytes more than expected for {number} deliveries"
        )
        if not self.no_ack and acked < number:
            self.consumer.send(spec.BasicAck(self.tag + number, multiple=True))
        self.tag += number

    def transfer(self, number: int) -> None:
        """Publish `number` messages in another thread while receiving them in this one."""
        thread = threading.Thread(target=self.publish, args=(number,))
        thread.start()
        self.receive(number)
        thread.join()

    def close(self) -> None:
        """Delete the queue, and close both connections."""
        self.consumer.close()
        self.publisher.send(spec.QueueDelete(self.queue, nowait=True))
        self.publisher.call(spec.BasicQos())
        self.publisher.close()


def latencies(load: AmqpLoad, number: int, rate: int) -> list[float]:
    """Publish `number` messages at `rate` per second, and return their latencies in seconds."""
    sent: deque[float] = deque()
    times: list[float] = []

    def take() -> None:
        got = 0
        while len(times) < number:
            got += len(load.consumer.socket.recv(1 << 16))
            now = time.perf_counter()
            while len(times) < min(got // load._size, number):
                times.append(now - sent.popleft())

    thread = threading.Thread(target=take)
    thread.start()
    begun = time.perf_counter()
    for each in range(number):
        while (wait := begun + each / rate - time.perf_counter()) > 0:
            time.sleep(wait)
        sent.append(time.perf_counter())
        load.publisher.socket.sendall(load._one)
    thread.join()
    return times


def cycle(port: int, queue: str) -> None:
    """Connect, declare a queue, publish one message and close cleanly."""
    link = LoadConnection(port)
    link.call(spec.QueueDeclare(queue))
    header = encode_properties(Properties())
    publish = spec.BasicPublish("", queue)
    link.socket.sendall(b"".join(content_frames(1, publish, header, BODY, FRAME_MAX)))
    link.call(spec.ChannelClose(200, ""))
    link.send(spec.ConnectionClose(200, ""), 0)
    link.read_method()
    link.close()
