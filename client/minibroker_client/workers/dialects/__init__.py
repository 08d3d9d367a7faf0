"""The differences between RabbitMQ, data directories and backends.

Each session has one `Dialect`. The base class is that of RabbitMQ, which a MiniBroker server and
`memory://` also follow.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ...aio.shells.base import AsyncShell
from ...settings.parameters import Parameters
from ..channel_pool import ChannelPool
from .backends import BackendDialect
from .data_directory import DirectoryDialect, is_data_directory
from .rabbitmq import Dialect

__all__ = ["Dialect", "dialect_for"]


def dialect_for(pool: ChannelPool, shell: AsyncShell[Any], urls: Sequence[Parameters]) -> Dialect:
    """Create the dialect of a connection to the first of `urls`."""
    if shell.is_backend:
        return BackendDialect(pool, shell, urls[0])
    return (DirectoryDialect if is_data_directory(urls) else Dialect)(pool, shell, urls[0])
