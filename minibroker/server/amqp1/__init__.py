"""The server side of AMQP 1.0, without I/O.

`amqp1_connection` authenticates the client and owns the sessions. A `session` owns links, which
`attaching` creates. Messages arrive on `publisher` links and leave on `consumer` links;
`management` links declare topology. `unsettled` indexes deliveries by ID, `filters` selects
messages from streams, and `conversion` translates between AMQP 1.0 and 0-9-1 messages.

Source: the AMQP 1.0 specification; RabbitMQ documentation, "AMQP 1.0".
"""

from __future__ import annotations

from .amqp1_connection import AMQP1Connection

__all__ = ["AMQP1Connection"]
