"""The name that the broker reports wherever RabbitMQ names a cluster node."""

from __future__ import annotations

import socket


def node_name() -> str:
    """Return RabbitMQ's default node name: `rabbit@` and the short host name."""
    return f"rabbit@{socket.gethostname().partition('.')[0]}"
