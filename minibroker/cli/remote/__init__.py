"""Commands that manage a running MiniBroker or RabbitMQ through its HTTP API.

`arguments` defines the command-line arguments and `api` is the HTTP client. `lists`, `objects` and
`messages` implement the commands, and `text` formats their output.
"""

from __future__ import annotations

COMMANDS = {
    "status": "what a running broker is, and how much is in it",
    "queues": "list the queues, and how many messages are in them",
    "exchanges": "list the exchanges",
    "bindings": "list what exchanges send where",
    "connections": "list who is connected",
    "channels": "list the channels of all connections",
    "consumers": "list who consumes from which queue",
    "vhosts": "list the virtual hosts",
    "users": "list the users",
    "permissions": "list what users may do",
    "policies": "list the policies",
    "peek": "show messages of a queue, and leave them as they are",
    "get": "take messages out of a queue",
    "publish": "publish a message",
    "move": "send messages on to another queue, or to an exchange",
    "copy": "the same, but they stay, too: the way out of a stream",
    "requeue": "send dead letters back to the queue where they died first",
    "purge": "delete all messages that are ready in a queue",
    "declare": "make or change queues, exchanges, bindings, users ...",
    "delete": "delete queues, exchanges, bindings, users, single messages ...",
    "close": "close connections",
    "completion": "tab completion for a shell",
}
"""The help line of each command."""
