"""The client side of AMQP 0-9-1, without I/O.

`connection` and `channel` hold the state, `publishing` and `reading` encode and parse messages, and
`extensions` adds MiniBroker's own.

The socket is owned by a `ProtocolShell`, which also defines how to wait. A method that needs a
reply returns the result of the shell's `perform`: the reply itself in a blocking shell, or an
awaitable in an asyncio shell.
"""

from __future__ import annotations
