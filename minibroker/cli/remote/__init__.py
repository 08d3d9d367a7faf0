"""Commands that manage a running MiniBroker or RabbitMQ, or a data directory, through the HTTP API.

`arguments` defines the command-line arguments. `status`, `lists`, `objects`, `messages`, `jobs` and
`tail` send the requests through `minibroker.admin`, and `text` formats the responses.
"""

from __future__ import annotations

COMMANDS = {
    "status": "show a broker's version, listeners, totals and bridge links",
    "queues": "list queues and their message counts",
    "exchanges": "list exchanges",
    "bindings": "list bindings",
    "connections": "list connections",
    "channels": "list channels",
    "consumers": "list consumers",
    "vhosts": "list virtual hosts",
    "users": "list users",
    "permissions": "list user permissions",
    "policies": "list policies",
    "tail": "print recent messages and what happened to them, then follow new ones",
    "peek": "show a queue's messages without removing them",
    "get": "remove messages from a queue and print them",
    "publish": "publish a message",
    "move": "move messages to another queue or to an exchange",
    "copy": "copy messages to another queue or to an exchange (also works for streams)",
    "requeue": "return dead-lettered messages to the queue in which they failed",
    "purge": "delete all ready messages from a queue",
    "jobs": "list a worker's jobs, with their progress, results and next scheduled run",
    "delayed": "list the jobs that were sent to a queue with a delay, and their due times",
    "cancel": "cancel a job by its message ID",
    "retry": "run a failed job again, by its message ID",
    "discard": "delete a failed job by its message ID",
    "declare": "create or update a queue, exchange, binding, vhost, user, permissions or policy",
    "delete": "delete a queue, exchange or other object, or individual messages",
    "close": "close client connections",
    "completion": "print the tab completion script for a shell",
}
"""The help line of each command."""
