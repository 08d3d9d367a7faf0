"""The `sqs://` transport, for Amazon SQS and compatible servers.

`messages` defines the message format, and `tags` stores the declarations.
"""

from __future__ import annotations

from .sqs_driver import FEATURES, SQSDriver, transport

__all__ = ["FEATURES", "SQSDriver", "transport"]
