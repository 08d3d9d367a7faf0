"""The server's side of AMQP 0-9-1, without sockets: bytes in, bytes out.

`amqp_connection` reads frames, `publishing` the messages among them; `handshake` is all before
`connection.open-ok`; `deliveries` are the way out.
"""

from __future__ import annotations

from .amqp_connection import AMQPConnection

__all__ = ["AMQPConnection"]
