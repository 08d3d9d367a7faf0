"""The server side of AMQP 0-9-1, without I/O.

`amqp_connection` parses frames, `publishing` reads published messages, and `handshake` covers
everything up to `connection.open-ok`. `methods` and `channel` execute the other methods, and
`deliveries` encodes outgoing messages.
"""

from __future__ import annotations

from .amqp_connection import AMQPConnection

__all__ = ["AMQPConnection"]
