"""The `nats://` transport, for NATS with JetStream. Tested with version 2.15.

A queue is a stream with one consumer that all clients pull from (`streams`, `pulls`, `leases`,
`expiry`, `overdue`). The topology and the client registry are stored in a key-value bucket
(`bucket`, `registry`). `replicas` checks their replication, `connection` pipelines requests,
`credentials` reads the login settings, and `messages` defines the message format.
"""

from __future__ import annotations

from .nats_driver import FEATURES, NatsDriver, transport

__all__ = ["FEATURES", "NatsDriver", "transport"]
