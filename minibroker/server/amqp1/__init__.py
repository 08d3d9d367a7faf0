"""The server's side of AMQP 1.0, without sockets: bytes in, bytes out.

`amqp1_connection` logs in and has sessions; a `session` has links, which `attaching` makes.
Messages come on a `publisher` link and leave on a `consumer` link; `management` links declare.
`filters` choose messages of streams, and `conversion` translates between AMQP 1.0 and 0-9-1.
Source: AMQP 1.0, and RabbitMQ documentation, "AMQP 1.0".
"""

from __future__ import annotations

from .amqp1_connection import AMQP1Connection

__all__ = ["AMQP1Connection"]
