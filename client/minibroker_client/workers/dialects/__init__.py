"""The differences between RabbitMQ, data directories and backends.

Each session has one `Dialect`. The base class is that of RabbitMQ, which a MiniBroker server and
`memory://` also follow.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from .backends import BackendDialect
from .data_directory import DirectoryDialect, is_data_directory
from .rabbitmq import Dialect

if TYPE_CHECKING:
    from ..sessions import Session

__all__ = ["Dialect", "dialect_for"]


def dialect_for(session: Session) -> Dialect:
    """Create the dialect of a session's connection."""
    if session.connection._shell.is_backend:
        return BackendDialect(session)
    return (DirectoryDialect if is_data_directory(session.connection._urls) else Dialect)(session)
