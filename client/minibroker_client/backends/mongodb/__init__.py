"""The `mongodb://` and `mongodb+srv://` transport, for MongoDB and compatible servers.

`documents` defines how messages are stored, and `topology_collection` stores the declarations.
"""

from __future__ import annotations

from .mongodb_driver import FEATURES, MongoDriver, transport

__all__ = ["FEATURES", "MongoDriver", "transport"]
