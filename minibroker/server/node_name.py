"""The name that the broker reports wherever RabbitMQ names a cluster node."""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping


def node_name(name: str | None = None, environment: Mapping[str, str] = os.environ) -> str:
    """Return a node's full name, by default from `RABBITMQ_NODENAME`, or else `rabbit`.

    As in RabbitMQ, a name without a host is completed with the short host name.
    """
    prefix, _, host = (name or environment.get("RABBITMQ_NODENAME") or "rabbit").partition("@")
    return f"{prefix}@{host or socket.gethostname().partition('.')[0]}"
