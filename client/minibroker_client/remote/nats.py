"""The released path of the NATS transport, which programs may pass to `register`."""

from __future__ import annotations

from ..backends.nats import FEATURES, NatsDriver, transport

__all__ = ["FEATURES", "NatsDriver", "transport"]
