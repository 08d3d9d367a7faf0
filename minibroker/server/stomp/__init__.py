"""The server side of STOMP 1.0, 1.1 and 1.2, without I/O.

`stomp_connection` reads and answers frames, after `login`. `publishing` handles sent messages and
their receipts, `subscriptions` the deliveries and their acks, and `transactions` postpones both.
`destinations` maps destinations to queues and exchanges, and `conversion` headers to properties.

Source: RabbitMQ documentation, "STOMP Plugin", and the behaviour of RabbitMQ 4.2.
"""

from __future__ import annotations

from .stomp_connection import STOMPConnection

__all__ = ["STOMPConnection"]
