"""The `nats://` transport, for NATS with JetStream. Tested with version 2.15.

A queue is a stream with one consumer that all clients pull from (`streams`, `pulls`). The topology
is stored in a key-value bucket (`bucket`). `loop_thread` runs asyncio in a thread, `connection`
pipelines requests, and `messages` defines the message format.
"""

from __future__ import annotations

from .nats_driver import FEATURES, NatsDriver, transport

__all__ = ["FEATURES", "NatsDriver", "transport"]
