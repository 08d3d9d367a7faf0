"""`mongodb://`, `mongodb+srv://`: MongoDB, and what speaks its protocol.

`documents` is how a message looks there, `fact_documents` what is declared.
"""

from __future__ import annotations

from .mongodb_driver import FEATURES, MongoDriver, transport

__all__ = ["FEATURES", "MongoDriver", "transport"]
