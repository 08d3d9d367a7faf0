"""The `postgresql://` and `postgres://` transport.

`schema` defines the tables, `transactions` inserts jobs in the application's own transaction, and
`jobs` lists and changes them.
"""

from __future__ import annotations

from .postgresql_driver import FEATURES, PostgresDriver, transport

__all__ = ["FEATURES", "PostgresDriver", "transport"]
