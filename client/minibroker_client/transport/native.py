"""`minibroker://` and `minibrokers://`: a MiniBroker server, in its own protocol.

It answers on the port that also speaks AMQP.
"""

from __future__ import annotations

from ..protocol.native_client import NativeConnection
from .amqp import SocketTransport
from .base import OF_MINIBROKER

transport = SocketTransport(NativeConnection, "minibrokers", OF_MINIBROKER)
