"""The exit statuses of RabbitMQ's tools, which are those of `sysexits.h`."""

from __future__ import annotations

USAGE = 64
DATA_ERROR = 65
NO_USER = 67
UNAVAILABLE = 69
SOFTWARE = 70
TIMED_OUT = 75


class Failure(Exception):
    """A command failed. The message is printed to standard error."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class NodeDown(Failure):
    """No process runs under the node's name."""

    def __init__(self, name: str) -> None:
        super().__init__(
            UNAVAILABLE,
            f"unable to perform an operation on node '{name}': it is not running. Start it with "
            "rabbitmq-server, or select another node with -n",
        )
