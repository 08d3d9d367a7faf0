"""The `minibroker://` and `minibrokers://` transport, which uses MiniBroker's native protocol.

The server accepts it on the same port as AMQP.
"""

from __future__ import annotations

from ..transport.base import MINIBROKER_CAPABILITIES
from .amqp import SocketTransport
from .protocol.native_client import NativeConnection

transport = SocketTransport(NativeConnection, "minibrokers", MINIBROKER_CAPABILITIES)
