"""The released path of the MongoDB transport, which programs may pass to `register`."""

from __future__ import annotations

from ..backends.mongodb import FEATURES, MongoDriver, transport

__all__ = ["FEATURES", "MongoDriver", "transport"]
