"""The `postgresql://` and `postgres://` transport.

`schema` defines the tables, and `transactions` inserts jobs in the application's own transaction.
"""

from __future__ import annotations

from .postgresql_driver import FEATURES, PostgresDriver, transport

__all__ = ["FEATURES", "PostgresDriver", "transport"]
