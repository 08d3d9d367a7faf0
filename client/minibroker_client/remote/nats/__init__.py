"""`nats://`: NATS with JetStream. Tested with version 2.15.

A queue is a stream with one consumer, which all clients pull from (`streams`, `pulls`); what is
declared lies in a `bucket` of keys and values. `loop_thread` runs asyncio in a thread, `wire` sends
many requests at once, and `messages` is how a message looks there.
"""

from __future__ import annotations

from .nats_driver import FEATURES, NatsDriver, transport

__all__ = ["FEATURES", "NatsDriver", "transport"]
