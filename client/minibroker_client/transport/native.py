"""The `minibroker://` and `minibrokers://` transport, which uses MiniBroker's native protocol.

The server accepts it on the same port as AMQP.
"""

from __future__ import annotations

from ..protocol.native_client import NativeConnection
from .amqp import SocketTransport
from .base import OF_MINIBROKER

transport = SocketTransport(NativeConnection, "minibrokers", OF_MINIBROKER)
