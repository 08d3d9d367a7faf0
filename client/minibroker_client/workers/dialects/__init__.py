"""The differences between RabbitMQ, data directories and backends.

Each session has one `Dialect`. The base class is that of RabbitMQ, which a MiniBroker server and
`memory://` also follow.
"""

from __future__ import annotations

from collections.abc import Sequence

from ...settings.parameters import Parameters
from ...transport.facts import BrokerFacts
from .channels import Channels
from .data_directory import DirectoryDialect, is_data_directory
from .rabbitmq import Dialect

__all__ = ["Dialect", "dialect_for"]


def dialect_for(pool: Channels, shell: BrokerFacts, urls: Sequence[Parameters]) -> Dialect:
    """Create the dialect of a connection to the first of `urls`."""
    if shell.is_backend:
        from .backends import BackendDialect  # noqa: PLC0415 -- loads asyncio

        return BackendDialect(pool, shell, urls[0])
    return (DirectoryDialect if is_data_directory(urls) else Dialect)(pool, shell, urls[0])
